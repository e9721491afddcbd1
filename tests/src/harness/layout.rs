//! The ports and files of a local cluster.
//!
//! Node `i`, counted from 1, has the ports `base + 10·i` (peer), `+1` (API), `+2` (proxy) and `+3`
//! (its server), and the directory `node-i/` with `agent.toml`, `agent.log`, `app.log` and `data/`.
//! The cluster secret is in a file next to those directories. All nodes are on 127.0.0.1 unless
//! [`Hosts`] specifies otherwise. Nodes on separate hosts all use the first node's ports, as agents
//! behind one DNS name must.

use std::fs;
use std::io::{self, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// The maximum number of nodes in a cluster.
pub const NODES_MAX: u16 = 100;
/// Larger clusters gossip less often, because a round's cost grows with the cluster and all nodes
/// share one machine's CPUs.
const EASE: u16 = 20;
/// The number of ports reserved for each node.
pub const PORTS_PER_NODE: u16 = 10;

/// The directory, ports and size of a cluster on this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    cluster: &'static str,
    directory: PathBuf,
    base_port: u16,
    nodes: u16,
    hosts: Hosts,
    hidden_app: Option<u16>,
}

/// The IP addresses of a cluster's nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hosts {
    /// All nodes use this address.
    Shared(IpAddr),
    /// Node 1 uses this address, and each further node uses the next one.
    Consecutive(IpAddr),
}

/// An invalid cluster size or base port.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum LayoutError {
    /// Too few or too many nodes.
    #[error("{0} nodes: a local cluster has 1 to {NODES_MAX}")]
    Nodes(u16),
    /// The last node's ports would exceed 65535.
    #[error("base port {base_port} with {nodes} nodes needs ports beyond 65535; take a lower one")]
    Ports {
        /// The requested base port.
        base_port: u16,
        /// The requested number of nodes.
        nodes: u16,
    },
}

impl Layout {
    /// A cluster of `nodes` nodes.
    ///
    /// # Errors
    /// When the number of nodes or their ports are out of range.
    pub fn new(directory: PathBuf, base_port: u16, nodes: u16) -> Result<Self, LayoutError> {
        if !(1..=NODES_MAX).contains(&nodes) {
            return Err(LayoutError::Nodes(nodes));
        }
        if base_port
            .checked_add(PORTS_PER_NODE * (nodes + 1) - 1)
            .is_none()
        {
            return Err(LayoutError::Ports { base_port, nodes });
        }
        Ok(Self {
            cluster: "jobfirst-cluster-1",
            directory,
            base_port,
            nodes,
            hosts: Hosts::Shared(IpAddr::V4(Ipv4Addr::LOCALHOST)),
            hidden_app: None,
        })
    }

    /// Sets the cluster's name, `[node] cluster`.
    #[must_use]
    pub fn named(self, cluster: &'static str) -> Self {
        Self { cluster, ..self }
    }

    /// Sets the nodes' IP addresses.
    #[must_use]
    pub fn on(self, hosts: Hosts) -> Self {
        Self { hosts, ..self }
    }

    /// Makes one node's server listen on its host's loopback address.
    #[must_use]
    pub fn with_hidden_app(self, number: u16) -> Self {
        let hidden_app = Some(number);
        Self { hidden_app, ..self }
    }

    /// The cluster's root directory.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// The port from which all node ports are derived.
    pub fn base_port(&self) -> u16 {
        self.base_port
    }

    /// The number of nodes.
    pub fn len(&self) -> u16 {
        self.nodes
    }

    /// Always false: a cluster has at least one node.
    pub fn is_empty(&self) -> bool {
        self.nodes == 0
    }

    /// Node `number`, counted from 1; `None` if it is out of range.
    pub fn node(&self, number: u16) -> Option<NodeLayout> {
        (1..=self.nodes).contains(&number).then(|| NodeLayout {
            cluster: self.cluster,
            number,
            directory: self.directory.join(format!("node-{number}")),
            host: self.hosts.of(number),
            port: match self.hosts {
                Hosts::Shared(_) => self.base_port + PORTS_PER_NODE * number,
                Hosts::Consecutive(_) => self.base_port + PORTS_PER_NODE,
            },
            app_is_hidden: self.hidden_app == Some(number),
        })
    }

    /// All nodes, in order.
    pub fn iter(&self) -> impl Iterator<Item = NodeLayout> {
        (1..=self.nodes).filter_map(|number| self.node(number))
    }

