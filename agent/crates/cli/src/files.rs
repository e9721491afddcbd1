//! The `config` commands for shared files.

mod edit;
mod patience;
mod render;

use std::num::NonZeroU64;

use basic_agent_config::{Environment, Printable};
use basic_agent_types::files::{FileDiff, FileEvent, FileId, FileList, MASK};
use clap::{Args, Subcommand};

use crate::client::{Client, ClientError, Response, Target};
use crate::flags::{ClientArgs, FormatArgs};
use crate::follow::follow;
use crate::output::Output;
use crate::{CliError, block_on};

#[derive(Debug, Subcommand)]
pub(super) enum FileCommand {
    /// Print a shared file.
    Get {
        #[command(flatten)]
        file: File,
        /// A version from the history [default: the one released to this node]
        #[arg(long = "version", value_name = "VERSION")]
        at: Option<String>,
        /// Print a secret file unmasked.
        #[arg(long)]
        reveal: bool,
    },
    /// Validate a file, show the diff and publish it.
    Set {
        #[command(flatten)]
        file: File,
        #[command(flatten)]
        set: edit::Set,
    },
    /// List the shared files.
    List {
        /// List only this namespace.
        namespace: Option<String>,
        #[command(flatten)]
        client: ClientArgs,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// List the versions of a shared file.
    History(File),
    /// Compare two versions; by default, show the last change.
    Diff {
        #[command(flatten)]
        file: File,
        /// The old version [default: with --to, the current one]
        #[arg(long, value_name = "VERSION")]
        from: Option<String>,
        /// The new version [default: the current one]
        #[arg(long, value_name = "VERSION")]
        to: Option<String>,
    },
    /// Show the diff to an earlier version, and publish that version again.
    Rollback {
        #[command(flatten)]
        file: File,
        #[command(flatten)]
        rollback: edit::Rollback,
    },
    /// Show, widen, promote or abort a gray release.
    Release {
        #[command(flatten)]
        file: File,
        #[command(flatten)]
        release: edit::Release,
    },
    /// Delete a shared file. Its history and delivered copies remain.
    Delete {
        #[command(flatten)]
        file: File,
        #[command(flatten)]
        change: edit::Change,
    },
    /// Print each version that is released to this node.
    Watch {
        #[command(flatten)]
        file: File,
        /// Exit after this many versions.
        #[arg(long, value_name = "N")]
        count: Option<NonZeroU64>,
    },
    /// Show who runs which version, on all nodes.
    Listeners(File),
}

#[derive(Debug, Args)]
pub(super) struct File {
    /// The shared file.
    #[arg(value_name = "NAMESPACE/NAME", value_parser = |text: &str| format!("default/{text}").parse::<FileId>())]
    id: FileId,
    #[command(flatten)]
    client: ClientArgs,
    #[command(flatten)]
    format: FormatArgs,
}

impl FileCommand {
    pub(super) fn execute(
        self,
        environment: &Environment,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let arguments = match &self {
            Self::List { client, .. } => client,
            Self::Get { file, .. }
            | Self::Set { file, .. }
            | Self::History(file)
            | Self::Diff { file, .. }
            | Self::Rollback { file, .. }
            | Self::Release { file, .. }
            | Self::Delete { file, .. }
            | Self::Watch { file, .. }
            | Self::Listeners(file) => &file.client,
        };
        let client = Client::new(arguments.api(environment)?);
        block_on(self.run(&client, output))
    }

    async fn run(self, client: &Client, output: &mut Output) -> Result<(), CliError> {
        match self {
            Self::Get { file, at, reveal } => {
                let target = file
                    .target()
                    .optional("version", at.as_deref())
                    .optional("reveal", reveal.then_some("true"));
                let Response { version, body, .. } = client.get(target).await?;
                if !reveal && body == MASK {
                    output.remark("the file is secret; --reveal prints it");
                }
                match file.format.json {
                    true => output.document(&json(&FileEvent {
                        version,
                        content: String::from_utf8(body.into()).ok(),
                    })),
                    false => output.bytes(&body),
                }
            }
            Self::Set { file, set } => set.run(&file, client, output).await,
            Self::Rollback { file, rollback } => rollback.run(&file, client, output).await,
            Self::Release { file, release } => release.run(&file, client, output).await,
            Self::Delete { file, change } => {
                let response = client.delete(change.describe(file.target())).await?;
                change.finish(&file, &response, client, output).await
            }
            Self::List {
                namespace, format, ..
            } => {
                let all = list(namespace.as_deref(), client).await?;
                match format.json {
                    true => output.document(&json(&all)),
                    false => output.text(&render::files(&all.files, output)),
                }
            }
            Self::History(file) => file.print(
                &client.get(file.at("history")).await?,
                output,
                render::history,
            ),
            Self::Listeners(file) => file.print(
                &client.get(file.at("listeners")).await?,
                output,
                render::listeners,
            ),
            Self::Diff { file, from, to } => {
                let target = file
                    .at("diff")
                    .optional("from", from.as_deref())
                    .optional("to", to.as_deref());
                file.print::<FileDiff>(&client.get(target).await?, output, render::diff)
            }
            Self::Watch { file, count } => {
                follow(
                    client,
                    output,
                    None,
                    count,
                    |_| file.at("watch"),
                    |event, output| {
                        if file.format.json {
                            return output.document(event.data.as_bytes());
                        }
                        let FileEvent { version, .. } = serde_json::from_str(&event.data)
                            .map_err(ClientError::Unintelligible)?;
                        output.text(&format!(
                            "{}\n",
                            Printable::plain(version.as_deref().unwrap_or("no version"))
                        ))
                    },
                )
                .await
            }
        }
    }
}

impl File {
    fn target(&self) -> Target {
        let [_, namespace, name] = self.id.parts();
        Target::new("/v1/config").segment(namespace).segment(name)
    }

    fn at(&self, resource: &str) -> Target {
        self.target().segment(resource)
    }

    fn print<T: serde::de::DeserializeOwned>(
        &self,
        response: &Response,
        output: &mut Output,
        render: fn(T, &Output) -> String,
    ) -> Result<(), CliError> {
        match self.format.json {
            true => output.document(&response.body),
            false => output.text(&render(response.json()?, output)),
        }
    }
}

async fn list(namespace: Option<&str>, client: &Client) -> Result<FileList, ClientError> {
    let mut all = FileList::default();
    loop {
        let target = Target::new("/v1/config")
            .optional("namespace", namespace)
            .optional("after", all.next.as_deref());
        let page: FileList = client.get(target).await?.json()?;
        all.files.extend(page.files);
        all.next = page.next;
        if all.next.is_none() {
            return Ok(all);
        }
    }
}

fn json(value: &impl serde::Serialize) -> bytes::Bytes {
    serde_json::json!(value).to_string().into()
}
