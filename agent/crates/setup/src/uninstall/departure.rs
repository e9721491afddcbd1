//! Removes an uninstalled standby from its cluster, so that the others do not wait for its return.
//!
//! A node cannot remove itself, and the other nodes' APIs are usually on loopback. So the command asks one of them on its
//! peer port, once its own agent has stopped and has passed on its last writes.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use basic_agent_cluster::operations::{Action, Actor, OperationError, Operations};
use basic_agent_cluster::rpc::{self, Rpc};
use basic_peer::Connector;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

const METHOD: &str = "members.depart.1";
const TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Serialize, Deserialize)]
struct Departure {
    node: String,
    by: Option<String>,
    #[serde(default)]
    lose_writes: bool,
}

/// Why a node was not removed: it may have the only copy of acknowledged writes.
#[derive(Debug, Serialize, Deserialize)]
pub struct Refusal {
    pub reason: String,
}

pub fn serve(rpc: &Rpc, operations: &Operations) {
    let operations = operations.clone();
    rpc.handle(
        METHOD,
        move |Departure {
                  node,
                  by,
                  lose_writes,
              }| {
            let operations = operations.clone();
            async move {
                let actor = Actor::new(by.as_deref(), None, Some("uninstall"))
                    .map_err(|it| it.to_string())?;
                let decided = if lose_writes {
                    operations.remove_losing_writes(&node, &actor, false).await
                } else {
                    operations
                        .decide(&node, Action::Remove, &actor, false)
                        .await
                };
                match decided {
                    Ok(_) => Ok(None),
                    Err(error @ OperationError::MayLoseWrites { .. }) => Ok(Some(Refusal {
                        reason: error.to_string(),
                    })),
                    Err(error) => Err(error.to_string()),
                }
            }
        },
    );
}

/// Asks the `peers` in turn, until one has removed the node or has refused to.
pub async fn announce(
    connector: &Connector,
    peers: &[SocketAddr],
    node: &str,
    by: Option<String>,
    lose_writes: bool,
) -> io::Result<Option<Refusal>> {
    let departure = Departure {
        node: node.to_owned(),
        by,
        lose_writes,
    };
    let mut outcome = Err(io::Error::other("no other node is known"));
    for peer in peers {
        let calling = timeout(TIMEOUT, rpc::call_at(connector, *peer, METHOD, &departure));
        outcome = calling.await.unwrap_or_else(|late| Err(late.into()));
        if outcome.is_ok() {
            break;
        }
    }
    outcome
}
