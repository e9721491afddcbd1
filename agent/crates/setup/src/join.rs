//! What a joining node takes from its token, and what it asks the cluster before its agent starts.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use basic_agent_cluster::generation::Generation;
use basic_agent_cluster::keys::{Admission, Credential, JoinToken};
use basic_agent_cluster::members::namesake;
use basic_agent_cluster::os::addresses::source_for;
use basic_agent_cluster::settings::choices::{self, Choices};
use basic_agent_config::{Config, FlagValue, HostPort, Loaded, PeerSecret, SET, SecretError};
use basic_membership::{Identity, NodeId};
use basic_peer::{ConnectError, Connector, Credentials, PeerKeys, Protocol, RedeemError};
use basic_sync::storage::RedbStorage;
use futures_util::future::select_ok;
use tokio::time::timeout;

use crate::error::{about, refuse};
use crate::node::{self, NewNode};
use crate::reach::Contact;
use crate::{Error, SetupError, block_on};

/// The timeout for each address in the token.
const ATTEMPT_MAX: Duration = Duration::from_secs(3);

/// The name in the certificate of a node that has no id yet.
const JOINING: &str = "joining";

/// What was found at one address of the token.
pub struct Attempt {
    pub address: HostPort,
    pub outcome: Outcome,
}

/// The node that joins.
struct Own<'a> {
    id: &'a str,
    advertised: SocketAddr,
}

pub enum Outcome {
    /// A node of the cluster, with the same secret.
    Reached { node: String },
    /// The node is reachable, but an operator must fix something.
    Refused { reason: String },
    /// The node is unreachable, perhaps temporarily.
    Away { reason: String },
}

/// Exchanges the token for the cluster's secret, at the first of its nodes that accepts it.
pub fn redeem(token: &JoinToken) -> Result<Admission, Error> {
    let secret = match token.credential() {
        Credential::Secret(secret) => secret.clone(),
        Credential::Invitation(invitation) => block_on(async {
            let mut causes = Vec::new();
            let mut next = "start that node's agent, and open its peer port for TCP and UDP. If that host is lost, get a new token with `basic-agent token` on another";
            for address in token.addresses() {
                let redeeming = async {
                    let found = resolve(address).await;
                    let found = found.ok_or_else(|| io::Error::other("the name is unknown"))?;
                    let redeemed = timeout(ATTEMPT_MAX, invitation.redeem(found)).await;
                    redeemed.map_err(io::Error::from)?
                };
                match redeeming.await {
                    Ok(secret) => return Ok(PeerSecret::parse(&secret, "the cluster")?),
                    Err(error) => {
                        if !matches!(error, RedeemError::Unreachable(_)) {
                            next =
                                "get a new token with `basic-agent token` on a node of the cluster";
                        }
                        causes.push(format!("{address}: {error}"));
                    }
                }
            }
            let what = format!("no node has accepted the token ({})", causes.join("; "));
            Err(refuse(what, next))
        })??,
    };
    Ok(Admission {
        cluster: token.cluster().clone(),
        addresses: token.addresses().to_vec(),
        secret,
    })
}

/// Tries the token's addresses in order, until a node responds.
pub fn contact(id: &NodeId, config: &Config, admission: &Admission) -> Result<Vec<Attempt>, Error> {
    let data_dir = &config.node.data_dir;
    let generation = Generation::read(data_dir).map_err(about(data_dir))?;
    let connector = connector(id, config, admission, generation)?;
    let mut attempts = Vec::new();
    block_on(async {
        let own = Own {
            id: id.as_str(),
            advertised: config.peer.advertised(config.peer.listen),
        };
        for address in &admission.addresses {
            let attempt = Attempt::of(&connector, address, &own).await;
            let is_enough = !matches!(attempt.outcome, Outcome::Away { .. });
            attempts.push(attempt);
            if is_enough {
                break;
            }
        }
    })?;
    Ok(attempts)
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

    pub fn has_reached(&self) -> bool {
        matches!(self.outcome, Outcome::Reached { .. })
    }
}

