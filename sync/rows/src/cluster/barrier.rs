//! Keeps a node's writes from overtaking its files.

use super::Database;

impl Database {
    pub(super) async fn pass_barrier(&self) {
        if let Some(wait) = self.0.barrier.as_ref().and_then(|barrier| barrier()) {
            wait.await;
        }
    }
}
