//! Configuration errors and their formatting.

use std::fmt;

use super::collection::CollectionFault;
use super::conflict::Conflict;
use super::origin::Origin;
use super::printable::Printable;
use super::suggestion::Hint;
use super::value::ValueError;

/// Maximum number of problems shown. A file that is not a configuration at all can have thousands.
const SHOWN_MAX: usize = 50;

/// All errors in a configuration. Nothing has been opened, bound or started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigErrors {
    problems: Vec<Problem>,
}

/// One configuration error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// Where it was written.
    pub origin: Origin,
    /// The key or table as it was written, such as `[peer] listen`, if it is about one.
    pub subject: Option<String>,
    /// What is wrong.
    pub fault: Fault,
}

/// What is wrong with one entry of a configuration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// The file cannot be read.
    #[error(transparent)]
    File(FileError),
    /// The file is not TOML.
    #[error("not valid TOML: {message}")]
    Syntax {
        /// The parser's message.
        message: String,
    },
    /// No such table.
    #[error("unknown table{hint}")]
    UnknownTable {
        /// A suggested correction.
        hint: Hint,
    },
    /// A key before the first table.
    #[error("a key outside of any table{hint}")]
    KeyOutsideTable {
        /// A suggested correction.
        hint: Hint,
    },
    /// Something other than a table where a table belongs.
    #[error("expected a table, found {found}")]
    NotATable {
        /// What was found, with its article.
        found: &'static str,
    },
    /// No such key in that table.
    #[error("unknown key{hint}")]
    UnknownKey {
        /// A suggested correction.
        hint: Hint,
    },
    /// An unknown variable with the agent's prefix.
    #[error("unknown variable{hint}")]
    UnknownVariable {
        /// A suggested correction.
        hint: Hint,
    },
    /// A variable that is not UTF-8.
    #[error("the value is not UTF-8")]
    NotUnicode,
    /// A `--set` without a key and a value.
    #[error("{} is not of the form table.key=value", Printable::quoted(.argument))]
    MalformedSet {
        /// What was given.
        argument: String,
    },
    /// An invalid value.
    #[error(transparent)]
    Value(#[from] ValueError),
    /// A variable or a flag for a key of a table whose name the user chooses.
    #[error("{table} are set in the configuration file only; write [{table}.NAME] there")]
    FileOnly {
        /// The family's name.
        table: &'static str,
    },
    /// An invalid collection.
    #[error(transparent)]
    Collection(#[from] CollectionFault),
    /// A value that conflicts with another.
    #[error(transparent)]
    Conflict(#[from] Conflict),
    /// A sink that cannot work as configured.
    #[error("{0}")]
    Sink(String),
    /// A table lacks something.
    #[error("the table needs {needs}")]
    Incomplete {
        /// What it lacks.
        needs: &'static str,
    },
    /// A key in the cluster-wide settings that only a node may set.
    #[error("cannot be set cluster-wide; set it in each node's own configuration")]
    LocalOnly,
    /// A web server without passthrough. Releases up to 0.2.0 moved such a server to loopback, and only they can move it back.
    #[error(
        "without [public] passthrough, this is the mode --public=proxy, which has been removed. Install release 0.2.0, \
         run `sudo basic-agent configure --public=passthrough` on the writer, and then upgrade"
    )]
    ProxyMode,
}

impl ConfigErrors {
    /// All problems: those of the file by line, then those of the environment and of the flags by name.
    pub fn problems(&self) -> &[Problem] {
        &self.problems
    }

    /// The first problems on one line, for logs and API responses.
    pub fn one_line(&self) -> String {
        let shown: Vec<_> = self
            .problems
            .iter()
            .take(SHOWN_MAX)
            .map(ToString::to_string)
            .collect();
        shown.join("; ")
    }

    /// None if there are no problems.
    pub(super) fn of(mut problems: Vec<Problem>) -> Option<Self> {
        // Stable, so that several problems of one place keep the order in which they were found.
        problems.sort_by(|a, b| a.origin.cmp(&b.origin));
        (!problems.is_empty()).then_some(Self { problems })
    }
}

impl fmt::Display for ConfigErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.problems.len() {
            1 => write!(f, "the configuration has a problem:")?,
            count => write!(f, "the configuration has {count} problems:")?,
        }
        for problem in self.problems.iter().take(SHOWN_MAX) {
            write!(f, "\n  {problem}")?;
        }
        match self.problems.len().saturating_sub(SHOWN_MAX) {
            0 => Ok(()),
            more => write!(f, "\n  and {more} more"),
        }
    }
}

impl std::error::Error for ConfigErrors {}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.origin {
            Origin::Default | Origin::Upgrade => {}
            Origin::WholeFile { path } => write!(f, "{}: ", path.display())?,
            Origin::File { path, line, column } => {
                write!(f, "{}:{line}:{column}: ", path.display())?;
            }
            origin @ (Origin::Environment { .. } | Origin::Flag { .. }) => write!(f, "{origin}: ")?,
        }
        if let Some(subject) = &self.subject {
            write!(f, "{}: ", Printable::plain(subject))?;
        }
        write!(f, "{}", self.fault)
    }
}

/// Why a configuration file could not be read at all.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FileError {
    /// It does not exist.
    #[error("no such file; `basic-agent config default` prints a template")]
    NotFound,
    /// It is a directory.
    #[error("is a directory; specify a file")]
    Directory,
    /// It is larger than any configuration.
    #[error("larger than 1 MiB, the limit for a configuration file")]
    TooLarge,
    /// It is not UTF-8.
    #[error("not UTF-8 from here on; save the file as UTF-8")]
    NotUtf8,
    /// Another IO error.
    #[error("cannot be read: {cause}")]
    Unreadable {
        /// The error message.
        cause: String,
    },
}
