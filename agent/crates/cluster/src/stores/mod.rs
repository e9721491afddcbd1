//! What the voter and every replicated store need of the agent: the members, and their connections.
//!
//! These connect one part each to the members, the peer port and the proxy:
//!
//! - [`voting`]: the writer record, with its file.
//! - [`database`]: database replication, with the proxy's write gate.
//! - [`primary`]: the same for topology `primary`. [`databases`] has one more instance of that for each further server.
//! - [`directories`]: the replicated directories, with their commands.
//! - [`redis`]: Redis, with its writer record.
//!
//! These support them:
//!
//! - `multiplex`: one connection to the writer's agent for all clients of the database or of Redis.
//! - [`hold`]: holds responses until their files and SQLite commits are replicated.
//! - [`isolation`]: keeps a starting node from serving a database that may be empty or stale.
//! - [`admission`]: keeps a new node from serving if its settings lack one of the stores.
//! - [`adoption`]: replaces a new node's own data with the cluster's.
//! - [`witnesses`]: remembers which absent members have no database.
//! - [`pause`], [`restores`]: the records of a paused failover, and of an unfinished restore.

pub mod admission;
pub mod adoption;
pub mod database;
pub mod databases;
pub mod directories;
pub mod hold;
pub mod isolation;
mod multiplex;
pub mod pause;
pub mod primary;
pub mod redis;
pub mod restores;
pub mod voting;
pub mod witnesses;

use basic_database_types::{Connect, Error, Stream};
use basic_membership::Cluster;
use basic_os::meter;
use basic_os::pace;
use basic_peer::{Incoming, PeerStream};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::conditions::Conditions;
use crate::records::{Records, System};
use crate::rpc::Rpc;

/// Calls `apply` at once, and whenever the members, the roster, or the records of removals and witnesses change. Never
/// returns.
pub(crate) async fn follow_members(cluster: &Cluster, records: &Records, mut apply: impl FnMut()) {
    let mut members = cluster.watch();
    let mut removals = records.changes(System::Members);
    let mut witnesses = records.changes(System::Database);
    loop {
        apply();
        tokio::select! {
            Ok(()) = members.changed() => {}
            () = removals.changed() => {}
            () = witnesses.changed() => {}
            () = pace::tick(pace::SAFETY_INTERVAL) => {}
        }
    }
}

/// Like [`follow_members`], and also whenever this node's conditions change.
pub(crate) async fn follow_conditions(
    conditions: &Conditions,
    records: &Records,
    apply: impl Fn(),
) {
    let mut changes = conditions.changes();
    let following = async {
        while changes.changed().await.is_ok() {
            apply();
        }
    };
    tokio::join!(
        follow_members(conditions.cluster(), records, &apply),
        following
    );
}

/// Opens connections whose reader may pause for long, as that of a relayed client does.
pub(crate) fn connect(rpc: Rpc, method: &'static str) -> Connect {
    Box::new(move |node, address| {
        let rpc = rpc.clone();
        Box::pin(async move {
            let stream = rpc.open(&node, address, method).await?;
            stream.allow_unread_data()?;
            Ok(Box::new(stream) as Box<dyn Stream>)
        })
    })
}

/// Opens the connections of a relay's clients as streams of `method`.
pub(crate) fn connect_clients(rpc: Rpc, method: &'static str) -> Connect {
    // A shared connection is always read. So its timeout stays, and replaces it soon after a partition.
    let shared: Connect = Box::new(move |node, address| {
        let rpc = rpc.clone();
        Box::pin(async move {
            let stream = rpc.open(&node, address, method).await?;
            stream.limit_unsent_data()?;
            Ok(Box::new(stream) as Box<dyn Stream>)
        })
    });
    multiplex::connect(shared)
}

/// Serves each connection in a task, which ends when this is dropped.
pub(crate) async fn serve<F: Future<Output = ()> + Send + 'static>(
    name: &'static str,
    incoming: mpsc::Receiver<Incoming>,
    serve: impl Fn(String, Box<PeerStream>) -> Option<F>,
) {
    serve_on(name, Handle::current, incoming, serve).await;
}

/// The same, on the runtime that `next_runtime` chooses for each.
pub(crate) async fn serve_on<F: Future<Output = ()> + Send + 'static>(
    name: &'static str,
    next_runtime: impl Fn() -> Handle,
    mut incoming: mpsc::Receiver<Incoming>,
    serve: impl Fn(String, Box<PeerStream>) -> Option<F>,
) {
    let mut connections = JoinSet::new();
    while let Some(mut opened) = incoming.recv().await {
        while connections.try_join_next().is_some() {}
        let runtime = next_runtime();
        let _entered = runtime.enter();
        // If this fails, each packet first wakes the thread that has accepted the connection.
        let _ = opened.stream.move_to_current_runtime();
        if let Some(serving) = serve(opened.peer.into_string(), Box::new(opened.stream)) {
            connections.spawn(meter::named(name, serving));
        }
    }
}

/// The text of the proxy's 503. Next steps that are for operators appear in `status` instead.
pub(crate) fn for_client(error: Error) -> String {
    match error.code {
        basic_database_types::Code::Unacknowledged => format!("{error}; {}", error.next),
        _ => error.message,
    }
}
