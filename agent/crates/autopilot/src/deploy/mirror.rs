//! What the comparison of the hosts and the mirror learn about deployments.

use std::io;

use futures_util::future::BoxFuture;

use super::Deployments;

impl basic_agent_mirror::Deployments for Deployments {
    fn is_in_progress(&self) -> bool {
        self.active().is_some()
    }

    fn last_id(&self) -> io::Result<Option<String>> {
        let history = self.list().map_err(io::Error::other)?.items;
        Ok(history.into_iter().map(|deployment| deployment.id).max())
    }

    fn accept_files(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.by_hand.record())
    }
}
