//! Observes the local server, on a connection that nothing else delays.

use std::time::{Duration, Instant};

use futures_util::TryFutureExt as _;
use tokio::time::timeout;

use crate::engine::connection::ReconnectingSession;
use crate::reconciler::HANG_MAX;
use crate::state::view::{Route, Sample, Service, View};
use crate::{Primary, TICK};

/// A server that takes longer for a look loses the writer's role.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// A change of writer takes several observations in a row, so these come faster for a while.
const TRANSITION_INTERVAL: Duration = Duration::from_millis(15);
const TRANSITION_MAX: Duration = Duration::from_secs(3);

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
            let interval = self.update(|view| {
                let observation = outcome.ok().and_then(Result::ok);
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
                if is_changing {
                    TRANSITION_INTERVAL
                } else {
                    TICK
                }
            });
            if has_timed_out {
                return;
            }
            let _ = timeout(interval, self.until(|view| view.local.stamp != stamp)).await;
        }
    }
}