    /// The file with the secret that all agents share.
    pub fn secret_file(&self) -> PathBuf {
        self.directory.join("peer.secret")
    }

    /// The seed addresses. There are two, so that the first node can also rejoin after a restart.
    pub fn seeds(&self) -> Vec<String> {
        let first = self.iter().take(2);
        first.map(|node| node.peer().to_string()).collect()
    }

    /// Creates the directories, every `agent.toml` and, unless it exists, the secret.
    ///
    /// # Errors
    /// When a file cannot be written.
    pub fn write(&self) -> io::Result<()> {
        fs::create_dir_all(&self.directory)?;
        write_secret(&self.secret_file())?;
        for node in self.iter() {
            fs::create_dir_all(node.directory())?;
            let mut settings = node.settings(&self.secret_file(), &self.seeds());
            if self.nodes > EASE {
                settings.push_str("\n# So many share this machine's processors.\n");
                settings.push_str("[gossip]\ninterval = \"1s\"\n");
            }
            fs::write(node.config_file(), settings)?;
        }
        Ok(())
    }
}

impl Hosts {
    /// The address of a node, counted from 1.
    fn of(self, number: u16) -> IpAddr {
        let offset = number.saturating_sub(1);
        match self {
            Hosts::Shared(host) => host,
            Hosts::Consecutive(IpAddr::V4(first)) => {
                IpAddr::V4(u32::from(first).wrapping_add(offset.into()).into())
            }
            Hosts::Consecutive(IpAddr::V6(first)) => {
                IpAddr::V6(u128::from(first).wrapping_add(offset.into()).into())
            }
        }
    }
}

/// One node of a local cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeLayout {
    cluster: &'static str,
    number: u16,
    directory: PathBuf,
    host: IpAddr,
    port: u16,
    app_is_hidden: bool,
}

impl NodeLayout {
    /// The node's number, counted from 1.
    pub fn number(&self) -> u16 {
        self.number
    }

    /// The node's id in the cluster.
    pub fn id(&self) -> String {
        format!("n{}", self.number)
    }

    /// The node's directory.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// The agent's configuration file.
    pub fn config_file(&self) -> PathBuf {
        self.directory.join("agent.toml")
    }

    /// The agent's log file.
    pub fn agent_log(&self) -> PathBuf {
        self.directory.join("agent.log")
    }

    /// The server's log file.
    pub fn app_log(&self) -> PathBuf {
        self.directory.join("app.log")
    }

    /// The file in which the server records request ids, one line per request.
    pub fn counts_file(&self) -> PathBuf {
        // The agent would report any other file of the app as not replicated.
        self.directory.join("counts.log")
    }

    /// The agent's data directory.
    pub fn data_directory(&self) -> PathBuf {
        self.directory.join("data")
    }

    /// The peer address: gossip over UDP, replication over TCP.
    pub fn peer(&self) -> SocketAddr {
        self.address(0)
    }

    /// The address of the agent's API.
    pub fn api(&self) -> SocketAddr {
        self.address(1)
    }

    /// The address of the agent's client-facing proxy.
    pub fn proxy(&self) -> SocketAddr {
        self.address(2)
    }

    /// The address of the node's server.
    pub fn app(&self) -> SocketAddr {
        let address = self.address(3);
        match self.app_is_hidden {
            true => SocketAddr::from((Ipv4Addr::LOCALHOST, address.port())),
            false => address,
        }
    }

    /// The address of the node's database server, if it has one.
    pub fn database(&self) -> SocketAddr {
        self.address(4)
    }

    /// The database server's log file.
    pub fn database_log(&self) -> PathBuf {
        self.directory.join("database.log")
    }

    /// The node's listen addresses, each with its purpose and the setting that configures it.
    pub fn ports(&self) -> [(SocketAddr, &'static str, &'static str); 4] {
        [
            (self.peer(), "peer port", "[peer] listen"),
            (self.api(), "API", "[api] listen"),
            (self.proxy(), "proxy", "[proxy] listen"),
            (self.app(), "sample server", "[app] url"),
        ]
    }

