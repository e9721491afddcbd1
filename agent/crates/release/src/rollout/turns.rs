//! Gets this node its turn to stop, by the rule in `cover`.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::{Duration, Instant};

use basic_agent_app::turn::{Cover, END_TURN, Purpose, TAKE_TURN, TurnRequest};
use basic_agent_cluster::rpc::running;
use basic_agent_config::WITNESS_LABEL;
use basic_agent_types::autopilot::Phase;
use basic_membership::Member;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;
use tokio::time::sleep;
use tracing::{debug, info};

use super::cover::{self, Presence};
use super::protocol::PRESENCE;
use super::{POLL_INTERVAL, Rollouts};

const ASK_TIMEOUT: Duration = Duration::from_secs(2);
/// A turn that was taken for another program ends by itself, because that program may die. A restart that takes longer
/// is no cover for anybody meanwhile.
pub(super) const LOAN_MAX: Duration = Duration::from_secs(30);
/// How long a node that has left for a change of its settings is expected back.
const DEPARTURE_MAX: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct Turns {
    /// One rollout at a time works on this node.
    working: Arc<tokio::sync::Mutex<()>>,
    /// The turn of a node that was serving holds a clone.
    declarations: Arc<()>,
    /// Each wait for a turn to update holds a clone.
    pending_updates: Arc<()>,
    /// The turn that was taken for another program, with that program's id for it.
    loan: Mutex<Option<(u64, Turn)>>,
    /// When each node last asked for cover for a change of its settings.
    departures: Mutex<BTreeMap<String, Instant>>,
    /// This node has failed to install the current version, or waits for a deployment to end, so nobody should wait for it.
    pub(crate) is_stuck: AtomicBool,
}

/// The permission to stop what this node runs. It ends when this is dropped.
pub(crate) struct Turn {
    pub(crate) cover: Cover,
    _declaration: Option<Arc<()>>,
    _working: OwnedMutexGuard<()>,
}

impl Turns {
    pub(super) fn is_lent(&self) -> bool {
        self.lent_cover().is_some()
    }

    pub(super) fn lent_cover(&self) -> Option<Cover> {
        self.loan.lock().as_ref().map(|(_, turn)| turn.cover)
    }

    fn end_loan(&self, id: u64) {
        self.loan.lock().take_if(|(own, _)| *own == id);
    }
}

impl Rollouts {
    pub(super) fn serve_turns(self: &Arc<Self>) {
        let rpc = &self.parts.rpc;
        let asked = Arc::downgrade(self);
        rpc.handle(PRESENCE, move |(node, purpose): (String, Purpose)| {
            ready(running(&asked).map(|this| this.report_presence(node, purpose)))
        });
        let asked = Arc::downgrade(self);
        rpc.handle(TAKE_TURN, move |request| {
            let this = running(&asked);
            async move { Ok(this?.lend_turn(request).await) }
        });
        let asked = Arc::downgrade(self);
        rpc.handle(END_TURN, move |request: TurnRequest| {
            let this = running(&asked);
            // A service that was stopped must be started again, even if the caller is gone.
            let ending = tokio::spawn(async move {
                let this = this?;
                let failure = match request.purpose {
                    Purpose::Settings => this.finish_settings().await,
                    Purpose::Restart | Purpose::Update => None,
                };
                this.turns.end_loan(request.id);
                Ok(failure)
            });
            async move { ending.await.map_err(|error| error.to_string())? }
        });
    }

    /// Waits for the other nodes for `limit` at most, and in any case for another rollout's work on this node.
    pub(crate) async fn take_turn(&self, purpose: Purpose, limit: Duration) -> Turn {
        let began = Instant::now();
        let mut has_waited = false;
        let _pending = (purpose == Purpose::Update).then(|| self.turns.pending_updates.clone());
        loop {
            let working = self.turns.working.clone().lock_owned().await;
            let declaration = self.is_serving().then(|| self.turns.declarations.clone());
            let asked = Instant::now();
            let mut others = self.ask_others(purpose).await;
            if purpose == Purpose::Restart && self.context().is_app_on_writer() {
                others.retain(|presence| *presence == Presence::Stopping);
            }
            let may_wait = declaration.is_some() && began.elapsed() < limit;
            if let Some(cover) = cover::decide(&others, may_wait) {
                debug!(?purpose, ?others, ?cover, "this node has its turn to stop");
                return Turn {
                    cover,
                    _declaration: declaration,
                    _working: working,
                };
            }
            drop((declaration, working));
            if !std::mem::replace(&mut has_waited, true) {
                info!(
                    ?purpose,
                    "waiting for another node to serve before this one stops"
                );
            }
            // The pauses must be longer than the attempts, or the nodes would keep seeing each other's.
            let contenders = u32::try_from(others.len() + 1).unwrap_or(u32::MAX);
            let backoff = POLL_INTERVAL + asked.elapsed() * contenders;
            sleep(backoff.mul_f64(rand::random_range(0.2..2.0))).await;
        }
    }

