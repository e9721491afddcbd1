//! Keeps a node's writes from overtaking its files.

use std::pin::Pin;
use std::sync::Arc;

use super::Database;

/// Returns what a write must wait for before another node may see it, or `None` if that is nothing.
pub type Barrier = Arc<dyn Fn() -> Option<Pin<Box<dyn Future<Output = ()> + Send>>> + Send + Sync>;

impl Database {
    /// Makes the changes that peers pull from this node wait at `barrier`.
    pub fn set_barrier(&self, barrier: Barrier) {
        self.0.barrier.get_or_init(|| barrier);
    }

    pub(super) async fn pass_barrier(&self) {
        if let Some(wait) = self.0.barrier.get().and_then(|barrier| barrier()) {
            wait.await;
        }
    }
}
