//! `sync`: shows replication lag. `verify` and `repair` are in `verify.rs`, `task` in `sync_task.rs`, and
//! `exported` in `exported.rs`.
//!
//! `sync status` exits with 0 regardless of lag, because replicas always lag slightly under writes. Use `status` or
//! `sync verify` as a health check.

use std::fmt::Write as _;
use std::time::SystemTime;

use basic_agent_types::replication::{OriginProgress, PeerProgress, ReplicaLine, SyncPeers};
use clap::{Args, Subcommand};

use basic_agent_cluster::os::resources::bytes;

use super::CliError;
use super::client::{Client, Target};
use super::exported::Exported;
use super::flags::{ClientArgs, FormatArgs};
use super::output::{Colour, Output, shown};
use super::sinks::SinkAction;
use super::sync_task::TaskAction;
use super::table::{Cell, Table};
use super::time::{age_of, span};
use super::verify::{Repair, Verify};

/// A write that has not arrived after this long is late. Writes are pushed immediately, and lost
/// ones are fetched within two seconds.
const LATE_MS: u64 = 3_000;
/// A peer reports its vector every second, so a silence this long indicates a problem.
pub(super) const SILENT_MS: u64 = 3_000;
/// Characters of a replica's identity that are shown: enough to tell those of one cluster apart.
const REPLICA_CHARS: usize = 8;

/// Flags of `sync`.
#[derive(Debug, Args)]
pub(super) struct Sync {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Show the replication lag to and from each peer.
    ///
    /// Also shows the lag per origin, queued data, active and fenced replicas, and bootstrap progress. Above 64
    /// peers, shows which ones this node links to.
    Status(Status),
    /// Submit and inspect sync tasks, which deliver data to nodes.
    #[command(subcommand)]
    Task(TaskAction),
    #[command(flatten)]
    Sinks(SinkAction),
    /// List, reapply or discard the writes quarantined after this node was offline for too long.
    Exported(Exported),
    /// Compare every document across all nodes and list the differences. Changes nothing.
    ///
    /// Exit code 0: all nodes took part and are identical; 1: there are differences or faults, or the comparison is
    /// incomplete.
    Verify(Verify),
    /// Show a plan to make all replicas identical; run it with --apply.
    ///
    /// Exit code 0: nothing is wrong, or everything was repaired; 1: repairs are pending or failed, or not all nodes
    /// took part.
    Repair(Repair),
}

#[derive(Debug, Args)]
struct Status {
    #[command(flatten)]
    client: ClientArgs,
    #[command(flatten)]
    format: FormatArgs,
}

impl Sync {
    /// How to find the agent.
    pub(super) fn client(&self) -> &ClientArgs {
        match &self.action {
            Action::Status(status) => &status.client,
            Action::Task(task) => task.client(),
            Action::Sinks(sinks) => sinks.client(),
            Action::Exported(exported) => &exported.client,
            Action::Verify(verify) => &verify.client,
            Action::Repair(repair) => &repair.client,
        }
    }

    pub(super) async fn execute(
        self,
        client: &Client,
        output: &mut Output,
    ) -> Result<(), CliError> {
        match self.action {
            Action::Status(status) => status.execute(client, output).await,
            Action::Task(task) => task.execute(client, output).await,
            Action::Sinks(sinks) => sinks.execute(client, output).await,
            Action::Exported(exported) => exported.execute(client, output).await,
            Action::Verify(verify) => verify.execute(client, output).await,
            Action::Repair(repair) => repair.execute(client, output).await,
        }
    }
}

impl Status {
    async fn execute(self, client: &Client, output: &mut Output) -> Result<(), CliError> {
        let response = client.get(Target::new("/v1/sync/peers")).await?;
        if self.format.json {
            return output.document(&response.body);
        }
        let sync: SyncPeers = response.json()?;
        let now = SystemTime::now();
        let mut text = String::new();
        if !sync.peers.is_empty() {
            text = table(&sync, now).render(output) + "\n";
        }
        let lacking = sync.origins.iter().filter(|origin| origin.lacking > 0);
        let lacking: Vec<&OriginProgress> = lacking.collect();
        if !lacking.is_empty() {
            text.push_str(&(origins(&lacking).render(output) + "\n"));
        }
        if !sync.replicas.is_empty() {
            text.push_str(&(replicas(&sync.replicas).render(output) + "\n"));
        }
        text.push_str(&totals(&sync));
        for peer in &sync.peers {
            text.push_str(&describe(peer, now));
            text.extend(trust(peer));
        }
        text.push_str(&describe_own(&sync));
        output.text(&text)
    }
}

