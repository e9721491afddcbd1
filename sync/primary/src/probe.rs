//! Observes the local server, on a connection that nothing else delays.

use std::time::{Duration, Instant};

use tokio::time::timeout;

use crate::reconciler::HANG_MAX;
use crate::server::ReconnectingSession;
use crate::view::{Route, Sample, Service, View};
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
            let observing = connection.with(|session| async move { session.observe().await });
            let outcome = timeout(RESPONSE_TIMEOUT, observing).await;
            let has_timed_out = outcome.is_err();
            match &outcome {
                Ok(Ok(_)) => *responded = Instant::now(),
                failure => tracing::debug!(?failure, "cannot observe the database server"),
            }
            let interval = self.update(|view| {
                let observation = outcome.ok().and_then(Result::ok);
                // A stall does not depose a writer that no node can replace.
                let is_alone = view.own.leading
                    && view
                        .record()
                        .is_some_and(|record| record.standbys.is_empty());
                let is_excused =
                    observation.is_none() && is_alone && responded.elapsed() < HANG_MAX;
                if view.local.port == Some(port)
                    && view.local.service == Service::Serving
                    && !is_excused
                {
                    view.local.is_silent = has_timed_out;
                    view.observed(observation.map(|observation| Sample {
                        stamp: stamp.clone(),
                        observation,
                    }));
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

impl View {
    fn observed(&mut self, sample: Option<Sample>) {
        let waiting = |sample: &Option<Sample>| sample.as_ref()?.observation.waiting;
        if waiting(&sample).is_some() && waiting(&sample) == waiting(&self.local.sample) {
            let log = sample
                .as_ref()
                .and_then(|sample| sample.observation.received.as_ref());
            self.held = self
                .member()
                .zip(log)
                .map(|(member, log)| member.lineage.position(log));
        }
        self.local.sample = sample;
    }
}
