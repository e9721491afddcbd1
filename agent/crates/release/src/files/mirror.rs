//! The shared files, as the mirror sees them.

use std::path::PathBuf;

use basic_agent_mirror::{Error, SharedFiles};
use futures_util::future::BoxFuture;

use super::Files;

impl SharedFiles for Files {
    fn managed_paths(&self) -> Vec<PathBuf> {
        self.managed_paths()
    }

    fn has_edits(&self) -> bool {
        self.has_edits()
    }

    fn edit_found(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.edit_found())
    }

    fn publish_edits(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async {
            let published = self.publish_edits().await;
            published.map_err(|error| Error::Edit(error.into()))
        })
    }
}
