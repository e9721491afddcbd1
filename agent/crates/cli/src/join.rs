//! `join`: sets up a node from a join token and checks that the cluster is reachable.
//!
//! A node that is already set up, such as a removed one, keeps its configuration. The token's secret replaces the
//! one in the data directory, and the node counts as newly joined.

use std::io::{self, Read as _};
use std::net::{SocketAddr, ToSocketAddrs as _, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use basic_membership::{Identity, NodeId};
use clap::Args;
use futures_util::future::select_ok;
use serde_json::json;
use tokio::time::timeout;

use super::CliError;
use super::block_on;
use super::detect::Origin;
use super::init::{Prepared, SetupArgs};
use super::output::Output;
use super::service::Service;
use super::setup::{self, NewNode, SetupError};
use basic_agent_config::{
    Config, Environment, FlagValue, HostPort, Loaded, PeerSecret, SecretError, write_secret,
};
use basic_agent_control::keys::JoinToken;
use basic_agent_peer::{ConnectError, Connector, Credentials, PeerKeys, Protocol};
use basic_agent_wiring::choices::{self, Choices};
use basic_agent_wiring::namesake;

/// Maximum number of bytes read from standard input.
const INPUT_MAX: u64 = 64 << 10;
/// The timeout for each address in the token.
const ATTEMPT_MAX: Duration = Duration::from_secs(3);

/// Flags of `join`.
#[derive(Debug, Args)]
pub(super) struct Join {
    /// The token, or `-` to read it from standard input [env: BASIC_AGENT_JOIN_TOKEN]
    #[arg(value_name = "TOKEN")]
    token: Option<String>,
    #[command(flatten)]
    setup: SetupArgs,
}

/// What was found at one address of the token.
struct Attempt {
    address: HostPort,
    outcome: Outcome,
}

/// The node that joins.
struct Own<'a> {
    id: &'a str,
    advertised: SocketAddr,
}

enum Outcome {
    /// A node of the cluster, with the same secret.
    Reached { node: String },
    /// The node is reachable, but an operator must fix something.
    Refused { reason: String },
    /// The node is unreachable, perhaps temporarily.
    Away { reason: String },
}

impl Join {
    pub(super) fn execute(
        self,
        environment: &Environment,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let token = self.token(environment, output)?;
        let file = self.setup.file()?;
        let flags = self.setup.flags();
        let undo = self.setup.begin(&file)?;
        let is_kept = file.exists() && !self.setup.force;
        let Prepared {
            node,
            service,
            chores,
        } = if is_kept && self.setup.detect {
            return Err(SetupError::FileExists { path: file }.into());
        } else if is_kept {
            self.setup.check(kept(file, &flags, &token)?, output)?
        } else if self.setup.detect {
            let flags = with_seeds(with_own_address(flags, &token), &token);
            let origin = Origin::Cluster(choices_of(&flags, &token)?.into());
            self.setup.prepare(file, flags, (undo, origin), output)?
        } else {
            self.setup
                .prepare(file, with_seeds(flags, &token), (None, Origin::App), output)?
        };
        let config = &node.loaded.config;
        let configured = config.node.id.as_ref().map(|id| id.as_str().parse());
        let configured: Option<NodeId> = configured.transpose().map_err(SetupError::Name)?;
        if let Some(id) = configured.as_ref().filter(|_| !self.setup.force) {
            refuse_taken(id, config, &token)?;
        }
        // Check this before marking the node as rejoined, or a failed join would still undo its
        // removal.
        let place = place_of_secret(&node.loaded, token.secret())?;
        let identity = Identity::rejoin(&config.node.data_dir, configured, SystemTime::now())
            .map_err(SetupError::Identity)?;
        if let Some(path) = place {
            write_secret(path, token.secret())?;
        }
        // Write the file last, so that a failure leaves nothing that blocks another attempt.
        if !is_kept {
            node.write()?;
        }

        let connector = connector(&identity.id, config, &token)?;
        let mut attempts = Vec::new();
        block_on(async {
            let own = Own {
                id: identity.id.as_str(),
                advertised: config.peer.advertised(config.peer.listen),
            };
            for address in token.addresses() {
                let attempt = Attempt::of(&connector, address, &own).await;
                let is_enough = !matches!(attempt.outcome, Outcome::Away { .. });
                attempts.push(attempt);
                if is_enough {
                    break;
                }
            }
            Ok(())
        })?;
        self.report(&node, identity.id.as_str(), &attempts, output)?;
        if let Some(chores) = chores {
            chores.finish(&node, service, output)?;
        } else if let Some(service) = service {
            service.install(output)?;
            Service::start(attempts.iter().any(Attempt::has_reached), None, output)?;
        }
        Ok(())
    }

