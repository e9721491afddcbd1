//! Observes the local server, on a connection that nothing else delays.

use std::time::{Duration, Instant};

use basic_database_types::State;
use basic_os::pace;
use futures_util::TryFutureExt as _;
use tokio::time::{sleep, timeout};

use crate::engine::connection::ReconnectingSession;
use crate::reconciler::HANG_MAX;
use crate::state::access::Route;
use crate::state::local::{Sample, Service};
use crate::state::view::View;
use crate::{Primary, TICK};

/// A server that takes longer for a look loses the writer's role.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// A change of writer takes several observations in a row, so these come faster for a while.
const TRANSITION_INTERVAL: Duration = Duration::from_millis(15);
const TRANSITION_MAX: Duration = Duration::from_secs(3);
/// The interval while nothing uses the server, and nothing changes. Its exit is noticed without the probe.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

impl Primary {
    pub(crate) async fn probe(&self) {
        let port = |view: &View| {
            view.local
                .port
                .filter(|_| view.local.service == Service::Serving)
        };
        loop {
            let (engine, current) = self
                .found(|view| view.local.engine.clone().zip(port(view)))
                .await;
            let mut responded = Instant::now();
            let observing = async {
                loop {
                    self.observe(
                        &ReconnectingSession::new(engine.clone(), current),
                        current,
                        &mut responded,
                    )
                    .await;
                }
            };
            tokio::select! {
                biased;
                () = self.until(|view| port(view) != Some(current)) => {}
                () = observing => {}
            }
        }
    }

    /// Returns after a timeout, which leaves the connection in an unknown state.
    async fn observe(&self, connection: &ReconnectingSession, port: u16, responded: &mut Instant) {
        loop {
            let stamp = self.view().local.stamp.clone();
            let observe = || connection.with(|session| async move { session.observe().await });
            // An administrator may have ended the session, which says nothing about the server.
            let observing = observe().or_else(|_| observe());
            let outcome = timeout(RESPONSE_TIMEOUT, observing).await;
            let has_timed_out = outcome.is_err();
            match &outcome {
                Ok(Ok(_)) => *responded = Instant::now(),
                failure => tracing::debug!(?failure, "cannot observe the database server"),
            }
            let was_active = self.0.activity.take();
            let (interval, is_idle) = self.update(|view| {
                let observation = outcome.ok().and_then(Result::ok);
                let is_unchanged = observation.as_ref().is_some_and(|seen| {
                    view.local.current() == Some(seen) && seen.waiting.is_none()
                });
                // A stall does not depose a writer that no node can replace.
                let is_alone = view.own.is_leading()
                    && view
                        .record()
                        .is_some_and(|record| record.standbys.is_empty() || view.quorum.is_paused);
                let is_excused =
                    observation.is_none() && is_alone && responded.elapsed() < HANG_MAX;
                if view.local.port == Some(port)
                    && view.local.service == Service::Serving
                    && !is_excused
                {
                    view.local.is_silent = has_timed_out;
                    let sample = observation.map(|observation| Sample {
                        stamp: stamp.clone(),
                        observation,
                    });
                    view.observed(sample, Instant::now());
                }
                let is_changing = view.route() == Route::Pending
                    && Instant::now() < view.term_started + TRANSITION_MAX;
                let interval = if is_changing {
                    TRANSITION_INTERVAL
                } else {
                    TICK
                };
                view.local.is_idle = is_unchanged && !was_active && is_at_rest(view);
                (interval, view.local.is_idle)
            });
            if has_timed_out {
                return;
            }
            let is_due = |view: &View| view.local.stamp != stamp || is_idle && !is_at_rest(view);
            tokio::select! {
                () = self.until(is_due) => {}
                () = self.0.activity.resumed(), if is_idle => {}
                () = sleep(if is_idle { pace::remaining(IDLE_INTERVAL) } else { interval }) => {}
            }
        }
    }
}

/// Whether no node waits for news of this node's server.
fn is_at_rest(view: &View) -> bool {
    view.election.deadline().is_none()
        && view.own.state == State::Ready
        && view.held.is_none()
        && (view.own.is_leading() || view.own.applied == view.own.log)
}
