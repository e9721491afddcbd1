//! Lets the response to the first write in a new place wait until that place is replicated.
//!
//! A tree hears only of the writes below its root. The caller watches the rest of the host, and [adopts](crate::adopted) the
//! paths that the app writes to there. A response first waits for that decision, and then for its files in the new tree.
//! Only the responses to writes do, because a read hardly ever stores the first file of a directory.

use std::sync::Arc;
use std::time::Instant;

use futures_util::future::BoxFuture;

use crate::Directories;

/// Finds the app's writes outside all replicated paths, and adopts their paths.
pub trait Discovery: Send + Sync {
    /// Whether each path that the app has written to `since` that time is adopted by now, or will not be. Does not wait.
    fn is_decided(&self, since: Instant) -> bool;

    /// Waits for that, for a bounded time. Returns false if it has given up.
    fn decided(&self, since: Instant) -> BoxFuture<'_, bool>;
}

impl Directories {
    /// Makes the responses to writes wait for `discovery`. Only the first call has an effect.
    pub fn set_discovery(&self, discovery: Arc<dyn Discovery>) {
        let _ = self.0.discovery.set(discovery);
    }

    /// Waits until the new paths that a request may have written to `since` that time are adopted. Returns false if that
    /// takes too long.
    pub(crate) async fn await_new_paths(&self, since: Instant) -> bool {
        match self.0.discovery.get() {
            Some(discovery) => discovery.decided(since).await,
            None => true,
        }
    }
}
