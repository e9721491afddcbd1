//! Commands that change a shared file: show the diff, confirm, publish, and wait for the outcome.

use std::io::{self, IsTerminal as _, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use basic_agent_config::Printable;
use basic_agent_types::files::{
    Audience, FILE_MAX, FileDiff, FileFormat, FileHistory, FileListeners, FileRollback,
    FileVersion, FileVersionName, ListenerKind, ListenerState, PREVIOUS, ReleaseAction,
    ReleaseState,
};
use bytes::Bytes;
use clap::Args;

use super::patience::Patience;
use super::{File, json, render};
use crate::CliError;
use crate::client::{Client, ClientError, Response, Target};
use crate::output::Output;
use crate::user::user;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Args)]
#[group(skip)]
pub(crate) struct Set {
    /// The file to publish, or - for standard input.
    #[arg(value_name = "FILE", default_value = "-")]
    source: PathBuf,
    /// The syntax to check [default: as before, or by the extension of NAME]
    #[arg(long, value_parser = ["json", "yaml", "toml", "properties", "env", "text"])]
    format: Option<String>,
    /// Encrypt and mask this and later versions [default: as before; true for a new file that not every account can read]
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    secret: Option<bool>,
    /// Check this and later versions against a JSON Schema in the same namespace; "" removes it.
    #[arg(long, value_name = "NAME")]
    schema: Option<String>,
    /// Fail unless this is the current version.
    #[arg(long, value_name = "VERSION")]
    base: Option<String>,
    #[command(flatten)]
    gray: Gray,
    #[command(flatten)]
    review: Review,
    #[command(flatten)]
    change: Change,
}

#[derive(Debug, Args)]
#[group(skip)]
pub(crate) struct Rollback {
    /// The version to return to [default: the previous release]
    #[arg(value_name = "VERSION")]
    to: Option<String>,
    #[command(flatten)]
    review: Review,
    #[command(flatten)]
    change: Change,
}

#[derive(Debug, Args)]
#[group(skip)]
pub(crate) struct Release {
    /// Release the gray version to all nodes.
    #[arg(long, conflicts_with_all = ["abort", "Gray"])]
    promote: bool,
    /// Return the gray nodes to the current version.
    #[arg(long, conflicts_with = "Gray")]
    abort: bool,
    #[command(flatten)]
    gray: Gray,
    #[command(flatten)]
    change: Change,
}

#[derive(Debug, Args)]
struct Gray {
    /// Gray release to these nodes.
    #[arg(long, value_name = "NODE,...")]
    nodes: Option<String>,
    /// Gray release to the nodes with these labels.
    #[arg(long, value_name = "NAME=VALUE,...", value_parser = labels)]
    labels: Option<String>,
    /// Gray release to this percentage of the nodes, rounded up.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=100))]
    percent: Option<u8>,
}

#[derive(Debug, Args)]
struct Review {
    /// Show the diff and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation on a terminal.
    #[arg(long, short)]
    yes: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Change {
    /// A description, for the history and the audit log.
    #[arg(long, short, value_name = "TEXT")]
    message: Option<String>,
    /// The author [default: $USER or $LOGNAME]
    #[arg(long, value_name = "NAME")]
    by: Option<String>,
    /// How long to wait for the next node to apply the change; 0s returns at once.
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = humantime::parse_duration)]
    wait: Duration,
}

impl Set {
    pub(super) async fn run(
        self,
        file: &File,
        client: &Client,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let content = match self.read() {
            Ok(content) => content,
            Err(error) => {
                return fail(
                    output,
                    format!("cannot publish {}: {error}", self.source.display()),
                );
            }
        };
        // The client labels every body as JSON, so a new file needs an explicit format.
        let guessed = match client.get(file.at("release")).await {
            Err(ClientError::Refused { refusal }) if refusal.status() == 404 => Some(render::word(
                FileFormat::guess(file.id.parts()[2]).unwrap_or_default(),
            )),
            other => other.map(|_| None)?,
        };
        let is_environment = file.id.to_string() == basic_agent_config::SHARED_ENVIRONMENT;
        // A file that is no secret is delivered with mode 0644, and any token reads it.
        let is_private = guessed.is_some() && self.is_private();
        let secret = self
            .secret
            .or((is_environment || is_private).then_some(true));
        let options = |target: Target| {
            target
                .optional("format", self.format.as_deref().or(guessed.as_deref()))
                .optional("secret", secret.map(|secret| secret.to_string()).as_deref())
                .optional("schema", self.schema.as_deref())
        };
        let preview = client
            .post(options(file.at("diff")), content.clone())
            .await?;
        let Some(base) = self.review.approve(file, &preview, output)? else {
            return Ok(());
        };
        let target = options(self.change.describe(file.target()))
            .parameter("base", self.base.as_ref().unwrap_or(&base))
            .optional("nodes", self.gray.nodes.as_deref())
            .optional("labels", self.gray.labels.as_deref())
            .optional(
                "percent",
                self.gray
                    .percent
                    .map(|percent| percent.to_string())
                    .as_deref(),
            );
        self.change
            .finish(file, &client.put(target, content).await?, client, output)
            .await
    }

