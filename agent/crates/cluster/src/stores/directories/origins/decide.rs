//! Decides whose files an added directory gets. No IO.
//!
//! They are those of the *source*, which is the node that was the writer when the directory was first added anywhere. That
//! is not always the current writer, because a writer hands its role over when it restarts with the new settings.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use basic_directories::{DatabasePaths, OwnFiles};
use serde::{Deserialize, Serialize};

/// One node's time as the writer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Tenure {
    pub(super) since: SystemTime,
    pub(super) predecessor: Option<String>,
    /// It has lasted so long that the node is no stand-in for a restarting predecessor.
    pub(super) is_long: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Source {
    pub(super) node: String,
    /// When its tenure began. It is unknown, and stored so, for a source with 0.2.0.
    pub(super) since: Option<SystemTime>,
}

/// What a node knows about a directory that was added to its settings.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Origin {
    /// The tenure that the node's restart with this directory has ended.
    pub(super) interrupted: Option<Tenure>,
    pub(super) source: Option<Source>,
    /// The node has been the writer with this directory, so page replication has its databases.
    pub(super) has_led: bool,
}

/// What a node stores, and reports to the others.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Knowledge {
    /// The current tenure. It stays in the file if the agent stops as the writer.
    pub(super) tenure: Option<Tenure>,
    pub(super) origins: BTreeMap<String, Origin>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Report {
    pub(super) knowledge: Knowledge,
    /// The node's directories whose files the others can fetch, ...
    pub(super) settled: BTreeSet<String>,
    /// ... and those that it is still working on.
    pub(super) unsettled: BTreeSet<String>,
    /// The SQLite databases in the settled ones, if they are replicated by pages.
    pub(super) databases: DatabasePaths,
}

/// The result of asking all nodes.
#[derive(Debug, Default)]
pub(super) struct Poll {
    /// Includes this node's.
    pub(super) reports: BTreeMap<String, Report>,
    /// Upgrade from 0.2.0: the serving nodes of that release, which report no origins but can be a source.
    pub(super) outdated: BTreeSet<String>,
    /// The nodes that gave no report, and were stopped gracefully or are starting.
    pub(super) expected: BTreeSet<String>,
    /// The writer, as far as this node knows.
    pub(super) writer: Option<String>,
}

impl Poll {
    /// The source of a directory for the node `own`. `None` while it cannot be known.
    pub(super) fn source(&self, directory: &str, own: &str) -> Option<Source> {
        // Two nodes may decide at once. A node that either names keeps its files, so that nobody waits in vain.
        let decided = self.origins(directory);
        let decided = decided.filter_map(|(node, origin)| Some((node, origin.source.as_ref()?)));
        let rank = |(node, source): &(&String, &Source)| (source.node != own, *node != own);
        if let Some((_, source)) = decided.min_by_key(rank) {
            return Some(source.clone());
        }
        let interrupted = || {
            let origins = self.origins(directory);
            origins.filter_map(|(node, origin)| Some((node, origin.interrupted.as_ref()?)))
        };
        let current = || {
            let reports = self.reports.iter();
            reports.filter_map(|(node, report)| Some((node, report.knowledge.tenure.as_ref()?)))
        };
        let is_superseded = |node: &String, tenure: &Tenure| {
            (interrupted().chain(current()))
                .any(|(other, later)| other != node && later.is_long && later.since > tenure.since)
        };
        let restarted = interrupted().filter(|(node, tenure)| !is_superseded(node, tenure));
        let restarted = restarted.min_by_key(|(_, tenure)| tenure.since);
        let Some((node, tenure)) =
            restarted.or_else(|| current().max_by_key(|(_, tenure)| tenure.since))
        else {
            let node = self.writer.clone();
            let node = node.filter(|writer| self.outdated.contains(writer))?;
            return Some(Source { node, since: None });
        };
        // A predecessor that has just been stopped may be about to return with the directory.
        let is_stand_in = !tenure.is_long
            && (tenure.predecessor.as_ref()).is_some_and(|node| self.expected.contains(node));
        (!is_stand_in).then(|| Source {
            node: node.clone(),
            since: Some(tenure.since),
        })
    }

    /// A node that has the source's files in a settled directory. The source itself is the first choice.
    pub(super) fn supplier(&self, directory: &str, source: &Source) -> Option<&String> {
        let has_them = |(node, report): &(&String, &Report)| {
            let origin = report.knowledge.origins.get(directory);
            report.settled.contains(directory) && (**node == source.node || origin.is_some())
        };
        let suppliers = self.reports.iter().filter(has_them).map(|(node, _)| node);
        suppliers.min_by_key(|node| **node != source.node)
    }

    /// Whether the source has databases in the directory that it can supply only as the writer.
    pub(super) fn needs_role(&self, directory: &str, source: &Source) -> bool {
        self.reports.get(&source.node).is_some_and(|report| {
            let origin = report.knowledge.origins.get(directory);
            origin.is_some_and(|origin| !origin.has_led)
                && report.databases.iter().any(|(name, _)| name == directory)
        })
    }

