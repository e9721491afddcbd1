//! Why an operation on a shared file failed.

use basic_agent_app::syntax::SyntaxError;
use basic_agent_cluster::keys::data::DataKeyError;
use basic_agent_cluster::records::RecordError;
use basic_agent_types::files::FileId;

/// A failed operation. Unless the store failed, nothing has changed.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// The file does not exist, or no version of it is in force.
    #[error("{0} has no released version")]
    NotFound(FileId),
    /// The version is unknown, pruned or ambiguous.
    #[error(
        "the history has no single version {0:?}; `basic-agent config history` lists the versions"
    )]
    NoVersion(String),
    /// The edit is based on another version.
    #[error("the file has changed since it was read; read it again and repeat the edit")]
    Stale,
    /// Another release is in progress.
    #[error("version {0} is being released; promote or abort it first")]
    Releasing(String),
    /// There is no gray release to decide on.
    #[error("the file has no gray release in progress")]
    NoRelease,
    /// The content cannot be parsed.
    #[error(transparent)]
    Syntax(#[from] SyntaxError),
    /// The schema is unusable, or the content does not match it.
    #[error("schema {0}: {1}")]
    Schema(String, String),
    /// The content is unacceptable for another reason.
    #[error("the content is rejected: {0}")]
    Rejected(String),
    /// The nodes of a gray release cannot be chosen.
    #[error("cannot choose the nodes of the gray release: {0}")]
    Audience(String),
    /// The metadata has been replicated before the content.
    #[error("the content of version {0} has not reached this node")]
    Incomplete(String),
    /// A secret file cannot be encrypted or decrypted.
    #[error("secret file: {0}")]
    Secret(#[from] DataKeyError),
    /// The store failed.
    #[error(transparent)]
    Record(#[from] RecordError),
}
