//! Notices a server that serves its open connections, and accepts no new one. Most apps log in for each request.

use std::time::Duration;

use basic_database_types::{Code, Error};
use tokio::time::{sleep, timeout};

use super::{ReconnectingSession, Server, process};
use crate::Primary;

const INTERVAL: Duration = Duration::from_secs(3);
/// A server without clients is asked this much later.
const IDLE_DELAY: Duration = Duration::from_secs(7);
/// How long a login may take if the server's main thread has not even woken up for it, ...
const ASLEEP_TIMEOUT: Duration = Duration::from_secs(3);
/// ... and if that thread runs, as it does in a rush of clients.
const TIMEOUT: Duration = Duration::from_secs(15);

impl Server {
    /// Returns once the server leaves a new client waiting, while it still serves the `established` ones. A refusal is
    /// a response, and a login may wait for a lock on the accounts.
    pub(super) async fn ignores_logins(
        &self,
        primary: &Primary,
        established: &ReconnectingSession,
    ) -> Error {
        loop {
            sleep(INTERVAL).await;
            let _ = timeout(IDLE_DELAY, primary.until(|view| !view.local.is_idle)).await;
            let Some(waited) = self.wait_in_vain().await else {
                continue;
            };
            let asking = established.with(|session| async move { session.has_lock_wait().await });
            // The second attempt rules out that the whole host was paused during the first.
            let again = || timeout(waited / 3, self.log_in_and_out());
            if matches!(asking.await, Ok(false)) && again().await.is_err() {
                let message =
                    format!("the database server accepted no new connection for {waited:?}");
                return Error::new(Code::Server, message);
            }
        }
    }

    /// Logs in. Returns how long it has waited if it has given up.
    async fn wait_in_vain(&self) -> Option<Duration> {
        let wakeups = || process::wakeups_if_asleep(self.engine.directory());
        let before = wakeups();
        let mut login = std::pin::pin!(self.log_in_and_out());
        timeout(ASLEEP_TIMEOUT, &mut login).await.err()?;
        if before.is_some() && wakeups() == before {
            return Some(ASLEEP_TIMEOUT);
        }
        timeout(TIMEOUT - ASLEEP_TIMEOUT, login)
            .await
            .err()
            .map(|_| TIMEOUT)
    }

    async fn log_in_and_out(&self) {
        if let Ok(session) = self.engine.connect(self.port).await {
            session.close().await;
        }
    }
}
