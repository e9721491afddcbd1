//! The worker's state machine. No IO, and time is passed in.

use std::time::{Duration, Instant};

use basic_database_types::{Code, Error, State};

use super::schedule::POLL_IDLE;

/// How long a lock conflict or a silent peer is normal, before it is reported.
pub(super) const GRACE: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// A database's rows and tables.
pub(super) type Size = (u64, usize);

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Stage {
    /// No round has ended yet.
    Starting,
    /// It founds, joins or catches up.
    Copying,
    Ready,
    /// Its own rounds succeed, but it cannot apply a peer's changes.
    Behind,
    /// The last round failed. `shown` depends on the cause and on how long it has lasted.
    Failed {
        shown: State,
        failure: Failure,
    },
    /// It has missed deletions that are no longer recorded, and must join again.
    Outdated(Failure),
    /// A join was refused. It is tried again when the size changes, and after any other failure.
    Blocked {
        failure: Failure,
        size: Size,
        outdated: bool,
    },
    /// By an operator, until the agent restarts.
    Uninstalled,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Failure {
    pub(super) error: Error,
    /// Since when attempts fail with this code.
    since: Instant,
    pub(super) retry_at: Instant,
}

/// How a round or a command ended, or that a long step begins.
#[derive(Debug)]
pub(super) enum Event {
    BootstrapBegan,
    Replicated {
        caught_up: bool,
        apply_fails: bool,
        /// It accepts writes.
        is_writer: bool,
    },
    Failed {
        error: Error,
        began: Instant,
    },
    JoinRefused {
        error: Error,
        began: Instant,
        size: Size,
    },
    Uninstalled,
}

impl Failure {
    /// Backs off in proportion to the cost of the failed attempt.
    pub(super) fn new(error: Error, previous: Option<&Self>, began: Instant, now: Instant) -> Self {
        let same = previous.filter(|previous| previous.error.code == error.code);
        let least = if error.is_warning() {
            POLL_IDLE
        } else {
            RETRY_DELAY
        };
        Self {
            since: same.map_or(now, |previous| previous.since),
            retry_at: now + ((now - began) * 2).clamp(least, GRACE),
            error,
        }
    }

    fn persists(&self, now: Instant) -> bool {
        now > self.since + GRACE
    }

    /// The error, once it deserves attention.
    pub(super) fn problem(&self, now: Instant) -> Option<&Error> {
        Some(&self.error).filter(|error| !error.is_warning() || self.persists(now))
    }

    /// New privileges and settings take effect on a new connection.
    pub(super) fn needs_reconnect(&self, now: Instant) -> bool {
        match self.error.code {
            Code::Connection | Code::Privilege | Code::ReadOnly => true,
            code => code == Code::Other && self.persists(now),
        }
    }
}

impl Stage {
    /// What peers and operators see.
    pub(super) fn state(&self) -> State {
        match self {
            Self::Starting => State::Starting,
            Self::Copying => State::Copying,
            Self::Ready => State::Ready,
            Self::Behind => State::Unavailable,
            Self::Failed { shown, .. } => *shown,
            Self::Outdated(_) | Self::Blocked { .. } => State::Blocked,
            Self::Uninstalled => State::Uninstalled,
        }
    }

    pub(super) fn failure(&self) -> Option<&Failure> {
        match self {
            Self::Failed { failure, .. }
            | Self::Outdated(failure)
            | Self::Blocked { failure, .. } => Some(failure),
            _ => None,
        }
    }

    pub(super) fn is_outdated(&self) -> bool {
        matches!(
            self,
            Self::Outdated(_) | Self::Blocked { outdated: true, .. }
        )
    }

    pub(super) fn next(&self, event: Event, now: Instant) -> Self {
        let failure = |error, began| Failure::new(error, self.failure(), began, now);
        match event {
            Event::Uninstalled => Self::Uninstalled,
            // A join that keeps failing must not look like progress.
            Event::BootstrapBegan if self.state() == State::Unavailable => self.clone(),
            Event::BootstrapBegan => Self::Copying,
            Event::Replicated {
                caught_up,
                apply_fails,
                is_writer,
            } => match self.state() {
                // The writer goes on with its own writes, even if it cannot apply a peer's.
                State::Ready if !apply_fails || is_writer => Self::Ready,
                _ if apply_fails => Self::Behind,
                _ if caught_up => Self::Ready,
                _ => Self::Copying,
            },
            Event::JoinRefused { error, began, size } => Self::Blocked {
                failure: failure(error, began),
                size,
                outdated: self.is_outdated(),
            },
            Event::Failed { error, began } => self.failed(failure(error, began), now),
        }
    }

    fn failed(&self, failure: Failure, now: Instant) -> Self {
        let is_first = self
            .failure()
            .is_none_or(|previous| previous.error.code != failure.error.code);
        let shown = match failure.error.code {
            Code::DifferentRows => return Self::Outdated(failure),
            Code::Busy => self.state(),
            // A statement that raced with a migration: the next inspection finds the cause.
            Code::Other if is_first => self.state(),
            Code::Peer if !failure.persists(now) && self.state() != State::Waiting => {
                State::Starting
            }
            Code::Peer => State::Waiting,
            _ if pauses(&failure.error) => State::Paused,
            _ => State::Unavailable,
        };
        Self::Failed { shown, failure }
    }
}

pub(super) fn pauses(error: &Error) -> bool {
    matches!(error.code, Code::SchemaChanged | Code::Drift)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The states after a failure with each code, one second apart.
    fn states(mut stage: Stage, codes: &[Code]) -> Vec<State> {
        let start = Instant::now();
        let mut fail = |(second, code): (u64, &Code)| {
            let (began, error) = (start + Duration::from_secs(second), Error::new(*code, ""));
            stage = stage.next(Event::Failed { error, began }, began);
            stage.state()
        };
        (0..).zip(codes).map(&mut fail).collect()
    }

    fn replicated(stage: &Stage, caught_up: bool, apply_fails: bool, is_writer: bool) -> Stage {
        stage.next(
            Event::Replicated {
                caught_up,
                apply_fails,
                is_writer,
            },
            Instant::now(),
        )
    }

    #[test]
    fn a_lock_conflict_and_one_unknown_error_keep_a_node_ready() {
        let found = states(
            Stage::Ready,
            &[Code::Busy, Code::Busy, Code::Other, Code::Other],
        );
        assert_eq!(
            found,
            [State::Ready, State::Ready, State::Ready, State::Unavailable]
        );
    }

    #[test]
    fn one_slow_unknown_error_keeps_the_connection() {
        let began = Instant::now();
        let now = began + 2 * GRACE;
        assert!(!Failure::new(Error::new(Code::Other, ""), None, began, now).needs_reconnect(now));
    }

    #[test]
    fn a_silent_peer_is_reported_after_the_grace_period() {
        let found = states(Stage::Starting, &[Code::Peer; 6]);
        assert_eq!(
            found[3..],
            [State::Starting, State::Waiting, State::Waiting]
        );
    }

    #[test]
    fn a_node_is_ready_only_once_it_has_caught_up_and_then_stays_ready() {
        assert_eq!(
            replicated(&Stage::Starting, false, false, false),
            Stage::Copying
        );
        assert_eq!(
            replicated(&Stage::Copying, true, false, false),
            Stage::Ready
        );
        assert_eq!(replicated(&Stage::Ready, false, false, false), Stage::Ready);
    }

    #[test]
    fn only_the_writer_stays_ready_when_it_cannot_apply() {
        assert_eq!(replicated(&Stage::Ready, false, true, true), Stage::Ready);
        assert_eq!(replicated(&Stage::Ready, false, true, false), Stage::Behind);
    }

    #[test]
    fn an_outdated_replica_stays_outdated_when_its_join_is_refused() {
        let (began, error) = (Instant::now(), Error::new(Code::DifferentRows, ""));
        let outdated = Stage::Ready.next(
            Event::Failed {
                error: error.clone(),
                began,
            },
            began,
        );
        let blocked = outdated.next(
            Event::JoinRefused {
                error,
                began,
                size: (1, 1),
            },
            began,
        );
        assert!(matches!(blocked, Stage::Blocked { outdated: true, .. }));
    }

    #[test]
    fn the_backoff_follows_the_cost_of_the_attempt() {
        let began = Instant::now();
        for (cost, delay) in [(1, 250), (500, 1000), (60_000, 3000)] {
            let now = began + Duration::from_millis(cost);
            let failure = Failure::new(Error::new(Code::Full, ""), None, began, now);
            assert_eq!(failure.retry_at - now, Duration::from_millis(delay));
        }
    }
}
