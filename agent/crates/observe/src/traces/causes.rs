//! Which sampled request caused which change.
//!
//! A document is matched exactly, by its version. An unchanged app passes no trace context to its database, so a row
//! is matched by time: to the sampled write requests that were in flight when it was written.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use basic_agent_cluster::instrumentation::spans::Change;
use basic_balancer::TraceContext;
use basic_sync::model::Version;
use serde::{Deserialize, Serialize};

use crate::micros;

/// How many versions, and how many requests, are remembered.
const REMEMBERED_MAX: usize = 4096;
/// SQLite's times have a resolution of one millisecond.
const TOLERANCE_MICROS: u64 = 1000;

/// A sampled write, as it is announced to other nodes.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Cause {
    pub(super) node: String,
    pub(super) trace: u128,
    pub(super) span: u64,
    /// In microseconds since 1970.
    pub(super) start: u64,
    pub(super) end: u64,
    /// The versions of the documents that it wrote; empty for a proxied request.
    pub(super) versions: Vec<String>,
}

#[derive(Debug, Default)]
pub(super) struct Causes {
    documents: BTreeMap<Version, TraceContext>,
    /// The end of each request, by its start.
    requests: BTreeMap<(u64, TraceContext), u64>,
}

impl Cause {
    pub(super) fn context(&self) -> TraceContext {
        TraceContext {
            trace: self.trace,
            span: self.span,
        }
    }

    pub(super) fn versions(&self) -> impl Iterator<Item = Version> {
        self.versions
            .iter()
            .filter_map(|version| version.parse().ok())
    }
}

impl Causes {
    pub(super) fn insert(&mut self, cause: &Cause) {
        self.documents
            .extend(cause.versions().map(|version| (version, cause.context())));
        if cause.versions.is_empty() {
            // Its two announcements may arrive in either order.
            let end = self
                .requests
                .entry((cause.start, cause.context()))
                .or_insert(cause.end);
            *end = cause.end.min(*end);
        }
        while self.documents.len() > REMEMBERED_MAX {
            self.documents.pop_first();
        }
        if self.requests.len() > REMEMBERED_MAX {
            self.requests.pop_first();
        }
    }

    pub(super) fn of(&self, changes: &[Change]) -> Vec<TraceContext> {
        let (mut found, mut rows) = (BTreeSet::new(), BTreeSet::<u64>::new());
        for change in changes {
            match change {
                Change::Document(version) => found.extend(self.documents.get(version).copied()),
                Change::Row(time) => rows.extend([micros(*time)]),
            }
        }
        if let Some(oldest) = rows.first() {
            for ((start, context), end) in self.requests.iter().filter(|(_, end)| *end >= oldest) {
                if rows
                    .range(start.saturating_sub(TOLERANCE_MICROS)..)
                    .next()
                    .is_some_and(|time| time <= end)
                {
                    found.insert(*context);
                }
            }
        }
        found.into_iter().collect()
    }
}

/// When a change was made.
pub(super) fn time(change: &Change) -> SystemTime {
    match change {
        Change::Document(version) => UNIX_EPOCH + Duration::from_millis(version.clock.millis()),
        Change::Row(time) => *time,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_row_belongs_to_the_requests_in_flight() {
        let mut causes = Causes::default();
        for (span, start, end) in [
            (1, 10_500, 20_000),
            (1, 10_500, 99_000),
            (2, 15_000, 30_000),
        ] {
            causes.insert(&Cause {
                node: String::new(),
                trace: 1,
                span,
                start,
                end,
                versions: Vec::new(),
            });
        }
        let count = |millis| {
            causes
                .of(&[Change::Row(UNIX_EPOCH + Duration::from_millis(millis))])
                .len()
        };
        assert_eq!([9, 10, 16, 25, 31].map(count), [0, 1, 2, 1, 0]);
    }

    proptest! {
        #![proptest_config(crate::seeded())]
        #[test]
        fn only_an_intact_traceparent_is_continued(trace in 1_u128.., span in 1_u64.., place in 0..55_usize) {
            let context = TraceContext { trace, span };
            let mut header = context.to_string().into_bytes();
            prop_assert_eq!(TraceContext::sample(Some(&header), 0.0, 1), Some(context));
            header.remove(place);
            prop_assert_eq!(TraceContext::sample(Some(&header), 0.0, 1), None);
        }
    }
}
