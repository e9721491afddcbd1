//! The retry policy: whether and where a failed request is retried.
//!
//! The failure ([`Failed`]) and the request's properties ([`Request`]) yield a [`Decision`] or a
//! reason not to retry ([`Refused`]). One rule cannot be overridden: a non-idempotent request is
//! never retried if any byte may have reached an endpoint. `idempotency.rs` classifies requests and
//! `budget.rs` limits the share of retries. Nothing here sends data or reads a clock.

mod budget;
mod idempotency;

use std::time::Instant;

pub use budget::BudgetConfig;
pub(crate) use budget::RetryBudget;
pub(crate) use idempotency::is_idempotent;

use crate::balancer::FailureKind;
use crate::config::RetryConfig;

/// The properties of a request that the retry policy needs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Request {
    /// The request is idempotent.
    pub(crate) idempotent: bool,
    /// Its whole body is buffered and can be resent.
    pub(crate) body_buffered: bool,
}

/// How an attempt failed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Failed {
    pub(crate) kind: FailureKind,
    /// Part of the request may have been sent.
    pub(crate) sent: bool,
    /// The attempt used a reused connection.
    pub(crate) reused: bool,
    /// The retry has already been charged to the budget.
    pub(crate) paid: bool,
}

impl Failed {
    /// A failure after at least part of the request was sent.
    pub(crate) fn after_sending(kind: FailureKind, reused: bool) -> Self {
        Self {
            kind,
            sent: true,
            reused,
            paid: false,
        }
    }
}

/// Where to retry a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// On an endpoint that has not been tried.
    Elsewhere,
    /// On the same endpoint over a new connection. The old one was stale, which is not the endpoint's fault.
    SameEndpointNewConnection,
}

/// Why a request is not retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refused {
    /// It is not idempotent and may have been processed.
    NotIdempotent,
    /// Its body exceeded the retry buffer.
    BodyNotBuffered,
    /// It reached the attempt limit.
    AttemptsExhausted,
    /// The retry budget is exhausted.
    OverBudget,
}

/// The attempts of one request.
#[derive(Debug, Default)]
pub(crate) struct Attempts {
    sent: u32,
    connect_failures: u32,
}

impl Attempts {
    /// Whether the current attempt may be abandoned for another, subject to the budget.
    pub(crate) fn may_retry(&self, request: Request, config: &RetryConfig) -> bool {
        request.idempotent
            && request.body_buffered
            && self.sent.saturating_add(1) < config.attempts_max
    }

    /// Decides whether and where to retry after a failure.
    pub(crate) fn after_failure(
        &mut self,
        now: Instant,
        failed: Failed,
        request: Request,
        config: &RetryConfig,
        budget: &mut RetryBudget,
    ) -> Result<Decision, Refused> {
        if !failed.sent {
            return self.after_nothing_was_sent(failed, config);
        }
        self.sent = self.sent.saturating_add(1);
        if !request.idempotent {
            return Err(Refused::NotIdempotent);
        }
        if !request.body_buffered {
            return Err(Refused::BodyNotBuffered);
        }
        if self.sent >= config.attempts_max {
            return Err(Refused::AttemptsExhausted);
        }
        if !failed.paid && !budget.withdraw(now) {
            return Err(Refused::OverBudget);
        }
        if failed.reused && failed.kind == FailureKind::Reset {
            Ok(Decision::SameEndpointNewConnection)
        } else {
            Ok(Decision::Elsewhere)
        }
    }

