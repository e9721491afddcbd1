//! Scans one node's store, within a time limit and a size limit.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Instant, SystemTime};

use basic_agent_cluster::instrumentation::logs::AGENT;
use basic_agent_types::logs::LogLevel;
use regex::{Regex, RegexBuilder};
use serde::{Deserialize, Serialize};

use super::store::{self, Line};
use super::{APP, Shared};
use crate::micros;

/// The size limit of a compiled pattern. Matching takes time proportional to this size times the text's.
const PATTERN_BYTES_MAX: usize = 1 << 20;
/// The most text that one node returns.
const RESULT_BYTES_MAX: usize = 1 << 20;
/// How much text is matched between two checks of the deadline.
const CHECK_BYTES: usize = 4096;

/// Which lines to find.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Search {
    /// The earliest time, not before 1970.
    pub since: Option<SystemTime>,
    /// The first time that is excluded, not before 1970.
    pub until: Option<SystemTime>,
    /// A regular expression.
    pub grep: Option<String>,
    /// The lowest level.
    pub level: LogLevel,
    /// `agent`, `app`, or the name of one source.
    pub source: Option<String>,
    /// The maximum number of lines.
    pub limit: usize,
    /// With a cursor the oldest lines after it are found, and without one the newest lines.
    pub after: Option<BTreeMap<String, u64>>,
}

/// One node's result.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Found {
    /// In the order of the search.
    pub(super) lines: Vec<Line<String>>,
    pub(super) more: bool,
    /// The time of the node's newest line.
    pub(super) end: u64,
}

impl Search {
    pub(super) fn pattern(&self) -> Result<Option<Regex>, regex::Error> {
        let compile = |grep| {
            RegexBuilder::new(grep)
                .size_limit(PATTERN_BYTES_MAX)
                .build()
        };
        self.grep.as_deref().map(compile).transpose()
    }

    /// Orders times in the direction of the search.
    pub(super) fn rank(&self, time: u64) -> u64 {
        if self.after.is_some() { time } else { !time }
    }

    /// The time up to which the cursor has seen a node. A node that is new to it starts where the others are.
    pub(super) fn seen(&self, node: &str) -> Option<u64> {
        let after = self.after.as_ref()?;
        after.get(node).or(after.values().max()).copied()
    }

    pub(super) fn run(&self, shared: &Shared, deadline: Instant) -> io::Result<Found> {
        let end = shared.written.load(SeqCst);
        let unseen = self
            .seen(&shared.node)
            .map_or(0, |time| time.saturating_add(1));
        let times = self.since.map_or(0, micros).max(unseen)
            ..self
                .until
                .map_or(u64::MAX, micros)
                .min(end.saturating_add(1));
        let mut lines = Vec::new();
        for store in [AGENT, APP] {
            let wanted = self
                .source
                .as_ref()
                .is_none_or(|source| (source == AGENT) == (store == AGENT));
            if wanted && !times.is_empty() {
                lines.extend(self.scan(&shared.directory.join(store), &times, deadline)?);
            }
        }
        lines.sort_by_key(|line| self.rank(line.time));
        let (count, mut fits) = (lines.len(), self.budget());
        lines.retain(|line| fits(&line.text));
        Ok(Found {
            more: lines.len() < count,
            lines,
            end,
        })
    }

    /// Returns a predicate that reports whether each successive line still fits in the result.
    fn budget(&self) -> impl FnMut(&str) -> bool {
        let (mut lines, mut bytes) = (0, 0);
        move |text| {
            (lines, bytes) = (lines + 1, bytes + text.len());
            lines <= self.limit && bytes <= RESULT_BYTES_MAX
        }
    }

    /// The matching lines, up to and including the first that exceeds the budget.
    fn scan(
        &self,
        directory: &Path,
        times: &Range<u64>,
        deadline: Instant,
    ) -> io::Result<Vec<Line<String>>> {
        let pattern = self.pattern().map_err(io::Error::other)?;
        let source = self.source.as_deref().filter(|source| *source != APP);
        let mut segments = store::segments(directory)?;
        segments.retain(|segment| segment.number < times.end);
        let older = segments.partition_point(|segment| segment.number <= times.start);
        segments.drain(..older.saturating_sub(1));
        segments.sort_by_key(|segment| self.rank(segment.number));
        let (mut found, mut fits, mut unchecked) = (Vec::new(), self.budget(), 0);
        for segment in segments {
            let segment = store::read(&segment.path)?;
            let mut lines = store::lines(&segment);
            while let Some(line) = if self.after.is_some() {
                lines.next()
            } else {
                lines.next_back()
            } {
                let Line {
                    time, level, text, ..
                } = line;
                unchecked += text.len();
                if unchecked >= CHECK_BYTES {
                    unchecked = 0;
                    if Instant::now() >= deadline {
                        return Err(io::Error::other(
                            "the search timed out; use a shorter period or a simpler pattern",
                        ));
                    }
                }
                if times.contains(&time)
                    && level >= self.level
                    && source.is_none_or(|source| source == line.source)
                    && pattern
                        .as_ref()
                        .is_none_or(|pattern| pattern.is_match(text))
                {
                    found.push(Line {
                        time,
                        level,
                        source: line.source.to_owned(),
                        text: text.to_owned(),
                    });
                    if !fits(text) {
                        return Ok(found);
                    }
                }
            }
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_ends_at_its_deadline() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(
            directory.path().join("1.log"),
            "1\t1\ta\ttext\n".repeat(2000),
        )
        .unwrap();
        let search = Search {
            grep: Some("absent".into()),
            ..Search::default()
        };
        let error = search
            .scan(directory.path(), &(0..9), Instant::now())
            .unwrap_err();
        assert!(error.to_string().contains("timed out"));
    }
}
