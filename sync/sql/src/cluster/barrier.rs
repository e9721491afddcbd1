//! Keeps a node's writes from overtaking its files.

use std::pin::Pin;
use std::sync::Arc;

use super::Database;

/// Returns what a write must wait for before another node may see it, or `None` if that is nothing.
pub type Barrier = Arc<dyn Fn() -> Option<Pin<Box<dyn Future<Output = ()> + Send>>> + Send + Sync>;

impl Database {
    pub(super) async fn pass_barrier(&self) {
        if let Some(wait) = self.0.barrier.as_ref().and_then(|barrier| barrier()) {
            wait.await;
        }
    }
}
