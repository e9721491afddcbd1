//! Connects topology `primary` to membership, the peer port and the proxy.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use basic_agent_config::Config;
use basic_agent_control::rpc::Rpc;
use basic_balancer::{EndpointId, GateFuture, WriteGate, WritePermit};
use basic_membership::Cluster;
use basic_primary::{Launcher, Primary};
use basic_sql::{Membership, Stream};
use basic_writer::Voter;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::{database, isolation};

const METHOD: &str = "primary.1";

/// The settings of the server; `None` unless the topology is `primary`.
pub fn settings(config: &Config, node: &str) -> Option<basic_primary::Config> {
    let (primary, sql) = (
        config.database.primary()?,
        database::settings(config, node)?,
    );
    let mut settings =
        basic_primary::Config::new(node, sql.url, primary.data_dir.clone(), sql.directory)?;
    settings.command = primary.command.words().to_vec();
    (settings.socket, settings.log_max) = (primary.socket.clone(), primary.log_max);
    Some(settings)
}

/// Returns the handle, and the task to spawn once the other members have been discovered. `own` is
/// this node's peer address.
pub fn open(
    config: &Config,
    cluster: &Cluster,
    own: SocketAddr,
    rpc: &Rpc,
    voter: Voter,
    launcher: Launcher,
) -> Option<(Primary, impl Future<Output = ()> + Send + use<>)> {
    let caller = rpc.clone();
    let connect: basic_sql::Connect = Box::new(move |node, address| {
        let rpc = caller.clone();
        Box::pin(async move {
            let stream = rpc.open(&node, address, METHOD).await?;
            stream.allow_unread_data()?;
            Ok(Box::new(stream) as Box<dyn Stream>)
        })
    });
    let settings = settings(config, cluster.identity().id.as_str())?;
    let primary = Primary::new(settings, voter, connect, launcher);
    let seed = isolation::unmet_seed(config, cluster);
    primary.set_isolation(seed.as_ref().map(isolation::seed_is_silent));
    let (handle, cluster, mut incoming) = (primary.clone(), cluster.clone(), rpc.accept(METHOD));
    let task = async move {
        let serving = async {
            let mut connections = JoinSet::new();
            while let Some(opened) = incoming.recv().await {
                while connections.try_join_next().is_some() {}
                if opened.stream.allow_unread_data().is_ok() {
                    connections.spawn(
                        primary
                            .clone()
                            .serve(opened.peer.into_string(), Box::new(opened.stream)),
                    );
                }
            }
        };
        let releasing = async {
            if let Some(seed) = seed {
                isolation::await_seed(&seed, &cluster, own).await;
                primary.set_membership(membership(&cluster));
                primary.set_isolation(None);
            }
            std::future::pending().await
        };
        tokio::select! {
            // The members must be known before the node decides whether it is alone.
            biased;
            () = follow_members(&primary, &cluster) => {}
            () = releasing => {}
            () = serving => {}
            () = primary.run() => {}
        }
    };
    Some((handle, task))
}

/// Holds the proxy's writes while there is no writer. Any node's app can serve them.
pub fn gate(primary: Primary) -> Arc<dyn WriteGate> {
    Arc::new(Gate(primary))
}

async fn follow_members(primary: &Primary, cluster: &Cluster) {
    let mut members = cluster.watch();
    loop {
        primary.set_membership(membership(cluster));
        tokio::select! {
            Ok(()) = members.changed() => {}
            // The roster has no signal.
            () = sleep(Duration::from_secs(1)) => {}
        }
    }
}

/// The app's health does not matter: every node's app uses the writer's server.
fn membership(cluster: &Cluster) -> Membership {
    let members = cluster.members();
    let own = members.iter().find(|member| member.is_self);
    Membership {
        others: database::others(cluster),
        accepting: own.is_some_and(|own| !own.directive.drain && !own.directive.failed),
        ..Membership::default()
    }
}

#[derive(Debug)]
struct Gate(Primary);

struct Admitted;

impl WriteGate for Gate {
    fn admit(&self) -> GateFuture<'_, Result<Box<dyn WritePermit>, String>> {
        Box::pin(async {
            match self.0.admit().await {
                Ok(()) => Ok(Box::new(Admitted) as Box<dyn WritePermit>),
                Err(error) => Err(format!("{error}; {}", error.next)),
            }
        })
    }
}

impl WritePermit for Admitted {
    fn writer(&self) -> Option<&EndpointId> {
        None
    }

    /// The commit itself has waited for a standby.
    fn replicated<'a>(&'a self, _: &'a EndpointId) -> GateFuture<'a, bool> {
        Box::pin(std::future::ready(true))
    }
}
