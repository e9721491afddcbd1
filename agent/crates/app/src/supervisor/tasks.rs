//! The set of this node's services and jobs, which a reload changes while the others keep running.

use std::sync::Arc;
use std::time::Duration;

use basic_agent_config::Config;
use basic_agent_types::autopilot::{Phase, ServiceKind};
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::info;

use super::{Supervisor, await_settled};
use crate::service::Service;

/// The difference between what a node has and its settings. A changed task is in both lists.
pub struct Changes {
    removed: Vec<Arc<Service>>,
    added: Vec<Arc<Service>>,
}

impl Changes {
    /// Whether requests may fail while they are applied.
    pub fn concerns_visitors(&self) -> bool {
        self.removed
            .iter()
            .any(|service| service.is_kept_running() && service.delays_node())
    }
}

impl Supervisor {
    /// The app, the services and the jobs.
    pub fn all(&self) -> impl Iterator<Item = Arc<Service>> + use<> {
        self.tasks.borrow().clone().into_iter()
    }

    /// The app and the services.
    pub(super) fn services(&self) -> Vec<Arc<Service>> {
        self.all()
            .filter(|task| task.kind != ServiceKind::Job)
            .collect()
    }

    /// Calls `run` for each task, also for those that are added before `over`, and returns once all calls have. Each gets a
    /// token that is cancelled with `over`, and when its task is retired.
    pub(crate) async fn run_each<F: Future<Output = ()>>(
        &self,
        over: &CancellationToken,
        run: impl Fn(Arc<Service>, CancellationToken) -> F,
    ) {
        let mut tasks = self.tasks.subscribe();
        let mut begun: Vec<Arc<Service>> = Vec::new();
        let mut running = FuturesUnordered::new();
        while !over.is_cancelled() {
            let current = tasks.borrow_and_update().clone();
            for task in &current {
                if !begun.iter().any(|known| Arc::ptr_eq(known, task)) {
                    let stop = over.child_token();
                    running.push(until_retired(
                        task.retired.clone(),
                        stop.clone(),
                        run(task.clone(), stop),
                    ));
                }
            }
            begun = current;
            tokio::select! {
                () = over.cancelled() => {}
                _ = tasks.changed() => {}
                Some(()) = running.next() => {}
            }
        }
        while running.next().await.is_some() {}
    }

    pub fn changes(&self, settings: &Config) -> Changes {
        let context = &self.context;
        let services = settings
            .services
            .iter()
            .map(|(name, own)| Service::configured(context.clone(), name, own));
        let jobs = settings
            .jobs
            .iter()
            .map(|(name, own)| Service::job(context.clone(), name, own));
        let wanted = Vec::from_iter(services.chain(jobs).map(Arc::new));
        let present = Vec::from_iter(self.all().filter(|task| !task.is_app()));
        let only_in = |one: &[Arc<Service>], other: &[Arc<Service>]| {
            let has_equal = |task: &Service| {
                other
                    .iter()
                    .any(|known| known.name == task.name && known.definition == task.definition)
            };
            one.iter()
                .filter(|task| !has_equal(task))
                .cloned()
                .collect()
        };
        Changes {
            removed: only_in(&present, &wanted),
            added: only_in(&wanted, &present),
        }
    }

    /// Stops the removed tasks, and then starts the added ones. It fails unless the new services that belong on this node
    /// are ready within `limit`.
    pub async fn replace(
        &self,
        Changes { removed, added }: Changes,
        limit: Duration,
    ) -> Result<(), String> {
        if removed.is_empty() && added.is_empty() {
            return Ok(());
        }
        for task in &removed {
            info!("stopping {}, whose settings have changed", task.title());
            task.retired.cancel();
        }
        for task in &removed {
            task.stopped().await;
        }
        self.tasks.send_modify(|tasks| {
            tasks.retain(|task| !task.retired.is_cancelled());
            tasks.extend(added.iter().cloned());
        });
        self.context.changed.send_replace(());
        let is_placed = *self.is_placed.borrow();
        let runs_here = |service: &&Arc<Service>| {
            self.is_started() && (is_kept(service, false) || is_placed && is_kept(service, true))
        };
        let started = Vec::from_iter(added.iter().filter(runs_here));
        // The writer's role may leave before the launch, which then never comes.
        join_all(Vec::from_iter(started.iter().map(|service| {
            timeout(2 * limit, await_settled(service, 0, limit))
        })))
        .await;
        for service in started {
            let life = service.part().life;
            if matches!(life.phase(), Phase::Starting | Phase::Failing)
                || life.exits() > 0 && !service.delays_node()
            {
                let cause = life
                    .cause()
                    .unwrap_or_else(|| "it does not keep running".to_owned());
                return Err(format!("{} fails: {cause}", service.title()));
            }
        }
        Ok(())
    }

    /// See [`Service::set_health`].
    pub async fn set_health_checks(
        &self,
        settings: &Config,
        must_pass: bool,
    ) -> Result<(), String> {
        for service in self.services() {
            if let Some(own) = settings.services.get(&service.name) {
                service.set_health(own.health.as_ref(), must_pass).await?;
            }
        }
        if must_pass {
            self.app().confirm_app_health(settings).await?;
        }
        Ok(())
    }
}

/// Whether it is the app or a service that keeps running, either only on the writer or on every node.
pub(crate) fn is_kept(task: &Service, is_on_writer: bool) -> bool {
    task.kind != ServiceKind::Job
        && task.is_supervised()
        && !task.has_schedule()
        && task.is_on_writer() == is_on_writer
}

async fn until_retired(
    retired: CancellationToken,
    stop: CancellationToken,
    running: impl Future<Output = ()>,
) {
    let stopping = async {
        retired.cancelled().await;
        stop.cancel();
        std::future::pending::<()>().await;
    };
    tokio::select! {
        biased;
        () = stopping => {}
        () = running => {}
    }
}
