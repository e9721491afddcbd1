//! Command errors and their exit codes.

use std::error::Error;
use std::ffi::OsString;
use std::fmt::Write as _;
use std::io;
use std::process::ExitCode;
use std::time::Duration;

use basic_agent_backup::ArchiveError;
use basic_agent_cluster::instrumentation::telemetry::TelemetryError;
use basic_agent_config::{ConfigErrors, Printable, SecretError, UrlFault};
use basic_agent_setup::SetupError;
use basic_peer::CertificateFileError;

use super::client::ClientError;
use super::document::DocumentError;
use super::launch::LaunchError;

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub enum CliError {
    /// The configuration is wrong.
    #[error(transparent)]
    Config(#[from] ConfigErrors),
    /// The peer secret cannot be loaded.
    #[error(transparent)]
    Secret(#[from] SecretError),
    /// The certificate for clients of the proxy cannot be used.
    #[error(transparent)]
    Certificate(#[from] CertificateFileError),
    /// Logging cannot be set up.
    #[error(transparent)]
    Telemetry(#[from] TelemetryError),
    /// The async runtime cannot be created.
    #[error("the asynchronous runtime cannot be started")]
    Runtime(#[source] io::Error),
    /// The agent ended with an error.
    #[error(transparent)]
    Agent(Box<dyn Error + Send + Sync>),
    /// The API's address is invalid.
    #[error("the agent's address {} {fault}", Printable::quoted(&.value.to_string_lossy()))]
    ApiUrl {
        /// What was given by `--api` or `BASIC_AGENT_API`.
        value: OsString,
        /// What is wrong with it.
        fault: UrlFault,
    },
    /// The request to the agent failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// A backup was not taken, cannot be used, or was not restored.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// The document to write cannot be used; nothing was sent.
    #[error(transparent)]
    Document(#[from] DocumentError),
    /// The agent did not stop in time.
    #[error(
        "{node} accepted the leave request but was still running after {}; `basic-agent status` shows what it is waiting for", humantime::format_duration(*.waited)
    )]
    StillThere {
        /// The node.
        node: String,
        /// The timeout that expired.
        waited: Duration,
    },
    /// A decision is stored, but did not take effect in time.
    #[error(
        "the decision about {node} is stored, but the command timed out after {} waiting for {awaited}", humantime::format_duration(*.waited)
    )]
    StillAwaited {
        /// The node.
        node: String,
        /// What was waited for.
        awaited: String,
        /// The timeout that expired.
        waited: Duration,
    },
    /// Removing a running node was not confirmed.
    #[error(
        "{node} is {state}: removing it stops its agent; repeat with --yes to do so. Nothing was changed"
    )]
    Unconfirmed {
        /// The node.
        node: String,
        /// Its state.
        state: String,
    },
    /// An agent was asked to remove its own node.
    #[error(
        "{node} cannot remove itself: use `basic-agent leave`, or remove it through another agent (--api)"
    )]
    RemovesItself {
        /// The node.
        node: String,
    },
    /// The node was not set up.
    #[error(transparent)]
    Setup(#[from] SetupError),
    /// An app or a local cluster was not started.
    #[error(transparent)]
    Launch(#[from] LaunchError),
    /// A key rotation is still in progress.
    #[error(
        "key {id} was created, but after {} it is not yet in use on {missing}; the rotation continues automatically, and `basic-agent keys list` shows the progress", humantime::format_duration(*.waited)
    )]
    RotationUnderWay {
        /// The new key.
        id: String,
        /// The members that do not use it.
        missing: String,
        /// The timeout that expired.
        waited: Duration,
    },
    /// Fewer peers acknowledged a write than were requested.
    #[error(
        "written on this node, but only {acks} peers acknowledged it in time, fewer than requested; replication continues in the background"
    )]
    FewerAcks {
        /// The number of acknowledgements.
        acks: u64,
    },
    /// The command completed, but its result needs attention. The details have already been
    /// printed.
    #[error("something needs attention")]
    Attention,
    /// The output cannot be written.
    #[error("the output cannot be written")]
    Output(#[source] io::Error),
    /// The token, tenant or CA file is unusable; nothing was sent.
    #[error("cannot use {what}")]
    Credentials {
        /// The file or value.
        what: String,
        /// What is wrong with it.
        source: Box<dyn Error + Send + Sync>,
    },
}

