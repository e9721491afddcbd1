//! The agent's connection to a server.

use std::sync::Arc;

use basic_database_types::Code;
use tokio::sync::Mutex;

use super::{Engine, Session};
use crate::Result;

/// A session that is opened again once if it was lost.
pub(crate) struct ReconnectingSession {
    engine: Arc<dyn Engine>,
    port: u16,
    session: Mutex<Option<Arc<dyn Session>>>,
}

impl ReconnectingSession {
    pub(crate) fn new(engine: Arc<dyn Engine>, port: u16) -> Self {
        let session = Mutex::default();
        Self {
            engine,
            port,
            session,
        }
    }

    pub(crate) async fn with<T, F>(&self, work: impl Fn(Arc<dyn Session>) -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let known = self.session.lock().await.clone();
        if let Some(session) = known {
            match work(session).await {
                Err(error) if error.code == Code::Connection => {}
                outcome => return outcome,
            }
        }
        let session = self.engine.connect(self.port).await?;
        *self.session.lock().await = Some(session.clone());
        work(session).await
    }

    /// Logs out. MariaDB logs a warning about each connection that is only dropped.
    pub(crate) async fn close(self) {
        if let Some(session) = self.session.into_inner() {
            session.close().await;
        }
    }
}