fn table(sync: &SyncPeers, now: SystemTime) -> Table {
    let mut table = Table::new(&[
        "PEER",
        "LINK",
        "FOR",
        "HEARD",
        "NOT THERE",
        "OLDEST",
        "NOT HERE",
        "FOR",
        "QUEUED",
        "LOST",
    ]);
    for peer in &sync.peers {
        let (link, colour) = match peer.linked {
            true => ("up", Some(Colour::Good)),
            false if is_far(peer) => ("none", None),
            false => ("down", Some(Colour::Bad)),
        };
        let ago = peer.silent_ms.map(|ms| format!("{} ago", span(ms)));
        table.row(vec![
            Cell::new(&peer.id),
            Cell::new(link).painted(colour),
            Cell::optional(peer.since.as_ref().and_then(|since| age_of(since, now))),
            Cell::optional(ago),
            Cell::new(peer.unacknowledged.to_string()).painted(late(peer.unacknowledged_ms)),
            Cell::optional(peer.unacknowledged_ms.map(span)),
            Cell::new(peer.behind.to_string()).painted(late(peer.behind_ms)),
            Cell::optional(peer.behind_ms.map(span)),
            Cell::new(queued(peer)),
            Cell::new(peer.frames_lost.to_string()),
        ]);
    }
    table
}

/// Whose writes this node lacks.
fn origins(lacking: &[&OriginProgress]) -> Table {
    let mut table = Table::new(&["WRITES OF", "REPLICA", "NOT HERE", "FOR"]);
    for origin in lacking {
        table.row(vec![
            Cell::optional(origin.node.as_ref()),
            Cell::new(short(&origin.origin)),
            Cell::new(origin.lacking.to_string()).painted(late(origin.lacking_ms)),
            Cell::optional(origin.lacking_ms.map(span)),
        ]);
    }
    table
}

/// The current and former replicas. A node that was fenced has more than one.
fn replicas(lines: &[ReplicaLine]) -> Table {
    let mut table = Table::new(&["NODE", "REPLICA", "COUNTS", "ABSENT"]);
    for line in lines {
        let (counts, colour) = match line.fenced {
            false => ("yes", Colour::Good),
            true => ("fenced", Colour::Doubtful),
        };
        let absent = (line.absent_ms > 0).then(|| span(line.absent_ms));
        table.row(vec![
            Cell::new(&line.node),
            Cell::new(short(&line.replica) + if line.own { " (this one)" } else { "" }),
            Cell::new(counts).painted(Some(colour)),
            Cell::optional(absent),
        ]);
    }
    table
}

/// Why a peer's writes are not accepted, and what to do; `None` if they are.
fn trust(peer: &PeerProgress) -> Option<String> {
    let id = shown(&peer.id);
    let reason = match peer.trust.as_str() {
        "fenced" => {
            "its replica is incomplete because it was offline for too long or is installing a snapshot; it recovers automatically"
        }
        "stale" => {
            "it or this node was restored from an old disk copy and lacks tombstones that others have garbage-collected; wait a minute, then see `basic-agent status`"
        }
        "foreign" => {
            "its data belongs to another cluster with a separate history; `basic-agent status` shows what to do"
        }
        _ => return None,
    };
    Some(format!("not replicating from {id}: {reason}\n"))
}

/// Remarks about this node itself.
fn describe_own(sync: &SyncPeers) -> String {
    let mut text = String::new();
    if let Some(filling) = &sync.filling {
        let name = filling.collection.as_ref().zip(filling.key.as_ref());
        let upto = match name {
            Some((collection, key)) => {
                format!("up to {} so far", shown(&format!("{collection}/{key}")))
            }
            None => "nothing received yet".to_owned(),
        };
        let _ = writeln!(
            text,
            "this node is installing a snapshot, in key order: {upto}"
        );
    }
    if sync.exported > 0 {
        let _ = writeln!(
            text,
            "{} writes are quarantined here and need a decision: `basic-agent sync exported` lists them",
            sync.exported
        );
    }
    text
}