    fn token(
        &self,
        environment: &Environment,
        output: &mut Output,
    ) -> Result<JoinToken, SetupError> {
        match self.token.as_deref() {
            Some("-") => {
                let mut text = String::new();
                let mut input = io::stdin().take(INPUT_MAX);
                input.read_to_string(&mut text).map_err(SetupError::Input)?;
                Ok(text.parse()?)
            }
            Some(text) => {
                let token = text.parse()?;
                output.remark("the token is a secret, and your shell may keep this command in its history; `basic-agent join -` reads it from standard input");
                Ok(token)
            }
            None => {
                let text = environment.join_token().ok_or(SetupError::NoToken)?;
                // Lossy conversion is safe: the replacement character is not valid in a token
                // either.
                Ok(text.to_string_lossy().parse()?)
            }
        }
    }

    fn report(
        &self,
        node: &NewNode,
        id: &str,
        attempts: &[Attempt],
        output: &mut Output,
    ) -> Result<(), CliError> {
        let run = self.setup.run_command(node);
        if self.setup.json {
            let attempts: Vec<_> = attempts.iter().map(Attempt::to_json).collect();
            let response = json!({
                "config": node.file,
                "node": id,
                "cluster": node.loaded.config.node.cluster.as_str(),
                "attempts": attempts,
                "next": [run],
            });
            output.document(response.to_string().as_bytes())?;
        } else {
            output.text(&format!(
                "node {id} of cluster {} is set up: {}\n",
                node.loaded.config.node.cluster,
                node.file.display()
            ))?;
            for Attempt { address, outcome } in attempts {
                output.text(&match outcome {
                    Outcome::Reached { node } => {
                        format!("{address}: reached {node}, which has the same secret\n")
                    }
                    Outcome::Refused { reason } | Outcome::Away { reason } => {
                        format!("{address}: {reason}\n")
                    }
                })?;
            }
        }
        let refused = attempts.iter().find_map(|attempt| match &attempt.outcome {
            Outcome::Refused { reason } => Some(reason.clone()),
            _ => None,
        });
        if let Some(reason) = refused {
            return Err(SetupError::Refused { reason }.into());
        }
        let is_alone = !attempts.iter().any(Attempt::has_reached);
        if is_alone {
            output.remark("warning: no peer responds. Check that one runs, and that the firewall lets TCP and UDP through to its peer port. A node with a database serves nothing until it has reached the cluster");
        }
        if self.setup.json {
            return Ok(());
        }
        if is_alone {
            output.text("no peer was reachable; the node keeps retrying once it is started\n")?;
        }
        if self.setup.service {
            return Ok(());
        }
        output.text(&format!("start it:\n  {run}\n"))
    }
}

impl Attempt {
    async fn of(connector: &Connector, address: &HostPort, own: &Own<'_>) -> Self {
        let outcome = match resolve(address).await {
            None => Outcome::Away {
                reason: "the name cannot be resolved; check it, and the name service of this host"
                    .to_owned(),
            },
            Some(found) => {
                let outcome = Outcome::of(connector.connect(found, Protocol::Gossip).await);
                outcome.unless_advertised(found, own)
            }
        };
        Self {
            address: address.clone(),
            outcome,
        }
    }

    fn has_reached(&self) -> bool {
        matches!(self.outcome, Outcome::Reached { .. })
    }

