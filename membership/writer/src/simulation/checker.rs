//! What clients and operators would notice.

use std::collections::BTreeMap;
use std::time::Instant;

use super::{Entry, Host, Model};
use crate::Version;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Violation {
    LostWrite,
    TwoWriters,
    TwoLeaseHolders,
    WritesDoNotResume,
    /// Writes cannot resume, and a node names none that it waits for.
    SilentWait,
    SlowStop,
    /// The writer was replaced, or has stopped its jobs, although that helped nobody.
    NeedlessChange,
}

#[derive(Default)]
pub struct Checker {
    /// The first violation that was found.
    pub violation: Option<Violation>,
    /// Entries are numbered in the order in which they are written.
    pub(super) written: u32,
    pub(super) last_acknowledged: u32,
    pub(super) acknowledgements: usize,
    /// The log up to the last acknowledged write, and the newest term in which a write was acknowledged.
    acknowledged: (Vec<Entry>, Option<Version>),
    /// The host that opened in each term, and the log with which it did.
    openings: BTreeMap<Version, (usize, Vec<Entry>)>,
}

impl Checker {
    pub fn note(&mut self, violation: Violation) {
        self.violation.get_or_insert(violation);
    }

    pub fn new_entry(&mut self, term: u64) -> Entry {
        self.written += 1;
        Entry {
            term,
            number: self.written,
        }
    }

    /// A writer has begun to accept writes on top of `log`.
    pub fn opened(&mut self, term: Version, host: usize, log: &[Entry]) {
        let mut openings = self.openings.iter();
        if openings.any(|(other, (by, _))| other.same_term(&term) && *by != host) {
            self.note(Violation::TwoWriters);
        }
        // A writer may learn late that it has opened, and has been replaced since.
        let (acknowledged, newest) = &self.acknowledged;
        if *newest < Some(term) && !log.starts_with(acknowledged) {
            self.note(Violation::LostWrite);
        }
        self.openings.insert(term, (host, log.to_vec()));
    }

    /// Records that the last entry of `log` was acknowledged, and with it all earlier ones.
    pub fn acknowledged(&mut self, term: Version, log: &[Entry]) {
        let (known, newest) = &mut self.acknowledged;
        let mut later = self.openings.range(term..);
        let is_kept =
            later.all(|(other, (_, start))| other.same_term(&term) || start.starts_with(log));
        let is_consistent = known.starts_with(log) || log.starts_with(known);
        known.extend(log.get(known.len()..).unwrap_or_default());
        *newest = Some(term).max(*newest);
        if !is_kept || !is_consistent {
            self.note(Violation::LostWrite);
        }
        self.acknowledgements += 1;
        self.last_acknowledged = self.last_acknowledged.max(log[log.len() - 1].number);
    }

    /// Accepts the loss of whatever `log` lacks, after an operator's override or faults beyond the guarantees.
    pub fn forgive(&mut self, log: &[Entry]) {
        let known = &mut self.acknowledged.0;
        known.truncate(known.iter().zip(log).take_while(|(a, b)| a == b).count());
    }

    pub(super) fn check_leases<M: Model>(&mut self, hosts: &[Host<M>], now: Instant) {
        if hosts.iter().filter(|host| host.runs_jobs(now)).count() > 1 {
            self.note(Violation::TwoLeaseHolders);
        }
    }
}
