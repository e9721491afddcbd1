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

use basic_os::backoff::Backoff;

use crate::balancer::FailureKind;
use crate::config::EjectionConfig;

/// Why an endpoint was ejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EjectionReason {
    /// Several consecutive connection attempts failed.
    Unreachable,
    /// Several consecutive requests got no valid HTTP response.
    Failing,
    /// It accepts requests but responds to none, while other endpoints respond.
    Stalled,
    /// Its success rate is much lower than the others' over the same period.
    Outlier,
}

impl EjectionReason {
    /// All reasons, in the order of their counters.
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
    /// Connect failures since the last response.
    pub(crate) connecting: Option<FailureStreak>,
    /// Failures of other kinds since then.
    responding: Option<FailureStreak>,
    ejection: Option<Ejection>,
    /// The number of consecutive ejections.
    ejections: u32,
}

/// Consecutive failures with no response in between.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FailureStreak {
    pub(crate) failures: u32,
    /// When the first of them happened.
    pub(crate) since: Instant,
    /// When the last of them happened.
    latest: Instant,
}

impl FailureStreak {
    /// The time since the first failure.
    pub(crate) fn lasts(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.since)
    }

    /// Whether the failures still say something about the endpoint. Only a response ends a streak, so without
    /// requests it would outlive its cause for ever.
    pub(crate) fn is_recent(&self, now: Instant) -> bool {
        const EVIDENCE_MAX: Duration = Duration::from_secs(45);
        now.saturating_duration_since(self.latest) < EVIDENCE_MAX
    }

    /// `before`, plus one failure at `now`.
    fn grown(before: Option<Self>, now: Instant) -> Self {
        Self {
            failures: before.map_or(0, |before| before.failures).saturating_add(1),
            since: before.map_or(now, |before| before.since),
            latest: now,
        }
    }
}

/// A period during which an endpoint is ejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ejection {
    pub(crate) reason: EjectionReason,
    pub(crate) until: Instant,
    /// The ejection has expired and a trial request is in flight. `until` is the trial's deadline.
    pub(crate) is_on_trial: bool,
    /// When the current trial was sent, or the last one that timed out.
    tried: Option<Instant>,
}

/// The effect of a response on an ejection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Nothing,
    /// It is no longer ejected.
    Returns,
    /// It failed its trial, and has to be ejected again.
    Relapses,
}

impl Health {
    /// The current ejection, if any.
    pub(crate) fn ejection(&self) -> Option<Ejection> {
        self.ejection
    }

    /// Whether a response would change this state.
    pub(crate) fn has_failures(&self) -> bool {
        self.connecting.is_some() || self.responding.is_some() || self.ejection.is_some()
    }

    /// Records a response, successful or not, to a request sent at `sent_at`.
    ///
    /// Any response ends an ejection for not responding. An outlier must succeed in its trial,
    /// because responses to earlier requests may still arrive. A trial's response counts however
    /// late it is, since some endpoints are always slow.
    pub(crate) fn record_response(&mut self, sent_at: Option<Instant>, is_error: bool) -> Change {
        self.connecting = None;
        self.responding = None;
        match self.ejection {
            None => return Change::Nothing,
            Some(ejection) if ejection.reason != EjectionReason::Outlier => self.ejections = 0,
            Some(ejection) if ejection.tried.is_none() || sent_at < ejection.tried => {
                return Change::Nothing;
            }
            Some(ejection) if is_error && ejection.is_on_trial => return Change::Relapses,
            Some(_) if is_error => return Change::Nothing,
            Some(_) => {}
        }
        self.ejection = None;
        Change::Returns
    }

    /// Records a failed attempt. Returns the reason if the endpoint should be ejected.
    pub(crate) fn record_failure(
        &mut self,
        now: Instant,
        kind: FailureKind,
        config: &EjectionConfig,
    ) -> Option<EjectionReason> {
        let (streak, reason, enough) = match kind {
            FailureKind::Connect => (
                &mut self.connecting,
                EjectionReason::Unreachable,
                config.connect_failures,
            ),
            FailureKind::Reset | FailureKind::Timeout | FailureKind::Malformed => (
                &mut self.responding,
                EjectionReason::Failing,
                config.failures,
            ),
            // A truncated response still had a head, and a lack of local resources is not the
            // endpoint's fault.
            FailureKind::CutShort | FailureKind::NoRoom => return None,
        };
        let grown = FailureStreak::grown(*streak, now);
        *streak = Some(grown);
        let is_silent = kind != FailureKind::Timeout || grown.lasts(now) >= config.silence;
        let reason = (grown.failures >= enough && is_silent).then_some(reason);
        match self.ejection {
            None => reason,
            Some(ejection) if ejection.is_on_trial => reason.or(Some(ejection.reason)),
            // Requests that were in flight at the ejection report the same incident again.
            Some(_) => None,
        }
    }

    /// Ejects the endpoint at `now` and returns the duration. `since` is when it last returned to service.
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
        let backoff = Backoff::new(config.duration_base, config.duration_max);
        let duration = backoff.delay_after(self.ejections);
        self.ejections = self.ejections.saturating_add(1);
        self.ejection = Some(Ejection {
            reason,
            until: after(now, duration),
            is_on_trial: false,
            tried: self.ejection.and_then(|before| before.tried),
        });
        duration
    }

    /// Starts the trial request that follows an ejection.
    pub(crate) fn begin_trial(&mut self, now: Instant, config: &EjectionConfig) {
        if let Some(ejection) = &mut self.ejection {
            ejection.is_on_trial = true;
            ejection.tried = Some(now);
            ejection.until = after(now, config.trial);
        }
    }

    /// Ends the ejection without a successful response.
    pub(crate) fn end_ejection(&mut self) {
        self.ejection = None;
    }
}

/// Adds `duration` to `now`, capped so that a setting that means "never" cannot overflow.
pub(crate) fn after(now: Instant, duration: Duration) -> Instant {
    const CENTURY: Duration = Duration::from_secs(100 * 365 * 86_400);
    now + duration.min(CENTURY)
}