    fn to_json(&self) -> serde_json::Value {
        let address = self.address.to_string();
        match &self.outcome {
            Outcome::Reached { node } => {
                json!({ "address": address, "result": "reached", "node": node })
            }
            Outcome::Refused { reason } => {
                json!({ "address": address, "result": "refused", "reason": reason })
            }
            Outcome::Away { reason } => {
                json!({ "address": address, "result": "away", "reason": reason })
            }
        }
    }
}

impl Outcome {
    fn of<S>(connected: Result<(S, basic_agent_peer::PeerName), ConnectError>) -> Self {
        match connected {
            Ok((_, name)) => Self::Reached {
                node: name.into_string(),
            },
            Err(
                error @ (ConnectError::OtherSecret { .. }
                | ConnectError::OtherCluster { .. }
                | ConnectError::Expired { .. }),
            ) => Self::Refused {
                reason: error.to_string(),
            },
            Err(error) => Self::Away {
                reason: error.to_string(),
            },
        }
    }
}

impl Outcome {
    /// Turns a success into a refusal if another node responds at this node's advertised address.
    fn unless_advertised(self, reached: SocketAddr, own: &Own<'_>) -> Self {
        match self {
            Self::Reached { node } if reached == own.advertised && node != own.id => {
                Self::Refused {
                    reason: format!(
                        "that is the address of {node}, and this node advertises it too; join again with --force, and an \
                         address of this node for --advertise"
                    ),
                }
            }
            outcome => outcome,
        }
    }
}

/// Rejects an id that another live node has, before anything is written. A returning node is
/// exempt, because its id is in its data directory. If no node responds, the conflict is detected
/// when the nodes meet.
fn refuse_taken(id: &NodeId, config: &Config, token: &JoinToken) -> Result<(), CliError> {
    let kept = Identity::persisted(&config.node.data_dir).map_err(SetupError::Identity)?;
    if kept.is_some() {
        return Ok(());
    }
    let connector = connector(id, config, token)?;
    block_on(async {
        // Ask all addresses concurrently; one response is enough. A token always has at least one
        // address.
        let addresses = token.addresses().iter();
        let asked = addresses.map(|address| Box::pin(living_at(&connector, address)));
        match select_ok(asked).await {
            Ok((Some(at), _)) => Err(SetupError::IdTaken { id: id.clone(), at }.into()),
            Ok((None, _)) | Err(_) => Ok(()),
        }
    })
}

/// Advertises the address from which this host reaches the cluster, unless the flags give one.
fn with_own_address(mut flags: Vec<FlagValue>, token: &JoinToken) -> Vec<FlagValue> {
    let is_given = flags.iter().any(|it| {
        matches!(&*it.flag, "--advertise" | "--peer-listen") || it.value.starts_with("peer.")
    });
    // Connecting a UDP socket sends nothing, but chooses the route.
    let own = token.addresses().iter().find_map(|seed| {
        let seed = (seed.host(), seed.port()).to_socket_addrs().ok()?.next()?;
        let socket = UdpSocket::bind(SocketAddr::new(setup::listen_for(seed).ip(), 0)).ok()?;
        let own = socket
            .connect(seed)
            .and_then(|()| socket.local_addr())
            .ok()?;
        (own.ip() != seed.ip() && !own.ip().is_loopback())
            .then(|| SocketAddr::new(own.ip(), seed.port()))
    });
    flags.extend(
        own.filter(|_| !is_given)
            .map(|own| setup::flag("--advertise", own)),
    );
    flags
}

