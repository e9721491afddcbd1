//! Log queries.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::series::UnreachableNode;

/// How severe a line is.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum LogLevel {
    /// Debug or trace.
    #[default]
    Debug,
    /// Info, or no recognisable level.
    Info,
    /// A warning.
    Warn,
    /// An error or worse.
    Error,
}

/// The parameters of `GET /v1/logs`.
#[derive(Clone, Debug, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct LogQuery {
    /// Search every node instead of this one.
    #[serde(default)]
    pub all: bool,
    /// Search only this node.
    pub node: Option<String>,
    /// Lines from this time on: an age such as `10m`, or an RFC 3339 timestamp.
    pub since: Option<String>,
    /// Lines before this time.
    pub until: Option<String>,
    /// A regular expression that the text must match.
    pub grep: Option<String>,
    /// The lowest level.
    #[param(inline)]
    pub level: Option<LogLevel>,
    /// `agent`, `app`, or the name of one source.
    pub source: Option<String>,
    /// The most lines to return; 200 by default.
    #[param(minimum = 1, maximum = 10000)]
    pub limit: Option<usize>,
    /// The cursor of an earlier response: returns the lines stored since.
    pub after: Option<String>,
}

/// A stored line.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct LogLine {
    /// When the agent stored it.
    pub time: String,
    /// The node that stored it.
    pub node: String,
    /// `agent`, a file name, `stdout` or `stderr`.
    pub source: String,
    /// Its level.
    pub level: LogLevel,
    /// The text, redacted and without control characters.
    pub text: String,
}

/// The result of a log query.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct LogPage {
    /// Oldest first.
    pub lines: Vec<LogLine>,
    /// Whether more lines match: older ones, or newer ones if `after` was given.
    pub more: bool,
    /// Pass it as `after` to follow the logs.
    pub cursor: String,
    /// The nodes whose lines are missing.
    pub unreachable: Vec<UnreachableNode>,
}
