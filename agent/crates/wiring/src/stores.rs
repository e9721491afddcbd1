//! What the voter and every replicated store need of the agent: the members, and their connections.

use basic_agent_control::conditions::Conditions;
use basic_agent_control::records::{Records, System};
use basic_agent_control::rpc::Rpc;
use basic_agent_peer::{Incoming, PeerStream};
use basic_membership::Cluster;
use basic_os::meter;
use basic_os::pace;
use basic_sql::{Connect, Stream};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::multiplex;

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
