//! The arguments that the `data` commands share, and the outcome of `--acks`.

use clap::Args;
use clap::builder::NonEmptyStringValueParser;

use crate::CliError;
use crate::client::{Client, Target};
use crate::output::Output;

/// A document's collection and key.
#[derive(Debug, Args)]
pub(super) struct DocumentArgs {
    /// The collection, such as users.
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    collection: String,
    /// The key within the collection.
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    key: String,
}

impl DocumentArgs {
    pub(super) fn target(&self) -> Target {
        Target::new("/v1/data")
            .segment(&self.collection)
            .segment(&self.key)
    }
}

/// Read options.
#[derive(Debug, Args)]
pub(crate) struct ReadArgs {
    /// Read this node's copy as it is, without first waiting for the writes that the other nodes have.
    #[arg(long)]
    local: bool,
}

impl ReadArgs {
    pub(crate) fn client(&self, client: &Client) -> Client {
        if self.local {
            client.clone()
        } else {
            client.reading_latest()
        }
    }
}

/// Write options.
#[derive(Debug, Args)]
pub(super) struct WriteArgs {
    /// Number of peers that must have the write on disk, or all; local waits for none. By default one, if the cluster has another member.
    #[arg(long, value_name = "N|all|local")]
    acks: Option<String>,
    /// How long to wait for acknowledgements, such as 500ms; 5s by default.
    #[arg(long, value_name = "DURATION")]
    timeout: Option<String>,
}

impl WriteArgs {
    /// A write builds on the earlier ones, whichever node took them, unless it is to wait for no peer.
    pub(super) fn client(&self, client: &Client) -> Client {
        let local = matches!(self.acks.as_deref(), Some("0" | "local"));
        ReadArgs { local }.client(client)
    }

    pub(super) fn apply(&self, target: Target) -> Target {
        target
            .optional("acks", self.acks.as_deref())
            .optional("timeout", self.timeout.as_deref())
    }
}

/// Prints how many peers acknowledged a write, if any did.
pub(super) fn print_acks(acks: usize, output: &mut Output) {
    if acks > 0 {
        output.remark(format_args!("also on disk on {acks} peers"));
    }
}

/// Fails if fewer peers acknowledged a write than were requested.
pub(super) fn all_acks(is_partial: bool, acks: usize) -> Result<(), CliError> {
    let acks = acks as u64;
    (!is_partial)
        .then_some(())
        .ok_or(CliError::FewerAcks { acks })
}
