//! `handover`: moves the writer by a vote, or tests the standbys that way.

use std::time::Duration;

use basic_agent_config::{Environment, Printable};
use basic_agent_types::database::DatabaseStatus;
use basic_agent_types::jobs::{HandedOver, WriterStatus};
use basic_agent_types::public::ProofList;
use basic_database_types::State;
use clap::Args;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use crate::CliError;
use crate::client::{Client, Target};
use crate::flags::ChangeArgs;
use crate::output::Output;

/// The agent's own limits add up to two minutes: for the backup, the successor's backlog and the handover.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(150);

/// The agent limits each step of a test, and their number grows with the cluster.
const TEST_TIMEOUT: Duration = Duration::from_secs(3600);

/// How long the command waits for the standbys to follow a new writer, which normally takes a second or two.
const STANDBY_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Flags of `handover`.
#[derive(Debug, Args)]
pub(super) struct Handover {
    /// The next writer [default: an in-sync standby]
    node: Option<String>,
    /// Make each standby, or only NODE, the writer in turn, check the site there, and give the role back. Visitors'
    /// requests wait during each check.
    #[arg(long)]
    test: bool,
    /// Move the writer although it has logical replication slots. The next writer lacks them, so their readers miss changes.
    #[arg(long)]
    lose_slots: bool,
    #[command(flatten)]
    change: ChangeArgs,
}

impl Handover {
    pub(super) async fn execute(
        self,
        environment: &Environment,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let client =
            Client::new(self.change.client.api(environment)?).with_timeout(RESPONSE_TIMEOUT);
        let request = with_slot_loss(json!({ "node": self.node }), self.lose_slots);
        let body = self.change.body(request);
        if self.test {
            return test(client, body, self.change.format.json, output).await;
        }
        let before = roles(&client).await;
        let response = client
            .post(Target::new("/v1/writer/handover"), body)
            .await?;
        let done: HandedOver = response.json()?;
        await_standbys(&client, &done.writer, before, output).await;
        if let Some(error) = &done.backup_error {
            output.remark(format_args!(
                "warning: the previous writer has not completed the continuous backup: {}. The new writer continues it; see `basic-agent status`",
                Printable::plain(error)
            ));
        }
        if !done.host_differences.is_empty() {
            output.remark(format_args!(
                "warning: the app may not work as before, because the host of {} {}",
                Printable::plain(&done.writer),
                Printable::plain(&done.host_differences.join(", "))
            ));
        }
        if self.change.format.json {
            return output.document(&response.body);
        }
        let when = if done.previous.as_ref() == Some(&done.writer) {
            "already"
        } else {
            "now"
        };
        output.text(&format!(
            "{} is {when} the writer\n",
            Printable::plain(&done.writer)
        ))
    }
}

/// Adds the consent to a request that moves the writer.
///
/// Upgrade from 0.2.0: an agent of that release refuses the field, so it is sent only if it is set.
pub(super) fn with_slot_loss(mut request: Value, may_lose_slots: bool) -> Value {
    if may_lose_slots {
        request["lose_slots"] = true.into();
    }
    request
}

/// Fails unless every tested node is proven, and the role is back.
pub(super) async fn test(
    client: Client,
    body: bytes::Bytes,
    is_json: bool,
    output: &mut Output,
) -> Result<(), CliError> {
    if !is_json {
        output.remark("testing; each standby becomes the writer for a moment. The test goes on if this command is interrupted");
    }
    let client = client.with_timeout(TEST_TIMEOUT);
    let before = roles(&client).await;
    let response = client.post(Target::new("/v1/writer/proofs"), body).await?;
    let list: ProofList = response.json()?;
    if let Some(writer) = &list.writer {
        await_standbys(&client, writer, before, output).await;
    }
    if is_json {
        output.document(&response.body)?;
    } else {
        output.text(&describe(&list))?;
        for store in crate::public::stores(&client, output).await {
            let loss = crate::public::loss_of(&store.name, &store.node);
            output.remark(format_args!(
                "warning: the test does not cover the loss of a store: {}",
                Printable::plain(&loss)
            ));
        }
    }
    let is_proven = list.items.iter().all(|it| it.causes.is_empty());
    if is_proven && list.return_error.is_none() {
        Ok(())
    } else {
        Err(CliError::Attention)
    }
}

struct Roles {
    writer: Option<String>,
    /// The number of in-sync standbys of the database.
    standbys: usize,
}

/// `None` if the agent does not report them.
async fn roles(client: &Client) -> Option<Roles> {
    let request = client.get(Target::new("/v1/writer"));
    let response = timeout(STANDBY_TIMEOUT, request).await.ok()?.ok()?;
    let WriterStatus { status, .. } = response.json().ok()?;
    Some(Roles {
        standbys: in_sync(&status),
        writer: status.report.writer,
    })
}

/// The writer's record may list a former writer as a standby while its server has yet to follow the new one.
fn in_sync(status: &DatabaseStatus) -> usize {
    let nodes = status.report.nodes.iter();
    nodes
        .filter(|it| it.state == State::Ready && status.failover.standbys.contains(&it.node))
        .count()
}

/// A new writer has no in-sync standby at first. Until it has, `status` warns, and another handover is refused.
async fn await_standbys(client: &Client, writer: &str, before: Option<Roles>, output: &mut Output) {
    let Some(before) = before else {
        output.remark(
            "warning: cannot tell whether the standbys are in sync again; see `basic-agent status`",
        );
        return;
    };
    if before.standbys == 0 {
        return;
    }
    let is_restored =
        |now: Roles| now.writer.as_deref() == Some(writer) && now.standbys >= before.standbys;
    let restored = async {
        while !roles(client).await.is_some_and(is_restored) {
            sleep(POLL_INTERVAL).await;
        }
    };
    if timeout(STANDBY_TIMEOUT, restored).await.is_err() {
        output.remark("warning: not all standbys are in sync again yet; see `basic-agent status`");
    }
}

fn describe(list: &ProofList) -> String {
    let mut lines = Vec::new();
    for proof in &list.items {
        let node = &proof.node;
        if proof.causes.is_empty() {
            let pages = basic_agent_config::counted(proof.pages as usize, "page");
            lines.push(format!(
                "{node} is proven: it has run the app, and has served {pages} as the writer does"
            ));
        } else {
            lines.push(format!("{node} has failed:"));
            lines.extend(proof.causes.iter().map(|cause| format!("  - {cause}")));
        }
    }
    lines.extend(
        list.return_error
            .iter()
            .map(|cause| format!("the role was not given back: {cause}")),
    );
    lines.extend(
        list.writer
            .iter()
            .map(|writer| format!("{writer} is the writer")),
    );
    String::from_iter(
        lines
            .iter()
            .map(|line| Printable::plain(line).to_string() + "\n"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listed_standby_is_in_sync_only_while_its_database_is_ready() {
        let count = |third: &str| {
            let status = json!({
                "writer": "n1",
                "nodes": [
                    {"node": "n1", "state": "ready"},
                    {"node": "n2", "state": "ready"},
                    {"node": "n3", "state": third},
                ],
                "failover": {"standbys": ["n2", "n3"]},
            });
            in_sync(&serde_json::from_value(status).unwrap())
        };
        assert_eq!(count("ready"), 2);
        for state in ["starting", "waiting", "copying", "unreachable"] {
            assert_eq!(count(state), 1, "{state}");
        }
    }
}
