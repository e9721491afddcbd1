//! What follows when several holders of the data have restarted together. No IO.
//!
//! A restarted server does not know its offset, and its log may lack its last writes. So the election waits for every
//! holder, one of which may still have them. That wait is limited here, and a server whose data may have
//! acknowledged writes that the new writer lacks saves it.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use basic_writer::{Node, Phase, Record, Reports};

use super::{View, is_same_term};
use crate::position::{Extent, Position};

/// How long a restarted writer waits for a standby, and restarted standbys for the writer.
const STANDBY_WAIT_MAX: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct Restarts {
    waiting_since: Option<Instant>,
    is_overdue: bool,
    /// The wait is for the writer, and not for a standby.
    lacks_writer: bool,
    /// This server has restarted together with the writer, and a standby that may lack writes outranks it.
    is_outranked: bool,
    /// All holders had reported by then. A holder that has copied the data since looks as if it had not restarted.
    is_certain: bool,
    /// The holders without which the writer has resumed, until they are in sync.
    pub(crate) passed_over: BTreeSet<String>,
}

impl Restarts {
    /// Whether this server must keep its data until it is known whether the data must be saved.
    pub(crate) fn hesitates(&self) -> bool {
        self.is_outranked && self.waiting_since.is_some() && !self.is_overdue
    }
}

impl View {
    pub(crate) fn follow_restarts(&mut self, now: Instant) {
        let Some(record) = self.quorum.record_in_use() else {
            return;
        };
        let is_fencing = matches!(record.phase, Phase::Fencing { .. });
        let is_waiting = self.awaits_holder(record);
        if self.awaits_writer(record) != self.restarts.lacks_writer {
            self.restarts.waiting_since = None;
        }
        let is_restarted = self.local.position.is_restarted();
        let is_outranked = is_restarted
            && match is_fencing && !self.restarts.is_certain {
                true => self.is_mixed_restart(record),
                false => self.restarts.is_outranked,
            };
        let is_certain = is_outranked
            && (self.restarts.is_certain
                || record
                    .holders()
                    .all(|holder| self.position_of(holder).is_some()));
        let since = is_waiting.then(|| self.restarts.waiting_since.unwrap_or(now));
        let is_overdue = since.is_some_and(|since| now >= since + STANDBY_WAIT_MAX);
        let mut passed_over = std::mem::take(&mut self.restarts.passed_over);
        if is_overdue {
            let absent = record
                .holders()
                .filter(|holder| self.position_of(holder).is_none());
            passed_over = absent.map(|node| node.name.clone()).collect();
            if !self.restarts.is_overdue {
                tracing::warn!(absent = ?passed_over, "Redis no longer waits for these nodes after a restart");
            }
        } else if let Some(writer) = self.followed_writer() {
            // The role may move again before those nodes return.
            passed_over.clone_from(&writer.passed_over);
        }
        passed_over.retain(|node| {
            !self
                .status(node)
                .is_some_and(|status| status.is_streaming || status.is_leading)
        });
        self.restarts = Restarts {
            waiting_since: since,
            lacks_writer: self.awaits_writer(record),
            is_overdue,
            is_outranked,
            is_certain,
            passed_over,
        };
    }

    /// Once the wait is over, lets the restarted writer count as having every write. Without it, and in a cache, all
    /// holders do.
    pub(crate) fn vouch(&self, reports: &mut Reports<Position>) {
        let Some(record) = self.record().filter(|_| self.restarts.is_overdue) else {
            return;
        };
        let count = if self.local.is_cache || self.awaits_writer(record) {
            usize::MAX
        } else {
            1
        };
        for node in record.holders().take(count) {
            if let Some(report) = reports.get_mut(&node.name) {
                report.data_term = report.data_term.max(1);
            }
        }
    }

    /// Whether an empty server may be the writer, although absent nodes may have data.
    pub(crate) fn resumes_empty(&self) -> bool {
        self.local.is_cache && self.restarts.is_overdue
    }

    /// Whether this server may have acknowledged writes that its source lacks.
    pub(crate) fn may_have_lost_writes(&self) -> bool {
        let position = &self.local.position;
        let is_passed_over = (self.source())
            .is_some_and(|source| source.passed_over.contains(&self.quorum.node.name))
            && matches!(position.extent, Extent::Offset(_) | Extent::RestartedWriter)
            && !is_same_term(position.term, self.term);
        self.restarts.is_outranked || is_passed_over
    }

    /// Whether this node may start empty, because another holder has the data that its files had.
    pub(crate) fn has_other_copy(&self, term: Option<basic_writer::Version>) -> bool {
        let has_copy = |node: &Node| {
            let position = self.position_of(node).filter(|_| *node != self.quorum.node);
            position.is_some_and(|position| position.is_current && position.term >= term)
        };
        term.is_some()
            && self
                .record()
                .is_some_and(|record| record.holders().any(has_copy))
    }

    fn awaits_holder(&self, record: &Record) -> bool {
        let positions = || record.holders().map(|node| self.position_of(node));
        if self.local.is_cache {
            let is_led = (self.status(&record.writer.name)).is_some_and(|status| status.is_leading);
            return !is_led
                && positions()
                    .flatten()
                    .any(|position| position.term.is_none());
        }
        self.awaits_writer(record)
            || self
                .position_of(record.last_writer())
                .is_some_and(|writer| {
                    writer.extent == Extent::RestartedWriter
                        && writer.is_current
                        && positions()
                            .flatten()
                            .all(|position| position.term <= writer.term)
                        && positions().any(|position| position.is_none())
                })
    }

    /// Whether the writer's agent is absent, and all standbys are back with the data of its term.
    fn awaits_writer(&self, record: &Record) -> bool {
        let positions = || record.standbys.iter().map(|node| self.position_of(node));
        let has_restarted = positions().flatten().any(Position::is_restarted)
            && positions().all(|position| {
                position.is_some_and(|position| is_same_term(position.term, self.term))
            });
        // The takeover that ends the wait begins another term.
        let is_taking_over = matches!(record.phase, Phase::Fencing { .. })
            && self.restarts.lacks_writer
            && positions().all(|position| position.is_some_and(|position| position.is_current));
        self.status(&record.last_writer().name).is_none() && (has_restarted || is_taking_over)
    }

    /// Whether this node is a holder, and only some of the standbys have outlived the writer's server.
    fn is_mixed_restart(&self, record: &Record) -> bool {
        let has_run_on = |node: &Node| {
            self.position_of(node)
                .is_some_and(|position| position.offset().is_some())
        };
        record.holders().any(|node| *node == self.quorum.node)
            && !has_run_on(record.last_writer())
            && record.standbys.iter().any(has_run_on)
            && !record.standbys.iter().all(has_run_on)
    }

    fn position_of(&self, node: &Node) -> Option<&Position> {
        self.status(&node.name)?.position.as_ref()
    }
}
