//! Restarts what this node runs after one of its files has changed, and judges the result like a release.

use std::time::{Duration, Instant};

use basic_agent_api_types::condition::{Condition, Observer};
use basic_agent_control::operations::Actor;
use basic_agent_rollout::files::RestartFailure;
use tokio::time::sleep;

use super::Apps;
use crate::error_rate::Responses;
use crate::proxies::Tally;

const JUDGING_INTERVAL: Duration = Duration::from_millis(200);

impl Apps {
    /// With `observe`, the file is new. The app must then start promptly, and serve as well as before for that long.
    #[doc(hidden)]
    pub async fn restart_local(
        &self,
        actor: &Actor,
        observe: Option<Duration>,
    ) -> Result<(), RestartFailure> {
        if !self.supervisor.is_started() {
            return Ok(());
        }
        let context = &self.supervisor.context;
        let Some(observe) = observe else {
            return self.restart_within(actor, context.start_timeout()).await;
        };
        let baseline = self.baseline(observe).await;
        let is_alone = self
            .cluster
            .members()
            .iter()
            .all(|it| it.is_self || !it.is_present());
        let limit = if context.is_app_on_writer() || is_alone {
            self.supervisor.trial_timeout()
        } else {
            context.start_timeout()
        };
        self.restart_within(actor, limit).await?;
        self.watch(baseline, observe).await
    }

    async fn restart_within(&self, actor: &Actor, limit: Duration) -> Result<(), RestartFailure> {
        let restarting = self.restart(&self.supervisor.context.node, actor, limit, true);
        restarting
            .await
            .map(drop)
            .map_err(|error| RestartFailure::Crashed(error.to_string()))
    }

    /// How the app has responded so far, or lately if that is worse. The new file may be the repair of a recent fault.
    async fn baseline(&self, time: Duration) -> Responses {
        let nodes = [self.supervisor.context.node.clone()];
        let mut tally = Tally::default();
        tally.advance(&self.proxies, &nodes).await;
        let all = tally.total();
        if all.errors == 0 {
            return all;
        }
        sleep(time).await;
        all.worse(tally.advance(&self.proxies, &nodes).await[&nodes[0]])
    }

    async fn watch(&self, baseline: Responses, time: Duration) -> Result<(), RestartFailure> {
        let nodes = [self.supervisor.context.node.clone()];
        let began = Instant::now();
        let mut tally = Tally::default();
        let mut observer = Observer::default();
        let mut responses = Responses::default();
        loop {
            responses = responses.plus(tally.advance(&self.proxies, &nodes).await[&nodes[0]]);
            let is_over = began.elapsed() >= time;
            // The first response may be an error by chance.
            if is_over || responses.has_many_errors() {
                responses
                    .compare_with(baseline)
                    .map_err(RestartFailure::Erring)?;
            }
            if let Condition::Crashed(crash) = observer.observe(&self.supervisor.describe()) {
                return Err(RestartFailure::Crashed(crash.on(&nodes[0])));
            } else if is_over {
                return Ok(());
            }
            sleep(JUDGING_INTERVAL).await;
        }
    }
}
