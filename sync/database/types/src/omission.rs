//! What a backup lacks.

use std::fmt;

use serde::{Deserialize, Serialize};

/// One thing that a backup lacks.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Omission {
    pub kind: OmissionKind,
    /// It names the thing, and stays the same from one backup to the next.
    pub what: String,
    pub cause: Option<String>,
}

/// Why a backup lacks something.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OmissionKind {
    /// It follows from the settings or the engine, as ignored files and rounded values do.
    Inherent,
    /// It is another database of the server, which an earlier release's backup and the dump of a recovery point lack.
    OtherDatabase,
    /// Reading it has failed. The kinds of later versions count as this one.
    #[serde(other)]
    Failed,
}

impl Omission {
    pub fn inherent(what: impl Into<String>) -> Self {
        Self {
            kind: OmissionKind::Inherent,
            what: what.into(),
            cause: None,
        }
    }

    pub fn other_database(name: impl fmt::Display) -> Self {
        Self {
            kind: OmissionKind::OtherDatabase,
            what: format!("the database {name} on the same server"),
            cause: None,
        }
    }

    pub fn failed(what: impl Into<String>, cause: impl fmt::Display) -> Self {
        Self {
            kind: OmissionKind::Failed,
            what: what.into(),
            cause: Some(cause.to_string()),
        }
    }

    /// The omissions in words.
    pub fn sentences(omissions: &[Self]) -> Vec<String> {
        omissions.iter().map(ToString::to_string).collect()
    }

    /// The omissions of a stored backup. Earlier releases stored only `sentences`, and this is their one parser. It
    /// knows the sentences of those releases, which no longer change.
    pub fn of_stored(stored: Option<&[Self]>, sentences: &[String]) -> Vec<Self> {
        let parse = |sentence: &String| match sentence.split_once(": ") {
            Some(("files that match [app] ignore", _)) => Self::inherent(sentence),
            Some((what, cause)) => Self::failed(what, cause),
            None if sentence.ends_with(" on the same server") => Self {
                kind: OmissionKind::OtherDatabase,
                ..Self::inherent(sentence)
            },
            None => Self::inherent(sentence),
        };
        stored.map_or_else(|| sentences.iter().map(parse).collect(), <[Self]>::to_vec)
    }

    /// Whether a backup that omits `own` has failed to read something that one which omits `other` has. Only failures
    /// count: an earlier backup has no more of a database that was created since, or of files that are now ignored.
    pub fn lacks_more(own: &[Self], other: &[Self]) -> bool {
        own.iter().any(|omission| {
            omission.kind == OmissionKind::Failed
                && !other.iter().any(|theirs| theirs.what == omission.what)
        })
    }
}

impl fmt::Display for Omission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.cause {
            Some(cause) => write!(f, "{}: {cause}", self.what),
            None => f.write_str(&self.what),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sentences_of_earlier_releases_keep_their_meaning() {
        let omissions = [
            Omission::other_database("queue"),
            Omission::failed("the rows of table log", "pg_dump: not installed"),
            Omission::inherent("the history of the system-versioned prices"),
            Omission::inherent("files that match [app] ignore: *.log"),
        ];
        assert_eq!(
            Omission::of_stored(None, &Omission::sentences(&omissions)),
            omissions
        );
    }

    #[test]
    fn a_colon_in_a_name_is_no_failure() {
        let omissions = [Omission::inherent("the view a: b, which is invalid")];
        let stored = Omission::of_stored(Some(&omissions), &Omission::sentences(&omissions));
        assert!(!Omission::lacks_more(&stored, &[]));
    }

    #[test]
    fn backups_are_compared_by_what_they_lack_and_not_by_how_much() {
        let redis = |cause| Omission::failed("the data in Redis", cause);
        let older = [
            Omission::other_database("queue"),
            Omission::failed("routines", "denied"),
        ];
        assert!(Omission::lacks_more(&[redis("down")], &older));
        assert!(!Omission::lacks_more(&[redis("down")], &[redis("busy")]));
        assert!(!Omission::lacks_more(
            &[Omission::other_database("new")],
            &[]
        ));
    }
}