    fn after_nothing_was_sent(
        &mut self,
        failed: Failed,
        config: &RetryConfig,
    ) -> Result<Decision, Refused> {
        if failed.reused {
            return Ok(Decision::SameEndpointNewConnection);
        }
        self.connect_failures = self.connect_failures.saturating_add(1);
        if self.connect_failures < config.connect_attempts_max {
            Ok(Decision::Elsewhere)
        } else {
            Err(Refused::AttemptsExhausted)
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn budget(now: Instant) -> RetryBudget {
        RetryBudget::new(now, &BudgetConfig::default())
    }

    fn decide(failed: Failed, request: Request) -> Result<Decision, Refused> {
        let now = Instant::now();
        let config = RetryConfig::default();
        Attempts::default().after_failure(now, failed, request, &config, &mut budget(now))
    }

    const GET: Request = Request {
        idempotent: true,
        body_buffered: true,
    };
    const POST: Request = Request {
        idempotent: false,
        body_buffered: true,
    };
    const REFUSED: Failed = Failed {
        kind: FailureKind::Connect,
        sent: false,
        reused: false,
        paid: false,
    };
    const RESET: Failed = Failed {
        kind: FailureKind::Reset,
        sent: true,
        reused: false,
        paid: false,
    };

    #[test]
    fn an_unsent_request_is_always_retried_elsewhere() {
        assert_eq!(decide(REFUSED, GET), Ok(Decision::Elsewhere));
        assert_eq!(decide(REFUSED, POST), Ok(Decision::Elsewhere));
    }

    #[test]
    fn a_stale_connection_is_replaced_without_blaming_the_endpoint() {
        let unsent = Failed {
            sent: false,
            reused: true,
            ..RESET
        };
        assert_eq!(
            decide(unsent, POST),
            Ok(Decision::SameEndpointNewConnection)
        );
        let sent = Failed {
            reused: true,
            ..RESET
        };
        assert_eq!(decide(sent, GET), Ok(Decision::SameEndpointNewConnection));
    }

    #[test]
    fn an_idempotent_request_goes_elsewhere_unless_its_body_is_gone() {
        assert_eq!(decide(RESET, GET), Ok(Decision::Elsewhere));
        let upload = Request {
            body_buffered: false,
            ..GET
        };
        assert_eq!(decide(RESET, upload), Err(Refused::BodyNotBuffered));
    }

    #[test]
    fn connect_attempts_are_limited() {
        let now = Instant::now();
        let config = RetryConfig {
            connect_attempts_max: 4,
            ..RetryConfig::default()
        };
        let (mut attempts, mut budget) = (Attempts::default(), budget(now));
        for _ in 0..3 {
            let decision = attempts.after_failure(now, REFUSED, POST, &config, &mut budget);
            assert_eq!(decision, Ok(Decision::Elsewhere));
        }
        let decision = attempts.after_failure(now, REFUSED, POST, &config, &mut budget);
        assert_eq!(decision, Err(Refused::AttemptsExhausted));
    }

    #[test]
    fn a_spent_budget_stops_repeats() {
        let now = Instant::now();
        let nothing = BudgetConfig {
            share: 0.0,
            per_second_min: 0,
            ..BudgetConfig::default()
        };
        let mut budget = RetryBudget::new(now, &nothing);
        let config = RetryConfig::default();
        let decision = Attempts::default().after_failure(now, RESET, GET, &config, &mut budget);
        assert_eq!(decision, Err(Refused::OverBudget));
    }

    fn any_failure() -> impl Strategy<Value = Failed> {
        let kind = prop_oneof![
            Just(FailureKind::Connect),
            Just(FailureKind::Reset),
            Just(FailureKind::Timeout),
            Just(FailureKind::Malformed),
        ];
        (kind, any::<bool>(), any::<bool>()).prop_map(|(kind, sent, reused)| Failed {
            kind,
            sent,
            reused,
            paid: false,
        })
    }

    proptest! {
        /// Regardless of earlier failures, a non-idempotent request is never retried once it was sent.
        #[test]
        fn a_request_that_is_not_idempotent_is_sent_at_most_once(
            failures in prop::collection::vec(any_failure(), 1..40),
        ) {
            let now = Instant::now();
            let config = RetryConfig::default();
            let (mut attempts, mut budget) = (Attempts::default(), budget(now));
            for failed in failures {
                let decision = attempts.after_failure(now, failed, POST, &config, &mut budget);
                prop_assert!(!failed.sent || decision == Err(Refused::NotIdempotent));
                if decision.is_err() {
                    break;
                }
            }
        }

        #[test]
        fn an_idempotent_request_is_sent_at_most_attempts_max_times(
            failures in prop::collection::vec(any_failure(), 1..40),
            attempts_max in 1u32..6,
        ) {
            let now = Instant::now();
            let config = RetryConfig { attempts_max, ..RetryConfig::default() };
            let (mut attempts, mut budget) = (Attempts::default(), budget(now));
            let mut sent = 0;
            for failed in failures {
                sent += u32::from(failed.sent);
                if attempts.after_failure(now, failed, GET, &config, &mut budget).is_err() {
                    break;
                }
            }
            prop_assert!(sent <= attempts_max);
        }
    }
}