fn queued(peer: &PeerProgress) -> String {
    let queue = &peer.queue;
    match (queue.messages, queue.ring_bytes) {
        (0, 0) => "-".to_owned(),
        (0, waiting) => bytes(waiting),
        (messages, 0) => format!("{messages} messages"),
        (messages, waiting) => format!("{}, {messages} messages", bytes(waiting)),
    }
}

fn totals(sync: &SyncPeers) -> String {
    let node = shown(&sync.own_id);
    let peers = &sync.peers;
    let linked = peers.iter().filter(|peer| peer.linked).count();
    // Several peers may lack, or have, the same write.
    let most = |of: fn(&PeerProgress) -> u64| peers.iter().map(of).max().unwrap_or(0);
    let there = most(|peer| peer.unacknowledged);
    let here = most(|peer| peer.behind);
    let unknown = peers.iter().filter(|peer| is_lag_unknown(peer)).count();
    let distance = match (there, here) {
        _ if peers.is_empty() => "there are no peers to replicate with".to_owned(),
        (0, 0) if unknown > 0 => format!("{unknown} not replicating, so the lag is unknown"),
        (0, 0) if sync.filling.is_some() => "this node is not up to date".to_owned(),
        (0, 0) => "all replicas are up to date".to_owned(),
        (there, here) => format!(
            "{there} of its writes are not on every peer yet, {here} of theirs not here yet"
        ),
    };
    let far = match peers.iter().filter(|peer| is_far(peer)).count() {
        0 => String::new(),
        far => format!(", {far} reached through others"),
    };
    let count = crate::output::counted(peers.len(), "peer");
    format!("{node}: {count}, {linked} linked{far}; {distance}\n")
}

/// Describes a peer's problems. Empty if it is healthy or catching up.
fn describe(peer: &PeerProgress, now: SystemTime) -> String {
    let id = shown(&peer.id);
    let mut text = String::new();
    if is_far(peer) {
        // This node has no direct link to the peer, which is expected.
    } else if !peer.linked {
        let since = peer.since.as_ref().and_then(|since| age_of(since, now));
        let since = since.map(|age| format!(" for {}", shown(&age)));
        let error = peer.last_error.as_ref();
        let error = error.map(|error| format!(" ({})", shown(error)));
        let _ = writeln!(
            text,
            "{id} cannot be reached{}{}; it will catch up once it is reachable",
            since.unwrap_or_default(),
            error.unwrap_or_default()
        );
    } else if let Some(silent) = peer.silent_ms.filter(|ms| *ms >= SILENT_MS) {
        let _ = writeln!(
            text,
            "{id} is connected but last reported {} ago: its agent is stopped, overloaded, or cannot send",
            span(silent)
        );
    } else if let Some(error) = &peer.last_error {
        let _ = writeln!(text, "a message from {id} was rejected: {}", shown(error));
    }
    if let Some(age) = peer.unacknowledged_ms.filter(|ms| is_late(*ms)) {
        let count = peer.unacknowledged;
        let _ = writeln!(
            text,
            "{id} lacks {count} writes of this node, the oldest of them made {} ago",
            span(age)
        );
    }
    if let Some(age) = peer.behind_ms.filter(|ms| is_late(*ms)) {
        let count = peer.behind;
        let _ = writeln!(
            text,
            "this node lacks {count} writes that {id} has, and has been behind for {}",
            span(age)
        );
    }
    text
}

/// A lag of zero means nothing for a peer that does not report, or whose writes are not accepted.
fn is_lag_unknown(peer: &PeerProgress) -> bool {
    let silent = peer.silent_ms.is_none_or(|ms| ms >= SILENT_MS);
    !is_far(peer) && (!peer.linked || silent || trust(peer).is_some())
}

fn is_far(peer: &PeerProgress) -> bool {
    !peer.linked && !peer.near
}

fn is_late(ms: u64) -> bool {
    ms >= LATE_MS
}

fn late(ms: Option<u64>) -> Option<Colour> {
    ms.is_some_and(is_late).then_some(Colour::Doubtful)
}

/// Abbreviates a replica id, or an origin, which begins with one.
fn short(id: &str) -> String {
    id.chars().take(REPLICA_CHARS).collect()
}