impl Outcome {
    fn of<S>(connected: Result<(S, basic_peer::PeerName), ConnectError>) -> Self {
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
pub fn refuse_taken(id: &NodeId, config: &Config, admission: &Admission) -> Result<(), Error> {
    let kept = Identity::persisted(&config.node.data_dir).map_err(SetupError::Identity)?;
    if kept.is_some() {
        return Ok(());
    }
    let connector = connector(id, config, admission, Generation::default())?;
    block_on(async {
        // Ask all addresses concurrently; one response is enough. A token always has at least one
        // address.
        let addresses = admission.addresses.iter();
        let asked = addresses.map(|address| Box::pin(living_at(&connector, address)));
        match select_ok(asked).await {
            Ok((Some(at), _)) => Err(SetupError::IdTaken { id: id.clone(), at }.into()),
            Ok((None, _)) | Err(_) => Ok(()),
        }
    })?
}

/// Gives a new node the generation of the cluster, and rejects a node that has data of another one. If no node
/// responds, the agent asks again when it starts.
pub fn adopt_generation(
    id: Option<&NodeId>,
    config: &Config,
    admission: &Admission,
) -> Result<(), Error> {
    let nameless = JOINING.parse().map_err(SetupError::Name)?;
    let connector = connector(
        id.unwrap_or(&nameless),
        config,
        admission,
        Generation::default(),
    )?;
    let asking = admission
        .addresses
        .iter()
        .map(|address| Box::pin(generation_at(&connector, address)));
    let Ok((theirs, _)) = block_on(async { select_ok(asking).await })? else {
        return Ok(());
    };
    let data_dir = &config.node.data_dir;
    if theirs == Generation::read(data_dir).map_err(about(data_dir))? {
        return Ok(());
    }
    if RedbStorage::file_in(data_dir)
        .try_exists()
        .map_err(about(data_dir))?
    {
        let what =
            "this node and that cluster are separated by a recovery, so their data must not meet";
        return Err(refuse(
            what,
            format!(
                "stop the agent, move {} away, and join with --detect --force",
                node::quoted(data_dir)
            ),
        ));
    }
    basic_os::paths::create_dir_all(data_dir, 0o700)
        .and_then(|()| theirs.write(data_dir))
        .map_err(about(data_dir))
}

/// Advertises the address from which this host reaches the cluster, unless the flags give one.
pub fn with_own_address(mut flags: Vec<FlagValue>, admission: &Admission) -> Vec<FlagValue> {
    let is_given = flags.iter().any(|it| {
        matches!(&*it.flag, "--advertise" | "--peer-listen") || it.value.starts_with("peer.")
    });
    let own = admission.addresses.iter().find_map(|seed| {
        let seed = (seed.host(), seed.port()).to_socket_addrs().ok()?.next()?;
        let own = source_for(seed.ip()).ok()?;
        (own != seed.ip() && !own.is_loopback()).then(|| SocketAddr::new(own, seed.port()))
    });
    flags.extend(
        own.filter(|_| !is_given)
            .map(|own| node::flag("--advertise", own)),
    );
    flags
}

/// Adds the cluster's topology, mirror and access to the API, unless the flags say otherwise, and refuses a node that would
/// serve data of its own beside the cluster's.
pub fn with_cluster_choices(
    flags: Vec<FlagValue>,
    admission: &Admission,
    is_service: bool,
) -> Result<Vec<FlagValue>, Error> {
    let is_witness = node::is_witness(&flags);
    // A witness does not give its settings, so the node is then checked like a first one.
    let Ok((choices, _)) = choices_of(&flags, admission) else {
        return node::require_database_choice(flags);
    };
    let settings = choices
        .document()
        .map_err(|error| Error::Failed(error.to_string()))?;
    let of_database = |key| settings.get("database")?.get(key)?.as_str();
    let access = choices.access().into_iter();
    let mut taken =
        Vec::from_iter(access.map(|(key, value)| node::flag(SET, format!("api.{key}={value}"))));
    let topology = of_database("topology").filter(|_| !is_witness);
    taken.extend(topology.map(|name| node::flag("--topology", name)));
    let mirror = settings
        .get("app")
        .and_then(|app| app.get("mirror")?.as_bool());
    let mirror = mirror.filter(|_| is_service && !is_witness);
    taken.extend(mirror.map(|is_on| node::flag(SET, format!("app.mirror={is_on}"))));
    taken.extend(flags);
    let directories = settings.get("app").and_then(|app| app.get("directories"));
    let has_directories =
        directories.is_some_and(|it| it.as_array().is_none_or(|it| !it.is_empty()));
    let is_replicated = of_database("url").is_some() && of_database("topology") != Some("shared");
    if !is_witness && is_replicated && !node::has_database(&taken) {
        return Err(refuse(
            "the cluster replicates a database, and this node would serve its own data beside it",
            "give --detect to find this host's database, or --database URL to name it",
        ));
    }
    if !is_witness && has_directories && !node::has_directory(&taken) {
        return Err(refuse(
            "the cluster replicates directories, and this node would serve its own files beside them",
            "give --detect to find them on this host, or --directory PATH for each",
        ));
    }
    Ok(node::without_no_database(taken))
}

/// The settings of the first node of the token that gives them, and the way to that node.
pub fn choices_of(flags: &[FlagValue], admission: &Admission) -> Result<(Choices, Contact), Error> {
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
        .map_or(JOINING, |id| id.as_str())
        .parse();
    let id = id.map_err(SetupError::Name)?;
    let unscoped = connector(&id, &config, admission, Generation::default())?;
    block_on(async {
        let mut errors = Vec::new();
        for address in &admission.addresses {
            let asked = async {
                let generation = generation_at(&unscoped, address).await?;
                let connector =
                    connector(&id, &config, admission, generation).map_err(io::Error::other)?;
                let address = resolve(address).await.ok_or(io::ErrorKind::NotFound)?;
                let choices = choices::ask(&connector, address).await?;
                io::Result::Ok((choices, Contact { connector, address }))
            };
            match asked.await {
                Ok(choices) => return Ok(choices),
                Err(error) => errors.push(format!("{address}: {error}")),
            }
        }
        let message = format!(
            "the cluster's settings are unknown: {}. Nothing was changed\n  next: use the token of a running node that is no witness, or join without --detect",
            errors.join("; ")
        );
        Err(Error::Failed(message))
    })?
}

/// Asks the agent at `address` for the address of the live node that has the connector's id.
async fn living_at(connector: &Connector, address: &HostPort) -> io::Result<Option<SocketAddr>> {
    let found = resolve(address).await.ok_or(io::ErrorKind::NotFound)?;
    namesake::ask(connector, found).await
}

async fn generation_at(connector: &Connector, address: &HostPort) -> io::Result<Generation> {
    let found = resolve(address).await.ok_or(io::ErrorKind::NotFound)?;
    namesake::ask_generation(connector, found).await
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
fn connector(
    id: &NodeId,
    config: &Config,
    admission: &Admission,
    generation: Generation,
) -> Result<Connector, SetupError> {
    let keys = [PeerKeys::derive(admission.secret.expose().as_bytes())];
    let cluster = config.node.cluster.as_str();
    let credentials = match config.peer.certificate_files() {
        Some(files) => Credentials::from_files(&files, cluster, id.as_str()),
        None => Credentials::from_keys(&keys, cluster, id.as_str()),
    };
    Ok(Connector::new(
        &credentials?.scoped(&generation.scope()),
        ATTEMPT_MAX,
    ))
}

/// A node that is set up already and stays as it is.
pub fn kept(file: PathBuf, flags: &[FlagValue], admission: &Admission) -> Result<NewNode, Error> {
    if !flags.is_empty() {
        return Err(SetupError::FileExists { path: file }.into());
    }
    let loaded = node::existing(&file)?;
    let found = loaded.config.node.cluster.as_str();
    if found != admission.cluster.as_str() {
        let error = SetupError::OtherCluster {
            path: file,
            found: found.to_owned(),
            expected: admission.cluster.to_string(),
        };
        return Err(error.into());
    }
    Ok(NewNode::new(file, loaded))
}

/// Adds the token's cluster and seeds, which override the given flags: the cluster must match, and
/// its seeds are as good as any.
pub fn with_seeds(mut flags: Vec<FlagValue>, admission: &Admission) -> Vec<FlagValue> {
    let mut push = |flag: &str, value: String| {
        flags.push(FlagValue {
            flag: flag.to_owned(),
            value,
        });
    };
    push("--cluster", admission.cluster.to_string());
    let seeds: Vec<String> = admission
        .addresses
        .iter()
        .map(ToString::to_string)
        .collect();
    push("--seed", seeds.join(","));
    flags
}

/// Where to write the token's secret so that the configuration finds it; `None` if it is already
/// there. Fails unless that place is in the data directory.
pub fn place_of_secret<'a>(
    loaded: &'a Loaded,
    secret: &PeerSecret,
) -> Result<Option<&'a Path>, Error> {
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
