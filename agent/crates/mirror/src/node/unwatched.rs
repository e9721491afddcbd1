//! Takes the place of `changes` on systems without inotify, on which the agent is no service and has no mirror.

use std::io;
use std::path::Path;

use crate::error::{Error, Result};

pub(crate) struct Watch;

impl Watch {
    pub(crate) fn new() -> Self {
        Self
    }

    pub(crate) fn add(&self, _: &Path) {}

    pub(crate) fn check(&self) -> Result<()> {
        Err(Error::Unwatched(io::ErrorKind::Unsupported.into()))
    }

    pub(crate) async fn changed(&self, _: impl Fn(&Path, bool) -> bool) {
        std::future::pending::<()>().await;
    }
}
