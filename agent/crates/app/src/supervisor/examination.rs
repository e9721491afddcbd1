//! Gathers the evidence about a failure of the writer's app, for its [`Diagnosis`].

use std::sync::Arc;
use std::time::{Duration, Instant};

use basic_agent_types::autopilot::Phase;
use basic_agent_types::candidacy::{ConditionKind, Symptom};
use tokio::time::{sleep, timeout};
use tracing::{debug, info};

use super::Supervisor;
use crate::diagnosis::{Blame, Diagnosis, Evidence};
use crate::proxies::Tally;
use crate::responses::Responses;
use crate::service::Service;

const INTERVAL: Duration = Duration::from_secs(1);
const DATABASE_TIMEOUT: Duration = Duration::from_secs(3);

impl Supervisor {
    /// Never returns.
    pub(super) async fn examine_failures(&self) {
        let mut diagnosis = Diagnosis::default();
        loop {
            let mut changed = self.context.changed.subscribe();
            while self.trouble().is_none() {
                // What was concluded in one time as the writer says nothing about the next.
                if self.app().phase() == Phase::Stopped {
                    diagnosis = Diagnosis::default();
                }
                let _ = changed.changed().await;
            }
            tokio::select! {
                biased;
                () = self.until_untroubled() => {}
                () = self.examine(&mut diagnosis) => {}
            }
            diagnosis.end();
            self.put_down_to(Blame::Undecided);
        }
    }

    /// Forgets a failure on this host that has turned out to belong to none.
    pub(super) fn forget_shared_failures(&self, now: Instant) {
        for service in self.services() {
            let life = service.part().life;
            let Some(failure) = life.recent_failure(now) else {
                continue;
            };
            let mut others = self.context.others().into_iter().flatten();
            if others.any(|other| {
                other.kind == ConditionKind::SharedSymptom && other.symptom == failure.symptom
            }) {
                service.forget_failure();
            }
        }
    }

    /// The part that fails, or else one whose start may be stuck.
    fn trouble(&self) -> Option<(Arc<Service>, Symptom)> {
        let checked = self
            .all()
            .filter(|service| service.is_checked() && self.context.is_app_on_writer());
        let troubled =
            checked.filter_map(|service| Some((service.clone(), service.part().life.trouble()?)));
        troubled.min_by_key(|(service, _)| service.phase() != Phase::Failing)
    }

    async fn until_untroubled(&self) {
        let mut changed = self.context.changed.subscribe();
        while self.trouble().is_some() {
            let _ = changed.changed().await;
        }
    }

    async fn examine(&self, diagnosis: &mut Diagnosis) {
        let mut tally = Tally::default();
        self.count_responses(&mut tally).await;
        while let Some((service, symptom)) = self.trouble() {
            // A lock counts only once it has lasted, and visitors' responses need time to add up.
            sleep(INTERVAL).await;
            let (serves_page, responses) = tokio::join!(
                self.app().serves_page(symptom),
                self.count_responses(&mut tally)
            );
            let evidence = Evidence {
                has_lock_wait: self.has_lock_wait().await,
                symptom,
                is_app: service.is_app(),
                is_starting: service.phase() == Phase::Starting
                    && !service.part().life.checks.has_responded,
                serves_page,
                responses,
                was_stable: service.part().life.was_stable(),
                others: self.context.others(),
            };
            self.put_down_to(diagnosis.judge(
                &evidence,
                self.context.busy_timeout(),
                Instant::now(),
            ));
        }
    }

    fn put_down_to(&self, blame: Blame) {
        if self.context.blame.send_replace(blame) != blame {
            if blame != Blame::Undecided {
                info!(cause = ?blame, "examined why the app fails its health check");
            }
            self.context.changed.send_replace(());
        }
    }

    async fn count_responses(&self, tally: &mut Tally) -> Responses {
        let Some(proxies) = self.context.proxies.get() else {
            return Responses::default();
        };
        let increments = tally
            .advance(proxies, std::slice::from_ref(&self.context.node))
            .await;
        increments
            .into_values()
            .fold(Responses::default(), Responses::plus)
    }

    /// A change of writer aborts no transaction in a database that the agent does not run.
    async fn has_lock_wait(&self) -> Option<bool> {
        let Some(primary) = &self.context.primary else {
            return Some(false);
        };
        let further = self.context.databases.iter();
        let further =
            further.map(|(_, server)| timeout(DATABASE_TIMEOUT, server.primary.has_lock_wait()));
        let (first, further) = tokio::join!(
            timeout(DATABASE_TIMEOUT, primary.has_lock_wait()),
            futures_util::future::join_all(further)
        );
        // A further server that is down has no locks to wait for.
        if further
            .iter()
            .any(|outcome| matches!(outcome, Ok(Ok(true))))
        {
            return Some(true);
        }
        match first {
            Ok(Ok(has_lock_wait)) => Some(has_lock_wait),
            failure => {
                debug!(?failure, "cannot ask the database about its locks");
                None
            }
        }
    }
}
