//! `logs`: searches or follows the agents' and the apps' logs.

use std::time::Duration;

use basic_agent_config::Printable;
use basic_agent_types::logs::{LogLevel, LogPage};
use basic_agent_types::series::UnreachableNode;
use clap::Args;

use super::CliError;
use super::client::{Client, Target};
use super::flags::{ClientArgs, FormatArgs};
use super::output::{Colour, Output};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Lines per request while following.
const FOLLOW_LIMIT: &str = "5000";

/// Flags of `logs`.
#[derive(Debug, Args)]
pub(super) struct Logs {
    /// Search every node, and merge the lines by time.
    #[arg(long, conflicts_with = "node")]
    all: bool,
    /// Search this node instead of the local one.
    #[arg(long)]
    node: Option<String>,
    /// Only lines within this duration, such as 10m, or since a timestamp such as 2026-01-31T12:00:00Z.
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Only lines before this time.
    #[arg(long, value_name = "TIME", conflicts_with = "follow")]
    until: Option<String>,
    /// Only lines that match this regular expression; begin it with (?i) to ignore case.
    #[arg(long, value_name = "REGEX", allow_hyphen_values = true)]
    grep: Option<String>,
    /// Only lines of this level or above.
    #[arg(long, value_parser = ["debug", "info", "warn", "error"])]
    level: Option<String>,
    /// Only lines of this source: agent, app, stdout, stderr, database, deploy, service:NAME, job:NAME or a file name.
    #[arg(long)]
    source: Option<String>,
    /// How many of the newest lines to show.
    #[arg(long, value_name = "N", default_value_t = 200)]
    limit: u32,
    /// Keep printing new lines.
    #[arg(long, short)]
    follow: bool,
    #[command(flatten)]
    pub(super) client: ClientArgs,
    #[command(flatten)]
    format: FormatArgs,
}

impl Logs {
    pub(super) async fn execute(
        self,
        client: &Client,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let target = self
            .target(&self.limit.to_string())
            .optional("since", self.since.as_deref())
            .optional("until", self.until.as_deref());
        let response = client.get(target).await?;
        if self.format.json && !self.follow {
            return output.document(&response.body);
        }
        let page: LogPage = response.json()?;
        self.print(&page, output)?;
        report_unreachable(&page.unreachable, output);
        match page.lines.first() {
            _ if self.follow => self.follow(page, client, output).await?,
            None => output.remark("no matching lines"),
            Some(first) if page.more => output.remark(format_args!(
                "more lines match; raise --limit or add --until {}",
                Printable::plain(&first.time)
            )),
            Some(_) => {}
        }
        Ok(())
    }

    async fn follow(
        &self,
        mut last: LogPage,
        client: &Client,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let mut connected = true;
        loop {
            if !last.more || !connected {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            let page: LogPage = match client
                .get(self.target(FOLLOW_LIMIT).parameter("after", &last.cursor))
                .await
            {
                Err(error) if error.is_unreachable() => {
                    if std::mem::take(&mut connected) {
                        output.remark("the agent is unreachable; retrying");
                    }
                    continue;
                }
                response => response?.json()?,
            };
            self.print(&page, output)?;
            if page.unreachable != last.unreachable {
                report_unreachable(&page.unreachable, output);
            }
            (last, connected) = (page, true);
        }
    }

    fn target(&self, limit: &str) -> Target {
        Target::new("/v1/logs")
            .parameter("limit", limit)
            .optional("all", self.all.then_some("true"))
            .optional("node", self.node.as_deref())
            .optional("grep", self.grep.as_deref())
            .optional("level", self.level.as_deref())
            .optional("source", self.source.as_deref())
    }

    fn print(&self, page: &LogPage, output: &mut Output) -> Result<(), CliError> {
        for line in &page.lines {
            let colour = match line.level {
                LogLevel::Error => Some(Colour::Bad),
                LogLevel::Warn => Some(Colour::Doubtful),
                LogLevel::Info | LogLevel::Debug => None,
            };
            let text = if self.format.json {
                serde_json::json!(line).to_string()
            } else {
                let text = format!("{} {} {}: {}", line.time, line.node, line.source, line.text);
                output.paint(colour, &Printable::plain(&text).to_string())
            };
            output.line(&text)?;
        }
        Ok(())
    }
}

/// Names the nodes that are missing from a cluster-wide result.
pub(super) fn report_unreachable(nodes: &[UnreachableNode], output: &mut Output) {
    for UnreachableNode { node, error } in nodes {
        output.remark(Printable::plain(&format!(
            "warning: no result from {node}: {error}"
        )));
    }
}
