//! Passive health checks and ejection for one endpoint.
//!
//! Timestamped outcomes determine whether the endpoint is ejected and until when. Consecutive
//! failures eject it for a period that doubles with each ejection; a response resets the failures.
//! After an ejection, a single trial request goes first and the others wait for its outcome. A host
//! that drops connection attempts thus costs one timeout per round instead of one per request.
//! `roster.rs` decides whether an ejection is allowed, since that depends on the other endpoints.
//! Nothing here can fail, sleep or read a clock.

use std::fmt;
use std::time::{Duration, Instant};

use crate::balancer::FailureKind;
use crate::config::EjectionConfig;

/// Why an endpoint was ejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EjectionReason {
    /// Connections to it could not be opened, several in a row.
    Unreachable,
    /// Several requests in a row were not answered, or not with HTTP.
    Failing,
    /// It takes requests and answers none, while others answer theirs.
    Stalled,
    /// It does much worse than the others in the same time.
    Outlier,
}

impl EjectionReason {
    /// All of them, in the order in which they are counted.
    pub const ALL: [Self; 4] = [
        Self::Unreachable,
        Self::Failing,
        Self::Stalled,
        Self::Outlier,
    ];
}

impl fmt::Display for EjectionReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            EjectionReason::Unreachable => "unreachable",
            EjectionReason::Failing => "failing",
            EjectionReason::Stalled => "stalled",
            EjectionReason::Outlier => "outlier",
        })
    }
}

/// The passive health of one endpoint.
#[derive(Debug, Default)]
pub(crate) struct Health {
    /// Connections that could not be opened since the endpoint answered last.
    pub(crate) connecting: Option<Trouble>,
    /// Failures of other kinds since then.
    answering: Option<Trouble>,
    ejection: Option<Ejection>,
    /// How many ejections there were in a row.
    ejections: u32,
}

/// Failures with no answer between.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Trouble {
    pub(crate) failures: u32,
    /// When the first of them happened.
    pub(crate) since: Instant,
}

impl Trouble {
    /// For how long there has been no answer.
    pub(crate) fn lasts(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.since)
    }

    /// `before`, and one more failure at `now`.
    fn grown(before: Option<Self>, now: Instant) -> Self {
        Self {
            failures: before.map_or(0, |before| before.failures).saturating_add(1),
            since: before.map_or(now, |before| before.since),
        }
    }
}

/// A time for which an endpoint is left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ejection {
    pub(crate) reason: EjectionReason,
    pub(crate) until: Instant,
    /// It is over but for the outcome of one request, which is waited for until then.
    pub(crate) is_on_trial: bool,
    /// When that request was sent, or the last one that brought nothing in time.
    tried: Option<Instant>,
}

/// What an answer changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Nothing,
    /// It is no longer ejected.
    Returns,
    /// It failed its trial, and has to be ejected again.
    Relapses,
}

impl Health {
    /// The ejection that it is under, if any.
    pub(crate) fn ejection(&self) -> Option<Ejection> {
        self.ejection
    }

    /// Whether an answer would change anything.
    pub(crate) fn is_troubled(&self) -> bool {
        self.connecting.is_some() || self.answering.is_some() || self.ejection.is_some()
    }

    /// It answered what it was asked at `asked`, with an error of its own or not.
    ///
    /// Who was out because no answer came is back with any. Who was out for what it answered must
    /// do better than that, in its trial: answers from before still come in. The answer to a trial
    /// counts however late it comes, for there are those that take long for each.
    pub(crate) fn record_answer(&mut self, asked: Option<Instant>, is_error: bool) -> Change {
        self.connecting = None;
        self.answering = None;
        match self.ejection {
            None => return Change::Nothing,
            Some(ejection) if ejection.reason != EjectionReason::Outlier => self.ejections = 0,
            Some(ejection) if ejection.tried.is_none() || asked < ejection.tried => {
                return Change::Nothing;
            }
            Some(ejection) if is_error && ejection.is_on_trial => return Change::Relapses,
            Some(_) if is_error => return Change::Nothing,
            Some(_) => {}
        }
        self.ejection = None;
        Change::Returns
    }

    /// An attempt failed at `now`. The reason to eject it, if there is one.
    pub(crate) fn record_failure(
        &mut self,
        now: Instant,
        kind: FailureKind,
        config: &EjectionConfig,
    ) -> Option<EjectionReason> {
        let (trouble, reason, enough) = match kind {
            FailureKind::Connect => (
                &mut self.connecting,
                EjectionReason::Unreachable,
                config.connect_failures,
            ),
            FailureKind::Reset | FailureKind::Timeout | FailureKind::Malformed => (
                &mut self.answering,
                EjectionReason::Failing,
                config.failures,
            ),
            // Its head was an answer.
            FailureKind::CutShort | FailureKind::NoRoom => return None,
        };
        let grown = Trouble::grown(*trouble, now);
        *trouble = Some(grown);
        let is_silent = kind != FailureKind::Timeout || grown.lasts(now) >= config.silence;
        let reason = (grown.failures >= enough && is_silent).then_some(reason);
        match self.ejection {
            None => reason,
            Some(ejection) if ejection.is_on_trial => reason.or(Some(ejection.reason)),
            // Requests that were under way when it was ejected report the same incident once more.
            Some(_) => None,
        }
    }

    /// Leaves it out from `now` on, and says for how long. It has been back since `since`.
    pub(crate) fn eject(
        &mut self,
        now: Instant,
        reason: EjectionReason,
        since: Option<Instant>,
        config: &EjectionConfig,
    ) -> Duration {
        let was_out = self.ejection.is_some();
        let rested =
            since.is_some_and(|since| now.saturating_duration_since(since) >= config.duration_max);
        if rested && !was_out {
            self.ejections = 0;
        }
        let duration = config
            .duration_base
            .saturating_mul(1 << self.ejections.min(31))
            .min(config.duration_max);
        self.ejections = self.ejections.saturating_add(1);
        self.ejection = Some(Ejection {
            reason,
            until: after(now, duration),
            is_on_trial: false,
            tried: self.ejection.and_then(|before| before.tried),
        });
        duration
    }

    /// Its ejection is over, and one request tries it from `now` on.
    pub(crate) fn begin_trial(&mut self, now: Instant, config: &EjectionConfig) {
        if let Some(ejection) = &mut self.ejection {
            ejection.is_on_trial = true;
            ejection.tried = Some(now);
            ejection.until = after(now, config.trial);
        }
    }

    /// Its ejection is over, and nothing is known about what comes.
    pub(crate) fn end_ejection(&mut self) {
        self.ejection = None;
    }
}

/// The time so much later. Who sets a time to "never" may mean more than the clock can tell.
pub(crate) fn after(now: Instant, duration: Duration) -> Instant {
    const CENTURY: Duration = Duration::from_secs(100 * 365 * 86_400);
    now + duration.min(CENTURY)
}