impl From<basic_agent_backup::Error> for CliError {
    fn from(error: basic_agent_backup::Error) -> Self {
        use basic_agent_backup::Error;
        match error {
            Error::Archive(error) => error.into(),
            Error::Client(error) => error.into(),
            Error::Config(error) => error.into(),
            Error::Failed(error) => Self::Agent(error),
        }
    }
}

impl From<basic_agent_setup::Error> for CliError {
    fn from(error: basic_agent_setup::Error) -> Self {
        use basic_agent_setup::Error;
        match error {
            Error::Node(error) => error.into(),
            Error::Config(error) => error.into(),
            Error::Secret(error) => error.into(),
            Error::Backup(error) => error.into(),
            Error::Runtime(error) => Self::Runtime(error),
            Error::Other(error) => Self::Agent(error),
            Error::Refused { .. } | Error::Refusals(_) | Error::Failed(_) | Error::File(..) => {
                Self::Agent(Box::new(error))
            }
        }
    }
}

impl CliError {
    /// The process's exit code.
    pub fn exit_code(&self) -> ExitCode {
        ExitCode::from(self.code())
    }

    /// The error and its causes, one line each. `None` if the output is closed, or if everything
    /// has already been printed.
    pub fn report(&self) -> Option<String> {
        if self.is_broken_pipe() || matches!(self, Self::Attention) {
            return None;
        }
        let mut report = format!("error: {self}");
        let mut cause = self.source();
        while let Some(error) = cause {
            // Writing to a string cannot fail.
            let _ = write!(report, "\n  because: {error}");
            cause = error.source();
        }
        if let Self::Client(ClientError::Refused { refusal, .. }) = self
            && let Some(next) = refusal.next_step()
        {
            let _ = write!(report, "\n  next: {next}");
        }
        Some(report)
    }

    /// The exit code as a number.
    pub(super) fn code(&self) -> u8 {
        match self {
            Self::Config(_) | Self::ApiUrl { .. } | Self::Document(_) => 2,
            Self::Certificate(_) | Self::Credentials { .. } => 2,
            Self::Unconfirmed { .. } | Self::RemovesItself { .. } => 2,
            Self::Secret(error) => match error {
                SecretError::TooShort { .. }
                | SecretError::TooLong { .. }
                | SecretError::NotUnicode { .. }
                | SecretError::FileMissing { .. }
                | SecretError::NotShared { .. }
                | SecretError::FileLost { .. }
                | SecretError::FileExposed { .. } => 2,
                SecretError::FileUnreadable { .. }
                | SecretError::FileUnwritable { .. }
                | SecretError::Random(_) => 1,
            },
            Self::Launch(LaunchError::NotFound(_)) => 2,
            Self::Launch(_) => 1,
            // Another start cannot help, and the unit tries none after this code. Scripts rely on code 1.
            Self::Agent(error)
                if is_removal(&**error) && std::env::var_os("NOTIFY_SOCKET").is_some() =>
            {
                2
            }
            Self::Setup(error) => error.code(),
            Self::Archive(error) => error.code(),
            Self::Client(error) if error.is_unreachable() => 3,
            Self::Client(error) if error.is_wrong_usage() => 2,
            Self::Output(_) if self.is_broken_pipe() => 0,
            Self::Telemetry(_)
            | Self::Runtime(_)
            | Self::Agent(_)
            | Self::Client(_)
            | Self::StillThere { .. }
            | Self::RotationUnderWay { .. }
            | Self::FewerAcks { .. }
            | Self::Attention
            | Self::StillAwaited { .. }
            | Self::Output(_) => 1,
        }
    }

    /// Whether the reader of the output, such as `head`, has closed the pipe.
    fn is_broken_pipe(&self) -> bool {
        matches!(self, Self::Output(error) if error.kind() == io::ErrorKind::BrokenPipe)
    }
}

fn is_removal(error: &(dyn Error + 'static)) -> bool {
    matches!(
        error.downcast_ref(),
        Some(basic_agent_cluster::error::RunError::Removed(_))
    )
}
