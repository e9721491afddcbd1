//! The mirror, as the placement of the app sees it.

use std::sync::Arc;

use async_trait::async_trait;
use basic_agent_app::placement::CodeReplica;

use super::Mirror;

#[async_trait]
impl CodeReplica for Mirror {
    async fn take_over(self: Arc<Self>) -> Box<dyn Send> {
        Box::new(Mirror::take_over(&self).await)
    }

    async fn flush_before_stop(self: Arc<Self>) {
        Mirror::flush_before_stop(&self).await;
    }

    async fn stop_commands(self: Arc<Self>) {
        self.stop_writing_commands().await;
    }
}