    /// How long another node's restart may take: it drains, stops and starts.
    pub(crate) fn restart_max(&self) -> Duration {
        3 * self.context().start_timeout()
    }

    async fn lend_turn(self: Arc<Self>, request: TurnRequest) -> Cover {
        let mut entered = None;
        if request.purpose == Purpose::Settings {
            entered = Some(self.enter().await);
            *self.settings_failure.lock().await = None;
        }
        let turn = self.take_turn(request.purpose, request.limit).await;
        let cover = turn.cover;
        *self.turns.loan.lock() = Some((request.id, turn));
        drop(entered);
        let lender = Arc::downgrade(&self);
        tokio::spawn(async move {
            sleep(LOAN_MAX).await;
            running(&lender).map(|this| this.turns.end_loan(request.id))
        });
        cover
    }

    fn report_presence(&self, asker: String, purpose: Purpose) -> Presence {
        let turns = &self.turns;
        if purpose == Purpose::Settings {
            let mut departures = turns.departures.lock();
            departures.retain(|_, asked| asked.elapsed() < DEPARTURE_MAX);
            departures.insert(asker, Instant::now());
        }
        let supervisor = self.parts.apps.supervisor();
        // A standby that is about to be updated would have to hand the writer's role over again.
        let is_next = Arc::strong_count(&turns.pending_updates) > 1
            && self.context().is_app_on_writer()
            && !self.parts.writer.status().is_writer;
        let is_working = is_next || turns.working.try_lock().is_err();
        let is_starting = !supervisor.is_started()
            || supervisor.withdrawal().is_some()
            || supervisor
                .all()
                .any(|service| service.delays_node() && service.phase() == Phase::Starting);
        if Arc::strong_count(&turns.declarations) > 1 {
            Presence::Stopping
        } else if !is_working && self.is_serving() {
            Presence::Serving
        } else if (is_working || is_starting) && !turns.is_stuck.load(SeqCst) {
            Presence::Returning
        } else {
            Presence::Absent
        }
    }

    fn is_serving(&self) -> bool {
        let supervisor = self.parts.apps.supervisor();
        supervisor.is_started()
            && supervisor.withdrawal().is_none()
            && supervisor.health().borrow().is_healthy()
    }

    async fn ask_others(&self, purpose: Purpose) -> Vec<Presence> {
        let members = self.parts.cluster.members();
        let others = members.iter().filter(|member| {
            !member.is_self && !member.metadata.labels.contains_key(WITNESS_LABEL)
        });
        join_all(Vec::from_iter(
            others.map(|member| self.ask(member, purpose)),
        ))
        .await
    }

    async fn ask(&self, member: &Member, purpose: Purpose) -> Presence {
        let node = member.id.as_str();
        if !member.is_present() {
            let departure = self.turns.departures.lock().get(node).copied();
            let is_expected = departure.is_some_and(|asked| asked.elapsed() < DEPARTURE_MAX);
            return if is_expected {
                Presence::Returning
            } else {
                Presence::Absent
            };
        }
        let request = (&self.context().node, purpose);
        let asking = self.parts.rpc.call(member, PRESENCE, &request, ASK_TIMEOUT);
        // A silent node either responds again, or gossip gives it up.
        let reported = asking.await.unwrap_or(Presence::Returning);
        if reported == Presence::Serving {
            self.confirm_serving(member).await
        } else {
            reported
        }
    }

    /// A node's own word is not enough: the election or the proxies must be ready to use it.
    async fn confirm_serving(&self, member: &Member) -> Presence {
        let node = member.id.as_str();
        if self.context().is_app_on_writer() {
            return self.standing(node).presence();
        }
        // While `run_on` is being changed, a node that has the new value stands by, and no wait would make it serve.
        let app = &member.metadata.app;
        let stands_by = app.healthy && app.hold.is_some();
        if stands_by || member.weight() == 0 || member.directive.drain || member.directive.failed {
            return Presence::Absent;
        }
        let apps = &self.parts.apps;
        if !apps.is_serving(node) {
            return Presence::Returning;
        }
        // A proxy that disagrees for longer has a fault of its own.
        apps.proxies
            .await_all(node, ASK_TIMEOUT, |traffic| traffic.serving)
            .await;
        Presence::Serving
    }
}
