//! Restarts a database server on one node, so that it reads its settings again.

use std::time::Duration;

use basic_database::Primary;
use basic_database_types::{Code, Error};

use super::{Databases, Parts};
use crate::rpc::Rpc;

const METHOD: &str = "database.restart.1";
/// A server may take a minute to stop, and longer to recover.
const RESTART_MAX: Duration = Duration::from_secs(300);

/// How this node reaches the others' servers.
#[derive(Clone)]
pub(super) struct Restarts {
    rpc: Rpc,
    cluster: basic_membership::Cluster,
    first: Option<Primary>,
}

impl std::fmt::Debug for Restarts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Restarts")
    }
}

impl Databases {
    /// Begins to restart this node's servers at other nodes' requests.
    pub(super) fn serve_restarts(&mut self, parts: &Parts) {
        self.restarts = Some(Restarts {
            rpc: parts.rpc.clone(),
            cluster: parts.conditions.cluster().clone(),
            first: parts.first.clone().filter(Primary::has_server),
        });
        let this = self.clone();
        parts.rpc.handle(METHOD, move |name: Option<String>| {
            let server = this.server(name.as_deref());
            async move {
                let restarted = async { server?.restart_server().await };
                restarted.await.map_err(|error| error.message)
            }
        });
    }

    /// The named further server, or that of `[database]`.
    ///
    /// # Errors
    /// If this node runs no such server.
    pub fn server(&self, name: Option<&str>) -> Result<Primary, Error> {
        let found = match name {
            Some(name) => self.servers.get(name).map(|server| server.primary.clone()),
            None => self.restarts.as_ref().and_then(|own| own.first.clone()),
        };
        found.ok_or_else(|| Error::new(Code::NotFound, "the agent runs no such database server"))
    }

    /// Restarts that server on each running node but this one, one at a time, and returns those nodes.
    ///
    /// # Errors
    /// If one does not return. The others then keep their running servers.
    pub async fn restart_on_others(&self, name: Option<&str>) -> Result<Vec<String>, Error> {
        let report = basic_database_types::Primary::report(&self.server(name)?);
        let mut restarted = Vec::new();
        let Some(Restarts { rpc, cluster, .. }) = &self.restarts else {
            return Ok(restarted);
        };
        for member in cluster.members().iter() {
            let node = member.id.as_str();
            let has_server = report.nodes.iter().any(|other| other.node == node);
            if member.is_self || !member.is_present() || !has_server {
                continue;
            }
            let called = rpc.call::<()>(member, METHOD, &name, RESTART_MAX).await;
            called.map_err(|error| {
                let message = format!("the database server on {node} did not restart: {error}");
                Error::new(Code::Server, message).next(
                    "the writer's server still runs with its old settings; correct them there, and repeat the command",
                )
            })?;
            restarted.push(node.to_owned());
        }
        Ok(restarted)
    }
}
