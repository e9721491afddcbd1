//! Why a task is not accepted.

use super::queue::Full;
use super::task::TaskError;
use basic_agent_cluster::records::RecordError;

/// A task was rejected. Nothing has changed, unless the store's error says that the outcome is
/// unknown.
#[derive(Debug, thiserror::Error)]
pub enum SubmitError {
    /// There is no such node.
    #[error("unknown node \"{node}\"{}; known nodes: {}", did_you_mean(.nearest.as_deref()), .known.join(", "))]
    Unknown {
        /// The requested node.
        node: String,
        /// The closest known name.
        nearest: Option<String>,
        /// All known nodes.
        known: Vec<String>,
    },
    /// A task with different contents has the same id.
    #[error("the task \"{0}\" already exists with different content; use a new id, or omit it")]
    OtherContents(String),
    /// The queue is full.
    #[error("the queue of this node is full: {0}; the task was not accepted")]
    Full(#[from] Full),
    /// The collection's merge rule does not allow putting a document.
    #[error(
        "the collection \"{collection}\" merges as a {merge} and does not accept objects; use another data_type"
    )]
    Merge {
        /// The collection.
        collection: String,
        /// The collection's merge rule.
        merge: &'static str,
    },
    /// The data is too large.
    #[error(
        "\"data\" has {bytes} bytes; at most {most} are allowed in the collection \"{collection}\""
    )]
    TooLarge {
        /// The collection.
        collection: String,
        /// The size of the data.
        bytes: usize,
        /// The size limit in bytes.
        most: u64,
    },
    /// The request is invalid.
    #[error(transparent)]
    Task(#[from] TaskError),
    /// The system's random source failed while generating an id.
    #[error("cannot generate random bytes")]
    Random,
    /// The task could not be stored, or the outcome is unknown.
    #[error(transparent)]
    Record(#[from] RecordError),
}

fn did_you_mean(nearest: Option<&str>) -> String {
    nearest.map_or_else(String::new, |nearest| {
        format!("; did you mean \"{nearest}\"?")
    })
}