    /// Whether a node other than `own` is the writer in the source's place. That node hands over once the source has
    /// returned, and must not choose a standby that lacks the files as it does.
    pub(super) fn has_stand_in(&self, origin: &Origin, own: &str) -> bool {
        let nodes = self.writer.as_ref().zip(origin.source.as_ref());
        nodes.is_some_and(|(writer, source)| writer != own && *writer != source.node)
    }

    /// Whether the source has the directory, and is about to settle it.
    pub(super) fn is_preparing(&self, directory: &str, source: &Source) -> bool {
        let report = self.reports.get(&source.node);
        report.is_some_and(|report| report.unsettled.contains(directory))
    }

    fn origins(&self, directory: &str) -> impl Iterator<Item = (&String, &Origin)> {
        let reports = self.reports.iter();
        reports.filter_map(move |(node, report)| {
            Some((node, report.knowledge.origins.get(directory)?))
        })
    }
}

impl Origin {
    /// Which files of the node `own` count.
    pub(super) fn own_files(&self, own: &str) -> OwnFiles {
        let source = self.source.as_ref();
        match &self.interrupted {
            _ if source.is_some_and(|source| source.node == own) => OwnFiles::All,
            Some(tenure) if source.and_then(|source| source.since) < Some(tenure.since) => {
                OwnFiles::ChangedSince(tenure.since)
            }
            _ => OwnFiles::None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn tenure(seconds: u64, predecessor: &str, is_long: bool) -> Option<Tenure> {
        Some(Tenure {
            since: SystemTime::UNIX_EPOCH + Duration::from_secs(seconds),
            predecessor: Some(predecessor.to_owned()),
            is_long,
        })
    }

    /// A node that has been restarted with the directory.
    fn restarted(interrupted: Option<Tenure>) -> Report {
        let mut report = Report::default();
        let origin = Origin {
            interrupted,
            ..Origin::default()
        };
        (report.knowledge.origins).insert("files".to_owned(), origin);
        report
    }

    /// A writer without the directory.
    fn writing(tenure: Option<Tenure>) -> Report {
        let mut report = Report::default();
        report.knowledge.tenure = tenure;
        report
    }

    fn poll(a: Report, b: Report) -> Poll {
        Poll {
            reports: [("a".to_owned(), a), ("b".to_owned(), b)].into(),
            ..Poll::default()
        }
    }

    fn source(poll: &Poll) -> Option<String> {
        poll.source("files", "a").map(|source| source.node)
    }

    #[test]
    fn the_source_is_the_writer_from_before_the_restarts() {
        let (first, second) = (tenure(1, "c", true), tenure(2, "a", false));
        let standby_first = poll(writing(first.clone()), restarted(None));
        let writer_first = poll(restarted(first.clone()), writing(second.clone()));
        let both = poll(restarted(first), restarted(second));
        for poll in [standby_first, writer_first, both] {
            assert_eq!(source(&poll).unwrap(), "a", "{poll:?}");
        }
    }

    #[test]
    fn a_writer_that_was_replaced_long_ago_is_no_source_and_none_of_its_files_count() {
        let interrupted = tenure(1, "c", true);
        let poll = poll(
            restarted(interrupted.clone()),
            writing(tenure(2, "a", true)),
        );
        let origin = Origin {
            interrupted,
            source: poll.source("files", "a"),
            has_led: false,
        };
        assert_eq!(origin.own_files("a"), OwnFiles::None);
        assert_eq!(origin.own_files("b"), OwnFiles::All);
    }

    #[test]
    fn a_stand_in_waits_for_its_stopped_predecessor_and_keeps_its_own_changes() {
        let interrupted = tenure(2, "c", false);
        let mut poll = poll(restarted(interrupted.clone()), Report::default());
        assert_eq!(source(&poll).unwrap(), "a");
        poll.expected.insert("c".to_owned());
        assert_eq!(source(&poll), None);
        let since = interrupted.as_ref().unwrap().since;
        let origin = Origin {
            interrupted,
            ..Origin::default()
        };
        assert_eq!(origin.own_files("a"), OwnFiles::ChangedSince(since));
    }

    #[test]
    fn only_a_standby_beside_a_stand_in_gives_up_its_rank() {
        let origin = Origin {
            source: Some(Source {
                node: "source".to_owned(),
                since: None,
            }),
            ..Origin::default()
        };
        let yields = |writer: Option<&str>| {
            let poll = Poll {
                writer: writer.map(str::to_owned),
                ..Poll::default()
            };
            poll.has_stand_in(&origin, "a")
        };
        assert!(yields(Some("b")));
        assert!(!yields(Some("a")) && !yields(Some("source")) && !yields(None));
    }

    #[test]
    fn a_decision_outlasts_later_writers() {
        let mut decided = restarted(None);
        decided.knowledge.origins.get_mut("files").unwrap().source = Some(Source {
            node: "c".to_owned(),
            since: None,
        });
        let poll = poll(restarted(tenure(2, "c", true)), decided);
        assert_eq!(source(&poll).unwrap(), "c");
    }

    #[test]
    fn a_writer_of_0_2_0_is_the_source_but_a_silent_one_is_not() {
        let mut poll = poll(restarted(None), Report::default());
        poll.writer = Some("c".to_owned());
        assert_eq!(source(&poll), None);
        poll.outdated.insert("c".to_owned());
        assert_eq!(source(&poll).unwrap(), "c");
    }
}