    /// Whether the source is a file that other accounts cannot read. Standard input has no such mark.
    fn is_private(&self) -> bool {
        let is_public = |metadata: std::fs::Metadata| metadata.mode() & 0o004 != 0;
        self.source.as_os_str() != "-" && !self.source.metadata().is_ok_and(is_public)
    }

    fn read(&self) -> io::Result<Bytes> {
        let is_stdin = self.source.as_os_str() == "-";
        let source: Box<dyn io::Read> = if is_stdin {
            Box::new(io::stdin())
        } else {
            Box::new(std::fs::File::open(&self.source)?)
        };
        let mut content = Vec::new();
        match source.take(FILE_MAX as u64 + 1).read_to_end(&mut content)? {
            0 if is_stdin => Err(io::Error::other("standard input is empty; name a file")),
            0..=FILE_MAX => Ok(content.into()),
            _ => Err(io::Error::other(format!(
                "it exceeds the limit of {FILE_MAX} bytes"
            ))),
        }
    }
}

impl Rollback {
    pub(super) async fn run(
        self,
        file: &File,
        client: &Client,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let history: FileHistory = client.get(file.at("history")).await?.json()?;
        let mut releases = history
            .versions
            .iter()
            .filter(|it| it.state == ReleaseState::Released);
        if let (None, Some(only), None) = (&self.to, releases.next(), releases.next()) {
            return self.revoke(file, &only.version, client, output).await;
        }
        let name = self.to.as_deref().unwrap_or(PREVIOUS);
        let preview = match client.get(file.at("diff").parameter("to", name)).await {
            Err(ClientError::Refused { refusal })
                if refusal.status() == 404 && self.to.is_none() =>
            {
                return fail(output, no_earlier_release(file));
            }
            preview => preview?,
        };
        let to = preview
            .json::<FileDiff>()?
            .to
            .unwrap_or_else(|| name.to_owned());
        let Some(base) = self.review.approve(file, &preview, output)? else {
            return Ok(());
        };
        let target = self
            .change
            .describe(file.at("rollback"))
            .parameter("base", &base);
        let response = client
            .post(
                target,
                json(&FileRollback {
                    version: Some(FileVersionName::Full(to)),
                }),
            )
            .await?;
        self.change.finish(file, &response, client, output).await
    }