    /// The contents of the node's `agent.toml`. On a non-loopback address, the API is open to
    /// anyone who can reach it, which is acceptable only in tests. Each seed is an address or host
    /// name with a port.
    pub fn settings(&self, secret_file: &Path, seeds: &[String]) -> String {
        let open = if self.host.is_loopback() {
            ""
        } else {
            "insecure = true\n"
        };
        let seeds: Vec<_> = seeds.iter().map(quoted).collect();
        format!(
            "[node]\ncluster = {cluster}\nid = {id}\ndata_dir = {data}\n\n\
             [peer]\nlisten = {peer}\nadvertise = {peer}\nseeds = [{seeds}]\n\
             secret_file = {secret}\n{open}\n\
             [app]\nurl = {app}\n\n[api]\nlisten = {api}\n\n[proxy]\nlisten = {proxy}\n\n\
             # One for each way of merging; in all others the last write wins.\n\
             [collections.profiles]\nmerge = \"fields\"\n\n\
             [collections.counters]\nmerge = \"counter\"\n\n\
             [collections.sets]\nmerge = \"set\"\n",
            cluster = quoted(self.cluster),
            id = quoted(self.id()),
            data = quoted(self.data_directory().to_string_lossy()),
            peer = quoted(self.peer().to_string()),
            seeds = seeds.join(", "),
            secret = quoted(secret_file.to_string_lossy()),
            app = quoted(format!("http://{}", self.app())),
            api = quoted(self.api().to_string()),
            proxy = quoted(self.proxy().to_string()),
        )
    }

    fn address(&self, offset: u16) -> SocketAddr {
        SocketAddr::new(self.host, self.port + offset)
    }
}

/// Unless the file exists, writes 32 random bytes to it in hexadecimal, with mode 0600.
fn write_secret(path: &Path) -> io::Result<()> {
    if path.exists() {
        return Ok(());
    }
    let mut bytes = [0_u8; 32];
    getrandom::fill(&mut bytes).map_err(io::Error::other)?;
    let secret = blake3::Hash::from_bytes(bytes).to_hex();
    let mut file = fs::OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    writeln!(file, "{secret}")
}

/// Quotes a TOML string. A JSON string is also a valid TOML basic string.
fn quoted(text: impl AsRef<str>) -> String {
    serde_json::Value::from(text.as_ref()).to_string()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn node_one_of_the_default_cluster_has_ports_9410_to_9413() {
        let layout = Layout::new(PathBuf::from("cluster"), 9400, 3).unwrap();
        let ports = layout
            .node(1)
            .unwrap()
            .ports()
            .map(|(address, ..)| address.port());
        assert_eq!(ports, [9410, 9411, 9412, 9413]);
        assert_eq!(layout.node(4), None);
        assert_eq!(layout.node(0), None);
    }

    #[test]
    fn separate_hosts_have_consecutive_addresses_and_the_same_ports() {
        for (first, third) in [("10.77.1.1", "10.77.1.3"), ("fd77::1", "fd77::3")] {
            let hosts = Hosts::Consecutive(first.parse().unwrap());
            let layout = Layout::new(PathBuf::new(), 9400, 3).unwrap().on(hosts);
            let node = layout.node(3).unwrap();
            assert_eq!(node.peer().ip().to_string(), third);
            assert_eq!(
                Some(node.peer().port()),
                layout.node(1).map(|one| one.peer().port())
            );
            assert!(node.settings(Path::new("s"), &[]).contains("insecure"));
        }
    }

    #[test]
    fn a_cluster_with_ports_out_of_range_is_refused() {
        assert!(Layout::new(PathBuf::new(), 65_496, 3).is_ok());
        let refused = Layout::new(PathBuf::new(), 65_497, 3);
        assert_eq!(
            refused,
            Err(LayoutError::Ports {
                base_port: 65_497,
                nodes: 3
            })
        );
        assert_eq!(
            Layout::new(PathBuf::new(), 9400, 0),
            Err(LayoutError::Nodes(0))
        );
    }

    #[test]
    fn the_secret_is_kept_and_readable_by_its_owner_only() {
        let directory = tempfile::tempdir().unwrap();
        let layout = Layout::new(directory.path().join("c"), 9400, 1).unwrap();
        layout.write().unwrap();
        let secret = fs::read_to_string(layout.secret_file()).unwrap();
        assert_eq!(secret.trim().len(), 64);
        let mode = fs::metadata(layout.secret_file())
            .unwrap()
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o600);
        layout.write().unwrap();
        assert_eq!(fs::read_to_string(layout.secret_file()).unwrap(), secret);
    }

    #[test]
    fn a_path_with_quotes_stays_one_string() {
        assert_eq!(quoted("a \"b\" \\ c"), r#""a \"b\" \\ c""#);
    }
}
