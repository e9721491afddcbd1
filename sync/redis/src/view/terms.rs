//! Why the writer has changed, and the backoff that keeps an overloaded cluster from changing it again. No IO.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use basic_database_types::{Code, Error};
use basic_writer::{Phase, Record};
use tracing::{info, warn};

use super::View;

/// Failovers count for this long.
const WINDOW: Duration = Duration::from_secs(30);
/// This many within the window are a finding, and delay the next.
const FLAPPING_MIN: usize = 3;
const FAILOVERS_MAX: usize = 8;
/// A term gets a second more to succeed with each further failover, up to this.
const TAKEOVER_BACKOFF_MAX: Duration = Duration::from_secs(4);
/// The return to the cluster's writer, which may be the overloaded host, can wait longer.
const RETURN_BACKOFF_MAX: Duration = Duration::from_secs(16);
/// A writer's trouble explains a failover for this long.
const TROUBLE_AGE_MAX: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct Terms {
    /// When the recent terms began that no handover preceded.
    failovers: VecDeque<Instant>,
    last_cause: String,
    /// The writer of the current term.
    writer: String,
    trouble: Option<(&'static str, Instant)>,
}

impl Terms {
    pub(crate) fn add_failover(&mut self, cause: String, now: Instant) {
        if self.failovers.len() == FAILOVERS_MAX {
            self.failovers.pop_front();
        }
        self.failovers.push_back(now);
        self.last_cause = cause;
    }

    pub(crate) fn problem(&self) -> Option<Error> {
        (self.failovers.len() >= FLAPPING_MIN).then(|| {
            let message = format!(
                "its writer keeps changing, last because {}",
                self.last_cause
            );
            Error::new(Code::Busy, message).next("check the hosts' load, disks and network")
        })
    }

    /// Whether a takeover must wait.
    pub(crate) fn delays_takeover(&self, now: Instant) -> bool {
        let excess = (self.failovers.len() + 1).saturating_sub(FLAPPING_MIN);
        self.is_within(
            Duration::from_secs(excess as u64).min(TAKEOVER_BACKOFF_MAX),
            now,
        )
    }

    /// Whether a handover that nothing forces must wait.
    pub(crate) fn delays_return(&self, now: Instant) -> bool {
        let count = self.failovers.len();
        count > 1 && self.is_within(Duration::from_secs(1 << count).min(RETURN_BACKOFF_MAX), now)
    }

    fn is_within(&self, backoff: Duration, now: Instant) -> bool {
        self.failovers
            .back()
            .is_some_and(|last| now < *last + backoff)
    }
}

impl View {
    /// Call this before the view enters the record's term.
    pub(crate) fn note_new_term(&mut self, now: Instant) {
        let Some(record) = self.quorum.record_in_use() else {
            return;
        };
        let term = record.version.term;
        let writer = record.writer.name.clone();
        let former = std::mem::replace(&mut self.terms.writer, writer.clone());
        let trouble = self.terms.trouble.take();
        if self.term.is_none() {
            return;
        }
        if self.handover.is_draining()
            && trouble.is_none_or(|(_, at)| now > at + basic_database::TICK * 10)
        {
            return info!(
                term,
                writer,
                former,
                cause = "a planned handover",
                "Redis changes its writer"
            );
        }
        let trouble = trouble.filter(|(_, at)| now < *at + TROUBLE_AGE_MAX);
        let cause = match trouble {
            Some((trouble, _)) => format!("{former} {trouble}"),
            None => format!("another node lost contact with {former}, or an operator replaced it"),
        };
        warn!(term, writer, former, cause, "Redis changes its writer");
        self.terms.add_failover(cause, now);
    }

    /// Remembers what is wrong with the writer, which may have recovered by the time it is replaced.
    pub(crate) fn watch_writer(&mut self, now: Instant) {
        self.terms.failovers.retain(|at| now < *at + WINDOW);
        let Some(record) = self.record() else {
            return;
        };
        let trouble = match self.status(&record.writer.name) {
            None => "sent no status: its agent is down, cut off or overloaded",
            Some(it) if it.id.is_none() => "could not write to its disk",
            Some(it) if it.position.is_none() => "had no server that responded",
            Some(it) if it.waiting => "could not reach the nodes that it needed",
            Some(it) if it.is_full => "had a full disk",
            Some(it)
                if !it.is_leading
                    && record.phase == Phase::Open
                    && it.version == Some(record.version) =>
            {
                "had restarted"
            }
            Some(_) => return,
        };
        self.terms.trouble = Some((trouble, now));
    }

    /// Whether this node's proposal waits for the backoff.
    pub(crate) fn backs_off(&self, proposal: &Record, now: Instant) -> bool {
        let current = self
            .record()
            .filter(|record| record.version.same_group(&proposal.version));
        let Some(record) = current.filter(|record| record.successor().is_none()) else {
            return false;
        };
        if proposal.successor().is_some() {
            !self.is_leaving && !self.local.is_full && self.terms.delays_return(now)
        } else {
            proposal.version.term > record.version.term && self.terms.delays_takeover(now)
        }
    }
}
