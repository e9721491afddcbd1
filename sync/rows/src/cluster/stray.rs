//! Notices an app that keeps changing rows on a node other than the writer, or in the standby of a link. No IO.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use basic_database_types::{Code, Error};

/// Changes that are closer together count as one, such as a migration or a late request.
const BURST: Duration = Duration::from_secs(10);
/// A table is reported from this many bursts on, ...
const BURSTS_MIN: u32 = 3;
/// ... until it has been left alone for this long.
const MEMORY: Duration = Duration::from_secs(3600);

#[derive(Default)]
pub(super) struct StrayWrites {
    /// By table, the number of bursts and the start of the last.
    bursts: BTreeMap<String, (u32, Instant)>,
    /// The last write to each table without a key. One is enough to lose a row.
    keyless: BTreeMap<String, Instant>,
}

impl StrayWrites {
    pub(super) fn note(&mut self, tables: BTreeSet<String>, now: Instant) {
        self.bursts.retain(|_, (_, last)| now < *last + MEMORY);
        for table in tables {
            let (bursts, last) = self.bursts.entry(table).or_insert((1, now));
            if now >= *last + BURST {
                (*bursts, *last) = (bursts.saturating_add(1), now);
            }
        }
    }

    pub(super) fn note_keyless(&mut self, tables: BTreeSet<String>, now: Instant) {
        self.keyless.retain(|_, last| now < *last + MEMORY);
        self.keyless
            .extend(tables.into_iter().map(|table| (table, now)));
    }

    pub(super) fn keyless_problem(&self, now: Instant) -> Option<Error> {
        let tables = self
            .keyless
            .iter()
            .filter(|(_, last)| now < **last + MEMORY);
        let tables = Vec::from_iter(tables.map(|(table, _)| table.as_str()).take(20)).join(", ");
        let message = format!(
            "it is not the writer, but rows were written there to a table without a key, where concurrent changes to equal rows count only once: {tables}"
        );
        let next = "write through the proxy or on the writer, give the table a key, or add it to [database] exclude";
        (!tables.is_empty()).then(|| Error::new(Code::Advice, message).next(next))
    }

    pub(super) fn problem(&self, now: Instant, is_linked_standby: bool) -> Option<Error> {
        let is_reported =
            |(bursts, last): &(u32, Instant)| *bursts >= BURSTS_MIN && now < *last + MEMORY;
        let tables = self.bursts.iter().filter(|(_, seen)| is_reported(seen));
        let tables = Vec::from_iter(tables.map(|(table, _)| table.as_str()).take(20)).join(", ");
        if tables.is_empty() {
            return None;
        } else if is_linked_standby {
            let message = format!(
                "its cluster is the standby of a link, but its app keeps changing {tables}, so the two clusters' rows can differ"
            );
            let next = "turn this cluster's cron jobs and workers off until it is promoted; add a table that is meant to be local to [database] exclude";
            return Some(Error::new(Code::Advice, message).next(next));
        }
        let message = format!(
            "it is not the writer, but its app keeps changing {tables}, so work may run twice and updates may be lost"
        );
        let next = "move background work to [jobs], mark a GET that writes with [routes] access = \"write\", or set [app] run_on = \"writer\" or [database] topology = \"primary\"; add a table that is meant to be local to [database] exclude";
        Some(Error::new(Code::Advice, message).next(next))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_table_that_keeps_changing_is_reported_and_only_for_a_while() {
        let (mut strays, start) = (StrayWrites::default(), Instant::now());
        for second in 0..9 {
            strays.note(
                ["migrated".to_owned()].into(),
                start + Duration::from_secs(second),
            );
        }
        for minute in 0..3 {
            assert_eq!(strays.problem(start, true), None);
            strays.note(
                ["queue".to_owned()].into(),
                start + Duration::from_secs(60 * minute),
            );
        }
        let problem = strays.problem(start + BURST, false).unwrap();
        assert!(
            problem.message.contains("keeps changing queue,"),
            "{problem}"
        );
        let linked = strays.problem(start + BURST, true).unwrap();
        assert!(linked.message.contains("standby of a link"), "{linked}");
        assert_eq!(strays.problem(start + 2 * MEMORY, false), None);
    }
}
