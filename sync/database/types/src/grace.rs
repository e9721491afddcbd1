//! The first seconds of an agent, in which it has not heard the other nodes yet and would consider itself cut off.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};

const START_GRACE: Duration = Duration::from_secs(5);

/// The clients that have connected during a restart are accepted at once, and must not be refused for that reason.
#[derive(Debug)]
pub struct StartGrace(Instant);

impl StartGrace {
    pub fn begin() -> Self {
        Self(Instant::now() + START_GRACE)
    }

    /// Waits for `routed`, but not beyond the grace period.
    pub async fn allow(&self, routed: impl Future) {
        if Instant::now() < self.0 {
            let _ = timeout_at(self.0, routed).await;
        }
    }
}
