//! Restarts what this node runs after one of its shared files has changed, and judges the result like a release.

use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use basic_agent_app::proxies::Tally;
use basic_agent_app::responses::Responses;
use basic_agent_app::turn::{Cover, Purpose};
use basic_agent_cluster::operations::Actor;
use basic_agent_types::autopilot::ProcessState;
use basic_agent_types::candidacy::Duty;
use futures_util::FutureExt as _;
use tokio::time::sleep;

use super::driver::Driver;
use super::machine::{Action, CallError, Event, Kind, Machine, Plan};
use super::turns::Turn;
use super::{POLL_INTERVAL, Rollouts};
use crate::files::RestartFailure;

impl Rollouts {
    /// Call it before a new version of a file is written.
    pub async fn note_baseline(&self, time: Duration) {
        let runs_app = self.parts.apps.supervisor().is_started()
            && (!self.context().is_app_on_writer() || self.parts.writer.status().is_writer);
        let baseline = if runs_app {
            self.baseline(time).await
        } else {
            Responses::default()
        };
        *self.file_baseline.lock() = baseline;
    }
    /// With `observe`, the file is new. The app must then start promptly, and serve as well as before for that long.
    pub async fn restart_for_file(
        &self,
        actor: &Actor,
        observe: Option<Duration>,
    ) -> Result<(), RestartFailure> {
        let _entered = self.entries.clone();
        let Some(turn) = self.take_turn_after_update().await else {
            self.parts.apps.supervisor().stop_leftover_units().await;
            return Ok(());
        };
        let context = self.context();
        let before = self.parts.writer.status();
        let mut plan = Plan::of(Kind::Restart, vec![context.node.clone()]);
        plan.is_app_on_writer = context.is_app_on_writer();
        plan.start_timeout = context.start_timeout();
        if let Some(observe) = observe.filter(|_| before.is_writer || !plan.is_app_on_writer) {
            plan.kind = Kind::File;
            plan.observe = observe;
            plan.baseline = *self.file_baseline.lock();
            plan.trial_timeout =
                (turn.cover == Cover::Held).then(|| self.parts.apps.supervisor().trial_timeout());
        }
        let is_on_writer = plan.is_app_on_writer;
        // A change of the database's writer breaks the connections of the apps on all nodes too.
        let depends_on_writer =
            plan.kind == Kind::File && (is_on_writer || self.parts.writer.duty() == Duty::Database);
        let limit = plan.start_limit();
        let cover = turn.cover;
        let perform = |action| {
            let Action::Call(id, ..) = action else {
                unreachable!("a restart in place has only calls")
            };
            let restarting = self.parts.apps.restart_here(actor, limit, cover);
            restarting
                .map(move |outcome| Event::Returned(id, outcome.map_err(CallError::of)))
                .boxed()
        };
        let machine = Driver::new(Machine::unrecorded(plan, Instant::now()))
            .run(self, &perform)
            .await;
        let Some(cause) = machine.record().error.clone() else {
            return Ok(());
        };
        Err(
            if depends_on_writer
                && (is_on_writer && self.await_handover().await
                    || self.working_term().await != Some(before.status.failover.term))
            {
                RestartFailure::Interrupted(cause)
            } else if machine.has_more_errors() {
                RestartFailure::Erring(cause)
            } else {
                RestartFailure::Crashed(cause)
            },
        )
    }

    /// A handover stops the app while this node is still the writer. Returns whether it has waited for one.
    async fn await_handover(&self) -> bool {
        let is_under_way = || {
            let state = self.parts.apps.supervisor().status().state;
            matches!(state, ProcessState::Stopping | ProcessState::Stopped)
                && self.parts.writer.status().is_writer
        };
        let began = Instant::now();
        let was_under_way = is_under_way();
        while is_under_way() && began.elapsed() < super::machine::HANDOVER_TIMEOUT {
            sleep(POLL_INTERVAL).await;
        }
        was_under_way
    }

    /// `None` if nothing may be launched here for now. The launch that ends this state reads the file.
    async fn take_turn_after_update(&self) -> Option<Turn> {
        while self.parts.apps.supervisor().is_started() {
            if !*self.context().is_updating.borrow() {
                let turn = self.take_turn(Purpose::Restart, self.restart_max()).await;
                if !*self.context().is_updating.borrow() {
                    return Some(turn);
                }
            } else if self.turns.is_stuck.load(SeqCst) {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        None
    }

    /// How the app has responded so far, or lately if that is worse. The new file may be the repair of a recent fault.
    async fn baseline(&self, time: Duration) -> Responses {
        let nodes = [self.context().node.clone()];
        let proxies = &self.parts.apps.proxies;
        let mut tally = Tally::default();
        tally.advance(proxies, &nodes).await;
        let all = tally.total();
        // Responses that pass by the proxies are counted only while somebody watches.
        let watched = &self.context().watched;
        if all.errors == 0 && watched.is_closed() {
            return all;
        }
        let began = Instant::now();
        while began.elapsed() < time {
            watched.send_replace(());
            sleep(POLL_INTERVAL).await;
        }
        let recent = tally.advance(proxies, &nodes).await[&nodes[0]];
        // Earlier samples are those of other trials, which may have failed.
        if watched.is_closed() {
            all.worse(recent)
        } else {
            recent
        }
    }
}
