//! Observes the local server, on a connection that nothing else delays.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use futures_util::TryFutureExt as _;
use tokio::time::timeout;

use crate::engine::Observation;
use crate::history::Log;
use crate::reconciler::HANG_MAX;
use crate::server::ReconnectingSession;
use crate::view::{Route, Sample, Service, View};
use crate::{Primary, TICK};

/// A server that takes longer for a look loses the writer's role.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// A change of writer takes several observations in a row, so these come faster for a while.
const TRANSITION_INTERVAL: Duration = Duration::from_millis(15);
const TRANSITION_MAX: Duration = Duration::from_secs(3);
const BACKLOG_ENTRIES_MAX: usize = 600;

/// How far a standby's applying lags behind its receiving.
#[derive(Default)]
pub(crate) struct Backlog {
    /// Positions that it has received and not applied, oldest first, with the time of their arrival.
    waiting: VecDeque<(Log, Instant)>,
    age: Duration,
}

impl Backlog {
    pub(crate) fn age(&self) -> Duration {
        self.age
    }

    fn observe(&mut self, seen: Option<&Observation>, now: Instant) {
        let standby = seen.filter(|seen| !seen.writable);
        let Some((received, seen)) = standby.and_then(|seen| seen.received.as_ref()).zip(standby)
        else {
            return *self = Self::default();
        };
        // One entry a second bounds the queue, and the newest ones can be left out.
        let is_due = self
            .waiting
            .back()
            .is_none_or(|(_, at)| now >= *at + Duration::from_secs(1));
        if is_due && self.waiting.len() < BACKLOG_ENTRIES_MAX {
            self.waiting.push_back((received.clone(), now));
        }
        self.waiting.retain(|(log, _)| !seen.applied.covers(log));
        self.age = self
            .waiting
            .front()
            .map_or(Duration::ZERO, |(_, at)| now - *at);
    }
}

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
    fn observed(&mut self, mut sample: Option<Sample>) {
        let is_standby = self.member().is_some_and(|member| !member.led);
        let mut seen = sample.as_mut().map(|sample| &mut sample.observation);
        let previous = self.local.sample.as_ref().map(|sample| &sample.observation);
        if let Some(seen) = seen.as_mut().filter(|seen| seen.writable && is_standby) {
            // Its log may be its own, so its position says nothing about the writer's.
            seen.received = None;
        }
        if let Some((seen, previous)) = seen.as_ref().zip(previous) {
            self.local.has_reset_log |=
                self.own.is_leading() && !seen.logged.covers(&previous.logged);
            if seen.waiting.is_some() && seen.waiting == previous.waiting {
                let log = self.member().zip(seen.received.as_ref());
                self.held = log.map(|(member, log)| member.lineage.position(log));
            }
        }
        self.local.backlog.observe(seen.as_deref(), Instant::now());
        self.local.sample = sample;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_backlog_is_the_age_of_the_oldest_position_that_is_not_applied() {
        let (mut backlog, start) = (Backlog::default(), Instant::now());
        let mut age = |second, received, applied| {
            let seen = Observation {
                received: Some(Log::at(received)),
                applied: Log::at(applied),
                ..Observation::default()
            };
            backlog.observe(Some(&seen), start + Duration::from_secs(second));
            backlog.age().as_secs()
        };
        assert_eq!([age(0, 10, 10), age(1, 20, 10), age(5, 30, 10)], [0, 0, 4]);
        assert_eq!([age(9, 40, 20), age(10, 40, 40)], [4, 0]);
    }
}