/// The settings of the first node of the token that gives them.
fn choices_of(flags: &[FlagValue], token: &JoinToken) -> Result<Choices, CliError> {
    // The other flags may be valid only together with the cluster's settings.
    let is_for_peers = |it: &&FlagValue| {
        matches!(
            &*it.flag,
            "--id" | "--advertise" | "--peer-listen" | "--cluster" | "--seed"
        ) || it.value.starts_with("peer.")
    };
    let flags = flags.iter().filter(is_for_peers).cloned().collect();
    let config = NewNode::plan(PathBuf::new(), flags)?.loaded.config;
    let id = config
        .node
        .id
        .as_ref()
        .map_or("joining", |id| id.as_str())
        .parse();
    let connector = connector(&id.map_err(SetupError::Name)?, &config, token)?;
    block_on(async {
        let mut errors = Vec::new();
        for address in token.addresses() {
            let asked = async {
                choices::ask(
                    &connector,
                    resolve(address).await.ok_or(io::ErrorKind::NotFound)?,
                )
                .await
            };
            match asked.await {
                Ok(choices) => return Ok(choices),
                Err(error) => errors.push(format!("{address}: {error}")),
            }
        }
        let message = format!(
            "the cluster's settings are unknown: {}. Nothing was changed\n  next: start the first node's agent and open its peer port, or join without --detect",
            errors.join("; ")
        );
        Err(CliError::Agent(message.into()))
    })
}

/// Asks the agent at `address` for the address of the live node that has the connector's id.
async fn living_at(connector: &Connector, address: &HostPort) -> io::Result<Option<SocketAddr>> {
    let found = resolve(address).await.ok_or(io::ErrorKind::NotFound)?;
    namesake::ask(connector, found).await
}

async fn resolve(address: &HostPort) -> Option<SocketAddr> {
    let resolved = timeout(
        ATTEMPT_MAX,
        tokio::net::lookup_host((address.host(), address.port())),
    );
    match resolved.await {
        Ok(Ok(mut found)) => found.next(),
        Ok(Err(_)) | Err(_) => None,
    }
}

/// A connector to the token's nodes that presents this id.
fn connector(id: &NodeId, config: &Config, token: &JoinToken) -> Result<Connector, SetupError> {
    let keys = [PeerKeys::derive(token.secret().expose().as_bytes())];
    let cluster = config.node.cluster.as_str();
    let credentials = match config.peer.certificate_files() {
        Some(files) => Credentials::from_files(&files, cluster, id.as_str()),
        None => Credentials::from_keys(&keys, cluster, id.as_str()),
    };
    Ok(Connector::new(&credentials?, ATTEMPT_MAX))
}

/// A node that is set up already and stays as it is.
fn kept(file: PathBuf, flags: &[FlagValue], token: &JoinToken) -> Result<NewNode, CliError> {
    if !flags.is_empty() {
        return Err(SetupError::FileExists { path: file }.into());
    }
    let loaded = setup::existing(&file)?;
    let found = loaded.config.node.cluster.as_str();
    if found != token.cluster().as_str() {
        let error = SetupError::OtherCluster {
            path: file,
            found: found.to_owned(),
            expected: token.cluster().to_string(),
        };
        return Err(error.into());
    }
    Ok(NewNode { file, loaded })
}

/// Adds the token's cluster and seeds, which override the given flags: the cluster must match, and
/// its seeds are as good as any.
fn with_seeds(mut flags: Vec<FlagValue>, token: &JoinToken) -> Vec<FlagValue> {
    let mut push = |flag: &str, value: String| {
        flags.push(FlagValue {
            flag: flag.to_owned(),
            value,
        });
    };
    push("--cluster", token.cluster().to_string());
    let seeds: Vec<String> = token.addresses().iter().map(ToString::to_string).collect();
    push("--seed", seeds.join(","));
    flags
}

/// Where to write the token's secret so that the configuration finds it; `None` if it is already
/// there. Fails unless that place is in the data directory.
fn place_of_secret<'a>(
    loaded: &'a Loaded,
    secret: &PeerSecret,
) -> Result<Option<&'a Path>, CliError> {
    match loaded.peer_secret.read() {
        Ok(Some(found)) if found == *secret => return Ok(None),
        Ok(_) | Err(SecretError::FileMissing { .. } | SecretError::NotShared { .. }) => {}
        Err(error) => return Err(error.into()),
    }
    let own = loaded.peer_secret.file();
    let own = own.filter(|path| path.parent() == Some(loaded.config.node.data_dir.as_path()));
    match own {
        Some(path) => Ok(Some(path)),
        None => Err(SetupError::SecretElsewhere {
            place: loaded.peer_secret.to_string(),
        }
        .into()),
    }
}