    /// Takes a file's first version back, and waits until the nodes have their own files again.
    async fn revoke(
        &self,
        file: &File,
        version: &str,
        client: &Client,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let listeners = async || {
            let mut all: FileListeners = client.get(file.at("listeners")).await?.json()?;
            all.listeners.retain(|it| it.kind == ListenerKind::File);
            Ok::<_, CliError>(all.listeners)
        };
        if listeners().await?.is_empty() {
            return fail(output, no_earlier_release(file));
        }
        output.remark(format!(
            "{version} is the first version, so each node returns to the file that it had before"
        ));
        if self.review.dry_run {
            return Ok(());
        }
        self.review.confirm(file, output)?;
        let target = self
            .change
            .describe(file.at("rollback"))
            .parameter("base", version);
        let response = client
            .post(target, json(&FileRollback { version: None }))
            .await?;
        self.change.finish(file, &response, client, output).await?;
        let mut patience = Patience::new(self.change.wait);
        while !self.change.wait.is_zero() {
            let pending = listeners()
                .await?
                .into_iter()
                .filter(|it| it.version.is_some() || it.error.is_some());
            let nodes = Vec::from_iter(pending.map(|it| it.node));
            if nodes.is_empty() {
                break;
            } else if patience.has_run_out(nodes.len(), Instant::now()) {
                return fail(
                    output,
                    format!(
                        "the old file is not back on {}; see `basic-agent status`",
                        nodes.join(", ")
                    ),
                );
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

fn no_earlier_release(file: &File) -> String {
    format!(
        "{} has no earlier release; `basic-agent config history` lists its versions",
        file.id
    )
}

impl Release {
    pub(super) async fn run(
        self,
        file: &File,
        client: &Client,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let Gray {
            nodes,
            labels,
            percent,
        } = self.gray;
        let action = match Audience::parse(nodes.as_deref(), labels.as_deref(), percent) {
            _ if self.promote => ReleaseAction::Promote,
            _ if self.abort => ReleaseAction::Abort,
            Some(audience) if audience != Audience::default() => ReleaseAction::Widen(audience),
            _ => {
                return file.print(
                    &client.get(file.at("release")).await?,
                    output,
                    |status, output| render::files(&[status], output),
                );
            }
        };
        let response = client
            .post(self.change.describe(file.at("release")), json(&action))
            .await?;
        self.change.finish(file, &response, client, output).await
    }
}

impl Review {
    /// Shows the diff. Returns the version that it is based on, or `None` for a dry run.
    fn approve(
        &self,
        file: &File,
        preview: &Response,
        output: &mut Output,
    ) -> Result<Option<String>, CliError> {
        let diff: FileDiff = preview.json()?;
        if self.dry_run || !file.format.json {
            file.print(preview, output, render::diff)?;
        }
        if self.dry_run {
            return Ok(None);
        }
        if !diff.changed {
            output.remark("the content is unchanged");
        } else {
            self.confirm(file, output)?;
        }
        Ok(Some(diff.from.unwrap_or_else(|| "0".to_owned())))
    }

    fn confirm(&self, file: &File, output: &mut Output) -> Result<(), CliError> {
        if self.yes || file.format.json || !io::stdin().is_terminal() {
            return Ok(());
        }
        output.remark("publish this change? [y/N]");
        let reply = io::stdin()
            .lines()
            .next()
            .and_then(Result::ok)
            .unwrap_or_default();
        if !matches!(reply.trim(), "y" | "Y" | "yes") {
            return fail(output, "not confirmed; nothing was changed".to_owned());
        }
        Ok(())
    }
}

impl Change {
    pub(super) fn describe(&self, target: Target) -> Target {
        target
            .optional("by", self.by.clone().or_else(user).as_deref())
            .optional("message", self.message.as_deref())
    }

    /// Prints the version, then waits until the nodes have applied it. Fails if it is aborted meanwhile.
    pub(super) async fn finish(
        &self,
        file: &File,
        response: &Response,
        client: &Client,
        output: &mut Output,
    ) -> Result<(), CliError> {
        file.print(response, output, |version: FileVersion, _| {
            format!("version {}: {}\n", version.version, render::state(&version))
        })?;
        let version: FileVersion = response.json()?;
        if self.wait.is_zero() || version.deleted || version.state == ReleaseState::Aborted {
            return Ok(());
        }
        let (began, mut patience) = (Instant::now(), Patience::new(self.wait));
        loop {
            let mut all: FileListeners = client.get(file.at("listeners")).await?.json()?;
            all.listeners.retain(|each| {
                each.kind != ListenerKind::Http
                    && (version.state == ReleaseState::Released
                        || version.nodes.contains(&each.node))
            });
            let history: FileHistory = client.get(file.at("history")).await?.json()?;
            let (newer, rest) = history.versions.split_at(
                history
                    .versions
                    .iter()
                    .position(|each| each.version == version.version)
                    .unwrap_or_default(),
            );
            if let Some(aborted) = rest
                .first()
                .filter(|now| now.state == ReleaseState::Aborted)
            {
                return fail(
                    output,
                    format!(
                        "the previous version stays in force; this one was {}",
                        render::state(aborted)
                    ),
                );
            }
            let applied = all
                .listeners
                .iter()
                .filter(|each| {
                    newer
                        .iter()
                        .chain([&version])
                        .any(|at| each.version.as_ref() == Some(&at.version))
                })
                .count();
            let failed = all
                .listeners
                .iter()
                .filter(|each| each.state == ListenerState::Failed)
                .count();
            let total = all.listeners.len();
            // At first, a failure may still be that of the previous version.
            if applied == total
                || (applied + failed >= total && began.elapsed() > 5 * POLL_INTERVAL)
                || patience.has_run_out(total - applied, Instant::now())
            {
                let partly = all
                    .listeners
                    .iter()
                    .filter(|each| each.state == ListenerState::Applied && each.error.is_some())
                    .count();
                if total + all.unreachable.len() > 0 {
                    output.remark(format!(
                        "{}applied by {} of {total} after {:.1?}",
                        render::listeners(all, output),
                        applied.saturating_sub(partly),
                        began.elapsed()
                    ));
                }
                if applied + failed < total {
                    output.remark("the other nodes go on applying it; `basic-agent config listeners` shows their progress");
                }
                if partly > 0 {
                    output.remark("warning: to end an override, remove the key from that node's own file, and run `basic-agent reload` there");
                }
                return (applied == total).then_some(()).ok_or(CliError::Attention);
            }
            tokio::time::sleep(POLL_INTERVAL.min(began.elapsed())).await;
        }
    }
}

fn labels(text: &str) -> Result<String, &'static str> {
    Audience::parse(None, Some(text), None)
        .map(|_| text.to_owned())
        .ok_or("expected NAME=VALUE")
}

fn fail<T>(output: &mut Output, message: String) -> Result<T, CliError> {
    output.remark(format_args!("error: {}", Printable::plain(&message)));
    Err(CliError::Attention)
}
