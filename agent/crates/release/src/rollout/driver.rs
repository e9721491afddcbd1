//! Runs a machine in this agent: observes the nodes for it, and has its actions performed.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use basic_agent_app::proxies::Tally;
use basic_agent_types::candidacy::ConditionKind;
use basic_agent_types::jobs::WriterStatus;
use basic_membership::Member;
use futures_util::StreamExt as _;
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::FuturesUnordered;
use tokio::sync::{Notify, mpsc};
use tokio::time::timeout;

use super::deployments::read_history;
use super::machine::{Action, Event, Machine, Report, Seen, View};
use super::protocol::{Fitness, PROGRESS};
use super::{Rollouts, proofs};

/// A node that does not respond delays a whole view by this long.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
const VIEW_INTERVAL: Duration = Duration::from_millis(200);
const VIEW_INTERVAL_PAUSED: Duration = Duration::from_secs(1);
/// The events that may wait for the machine, which never blocks.
const EVENTS_MAX: usize = 16;

/// A machine with the queue of its events.
pub(crate) struct Driver {
    machine: Machine,
    /// For the events that no action causes.
    pub(crate) sender: mpsc::Sender<Event>,
    events: mpsc::Receiver<Event>,
}

impl Driver {
    pub(crate) fn new(machine: Machine) -> Self {
        let (sender, events) = mpsc::channel(EVENTS_MAX);
        Self {
            machine,
            sender,
            events,
        }
    }

    /// Returns the machine once it has ended. The actions that are still being performed then are dropped.
    pub(crate) async fn run<'a>(
        self,
        rollouts: &Rollouts,
        perform: &(dyn Fn(Action) -> BoxFuture<'a, Event> + Sync),
    ) -> Machine {
        let Self {
            mut machine,
            sender,
            mut events,
        } = self;
        let wants_view = Notify::new();
        let observing = rollouts.keep_observing(
            machine.deployment().map(str::to_owned),
            machine.watched(),
            &wants_view,
            sender,
        );
        let stepping = async {
            let mut performing = FuturesUnordered::new();
            while !machine.has_ended() {
                let event = tokio::select! {
                    Some(event) = performing.next() => event,
                    Some(event) = events.recv() => event,
                };
                // A refused handover is repeated with the next view, which must therefore not come at once.
                if matches!(
                    event,
                    Event::Returned(_, Ok(())) | Event::Stored(Ok(())) | Event::Decided(_)
                ) {
                    wants_view.notify_one();
                }
                performing.extend(machine.step(event, Instant::now()).into_iter().map(perform));
            }
        };
        tokio::select! {
            () = observing => unreachable!("the receiver of the views is alive"),
            () = stepping => {}
        }
        machine
    }
}

impl Rollouts {
    pub(crate) async fn fitness(&self, member: &Member) -> std::io::Result<Fitness> {
        self.parts
            .rpc
            .call(member, PROGRESS, &(), REPORT_TIMEOUT)
            .await
    }

    async fn keep_observing(
        &self,
        deployment: Option<String>,
        nodes: Vec<String>,
        wants_view: &Notify,
        events: mpsc::Sender<Event>,
    ) {
        let mut tally = Tally::default();
        loop {
            let asked = Instant::now();
            let seen = join_all(nodes.iter().map(|node| self.see(node)));
            let (seen, responses) =
                tokio::join!(seen, tally.advance(&self.parts.apps.proxies, &nodes));
            // A history that cannot be read shows no later deployment, but the nodes would refuse this one's steps.
            let history = deployment
                .as_ref()
                .and_then(|_| read_history(&self.parts).ok());
            let newest = history.iter().flatten().next();
            let is_paused = newest.is_some_and(|newest| newest.is_paused);
            let view = View {
                asked,
                nodes: BTreeMap::from_iter(nodes.iter().cloned().zip(seen)),
                responses,
                is_superseded: newest.map(|newest| &newest.id) > deployment.as_ref(),
                term: self.working_term().await,
                named_writer: self.parts.writer.status().status.report.writer,
            };
            if events.send(Event::Observed(view)).await.is_err() {
                return;
            }
            let interval = if is_paused {
                VIEW_INTERVAL_PAUSED
            } else {
                VIEW_INTERVAL
            };
            let _ = timeout(interval, wants_view.notified()).await;
        }
    }

    /// The writer's term, unless a database or Redis lacks a working writer. The writer itself is asked, because an app
    /// fails some seconds before the election notices that a host has died.
    pub(super) async fn working_term(&self) -> Option<u64> {
        let further = self.parts.writer.databases().statuses().into_values();
        for store in further.chain(self.parts.writer.redis().status()) {
            let writer = store.report.writer.clone()?;
            WriterStatus::new(&writer, store).is_writer.then_some(())?;
        }
        let status = self.parts.writer.status().status;
        if status.failover.fenced {
            let writer = self.member(&status.report.writer?)?;
            if !self.fitness(&writer).await.ok()?.is_writer {
                return None;
            }
        }
        Some(status.failover.term)
    }

    async fn see(&self, node: &str) -> Seen {
        let Some(member) = self.member(node).filter(Member::is_present) else {
            return Seen::Down;
        };
        let apps = &self.parts.apps;
        let services = timeout(REPORT_TIMEOUT, apps.services(&member));
        let (Ok(fitness), Ok(Ok(services))) = tokio::join!(self.fitness(&member), services) else {
            return Seen::Silent;
        };
        let standing = self.standing(node);
        // A new version can repair such a host only if its code is what differs.
        let other_code = standing.condition(ConditionKind::CodeDiffers);
        // The node's condition does not tell, because it reports none during a deployment or as the only standby.
        let Ok(has_failed) = proofs::has_failed(&self.parts.records, &member) else {
            return Seen::Silent;
        };
        let is_writer = self.parts.writer.status().status.report.writer.as_deref() == Some(node);
        let failed_test = (has_failed && !is_writer && other_code.is_none()).then(|| {
            "it has failed `basic-agent handover --test`; repair it and repeat that test, or stop its agent".to_owned()
        });
        let is_used = member.weight() > 0 && !member.directive.drain;
        Seen::Up(Box::new(Report {
            fitness,
            services,
            obstacle: standing.obstacle(),
            lasting_obstacle: standing.lasting_obstacle().or(failed_test),
            is_in_rotation: apps.is_serving(node) || !is_used,
        }))
    }
}
