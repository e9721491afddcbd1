//! What a joining host and the members find out about each other before the host's app stops.
//!
//! Nodes need each other's peer port in both directions, for TCP and for UDP. A firewall or NAT often closes one of the
//! four ways, and the node would then wait forever. So the host briefly listens at its own peer port, and tries all four
//! with each member.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use basic_agent_app::compose::Compose;
use basic_agent_app::compose::server::{Kind, Server};
use basic_agent_cluster::rpc::{self, Rpc};
use basic_agent_cluster::stores::primary;
use basic_agent_config::{Config, Loaded};
use basic_membership::Cluster;
use basic_membership::transport::probes;
use basic_os::program::{Failure, Program};
use basic_peer::{Connector, Protocol};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::configure::change::NamedAccess;
use crate::error::{Error, Refusal, Result};
use crate::node::listen_for;

const SURVEY: &str = "setup.survey.1";
const PROBE: &str = "setup.probe.1";
/// How long datagrams are sent and awaited. A network that loses all of them is unusable too.
const PROBE_TIME: Duration = Duration::from_secs(3);
const PROBE_INTERVAL: Duration = Duration::from_millis(50);
/// How long a member measures the size of its data.
const MEASURE_SECONDS: &str = "10";
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// A member that has responded.
pub struct Contact {
    pub(crate) connector: Connector,
    pub(crate) address: SocketAddr,
}

/// What a member says about its cluster.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Survey {
    /// The peer address of each running node.
    pub(crate) members: BTreeMap<String, SocketAddr>,
    /// See [`database_version`].
    pub(crate) version: Option<String>,
    /// By the server's table in the settings.
    pub(crate) servers: BTreeMap<String, crate::apply::servers::Requirements>,
    /// The sizes in bytes, as far as they could be measured.
    pub(crate) database_bytes: Option<u64>,
    /// Of the further servers, by name.
    pub(crate) further_bytes: BTreeMap<String, u64>,
    pub(crate) directory_bytes: BTreeMap<String, u64>,
    pub(crate) directory_access: BTreeMap<String, NamedAccess>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Probe {
    /// The joining host's advertised address.
    address: SocketAddr,
    number: u64,
}

/// Which ways between this host and one member are open.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Ways {
    tcp_out: bool,
    udp_out: bool,
    tcp_in: bool,
    udp_in: bool,
}

/// Responds to joining hosts.
pub fn serve(rpc: &Rpc, cluster: &Cluster, settings: watch::Receiver<Loaded>) {
    let members = cluster.clone();
    rpc.handle(SURVEY, move |()| {
        let all = members.members();
        let running = all.iter().filter(|it| it.live && it.state.is_running());
        let members = running.map(|it| (it.id.to_string(), it.peer)).collect();
        let settings = settings.borrow().config.clone();
        async move {
            let version = database_version(&settings).await.ok().flatten();
            let servers = crate::apply::servers::requirements(&settings).await;
            let sizes = spawn_blocking(move || measure(&settings)).await;
            Ok(Survey {
                members,
                version,
                servers,
                ..sizes.unwrap_or_default()
            })
        }
    });
    let cluster = cluster.clone();
    rpc.handle(PROBE, move |probe: Probe| {
        let arrival = cluster.expect_probe(probe.number);
        async move {
            // The host sees for itself what has reached it, and disconnects once it has all that it waits for.
            let connecting = async {
                TcpStream::connect(probe.address)
                    .await?
                    .write_u64(probe.number)
                    .await
            };
            let sending = async {
                let socket = UdpSocket::bind(any_port(probe.address)).await?;
                send_probes(&socket, probe.address, probe.number, 5).await;
                io::Result::Ok(())
            };
            let (arrived, ..) = tokio::join!(
                timeout(PROBE_TIME, arrival),
                timeout(PROBE_TIME, connecting),
                sending
            );
            Ok(matches!(arrived, Ok(Ok(()))))
        }
    });
}

/// The version of the database server that this node runs, as far as all nodes must share it. `None` if it runs none.
pub(crate) async fn database_version(settings: &Config) -> Result<Option<String>> {
    let in_image = Server::all(settings)
        .into_iter()
        .find(|it| it.kind != Kind::Redis);
    if let Some((compose, server)) = Compose::of(settings).zip(in_image) {
        let version = compose.version_of(&server).await;
        return version
            .map(Some)
            .map_err(|error| Error::Failed(error.to_string()));
    }
    let Some(server) =
        primary::settings(settings, "").filter(|_| settings.database.server.is_some())
    else {
        return Ok(None);
    };
    let version = basic_database::installed_version(server).await;
    version
        .map(Some)
        .map_err(|error| crate::error::refuse(error.message, error.next))
}

impl Contact {
    /// Fails if the member is of a version without this call.
    pub(crate) async fn survey(&self) -> io::Result<Survey> {
        timeout(
            CALL_TIMEOUT,
            rpc::call_at(&self.connector, self.address, SURVEY, &()),
        )
        .await?
    }

    /// Whether an agent of the cluster responds at this address.
    pub(crate) async fn responds_at(&self, address: SocketAddr) -> bool {
        let connecting = self.connector.connect(address, Protocol::Gossip);
        matches!(timeout(PROBE_TIME, connecting).await, Ok(Ok(_)))
    }

    /// Tests the ways between this host and the member at `member`. An error means that they are unknown.
    pub(crate) async fn probe(&self, member: SocketAddr, settings: &Config) -> io::Result<Ways> {
        let listen = settings.peer.listen;
        let listener = TcpListener::bind(listen).await?;
        let socket = UdpSocket::bind(listen).await?;
        if self
            .connector
            .connect(member, Protocol::Gossip)
            .await
            .is_err()
        {
            return Ok(Ways::default());
        }
        let probe = Probe {
            address: settings.peer.advertised(listen),
            number: getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?,
        };
        let calling = async {
            tokio::select! {
                arrived = rpc::call_at::<bool>(&self.connector, member, PROBE, &probe) => arrived,
                () = send_probes(&socket, member, probe.number, usize::MAX) => Ok(false),
            }
        };
        let accepting = async {
            while let Ok((mut stream, _)) = listener.accept().await {
                let number = timeout(PROBE_TIME, stream.read_u64()).await;
                if matches!(number, Ok(Ok(number)) if number == probe.number) {
                    return true;
                }
            }
            false
        };
        let receiving = async {
            let mut buffer = [0; 64];
            loop {
                // A refusal of one of this host's own datagrams is reported here too.
                if let Ok(length) = socket.recv(&mut buffer).await
                    && buffer[..length] == probes::datagram(probe.number)
                {
                    return;
                }
            }
        };
        let (udp_out, tcp_in, udp_in) = tokio::join!(
            timeout(CALL_TIMEOUT, calling),
            timeout(2 * PROBE_TIME, accepting),
            timeout(2 * PROBE_TIME, receiving)
        );
        Ok(Ways {
            tcp_out: true,
            udp_out: udp_out??,
            tcp_in: tcp_in == Ok(true),
            udp_in: udp_in.is_ok(),
        })
    }
}

impl Ways {
    /// The refusals for a member, where this host advertises `own`.
    pub(crate) fn refusals(self, node: &str, member: SocketAddr, own: SocketAddr) -> Vec<Refusal> {
        let closed = |tcp, udp| match (tcp, udp) {
            (true, true) => None,
            (true, false) => Some("UDP"),
            (false, true) => Some("TCP"),
            (false, false) => Some("TCP or UDP"),
        };
        let outward = |protocols| {
            Refusal::new(
                format!("this host cannot reach {node} at {member} by {protocols}"),
                format!(
                    "allow TCP and UDP to port {} in that host's firewall and at its provider. If its address is private to another network, correct [peer] advertise there",
                    member.port()
                ),
            )
        };
        if !self.tcp_out {
            // Nothing else could be tested.
            return vec![outward("TCP")];
        }
        let inward = |protocols| {
            Refusal::new(
                format!("{node} cannot reach this host at {own} by {protocols}"),
                format!(
                    "allow TCP and UDP to port {} in this host's firewall and at its provider. Behind NAT, forward both, and give the outer address with --advertise",
                    own.port()
                ),
            )
        };
        let mut refusals = Vec::from_iter(closed(true, self.udp_out).map(outward));
        refusals.extend(closed(self.tcp_in, self.udp_in).map(inward));
        refusals
    }
}

/// A firewall may make sending fail, which the other side sees as a loss.
async fn send_probes(socket: &UdpSocket, to: SocketAddr, number: u64, count: usize) {
    for _ in 0..count {
        let _ = socket.send_to(&probes::datagram(number), to).await;
        sleep(PROBE_INTERVAL).await;
    }
}

fn any_port(to: SocketAddr) -> SocketAddr {
    SocketAddr::new(listen_for(to).ip(), 0)
}

pub(crate) fn measure(settings: &Config) -> Survey {
    let server = settings
        .database
        .server
        .as_ref()
        .map(|it| it.data_dir.as_path());
    let directories = settings.directories.paths.iter();
    let access = |path: &Path| NamedAccess::of_directory(&path.metadata().ok()?, path).ok();
    Survey {
        directory_access: directories
            .clone()
            .filter_map(|(name, path)| Some((name.to_string(), access(path)?)))
            .collect(),
        database_bytes: server.or(settings.database.sqlite_file()).and_then(size_of),
        further_bytes: (settings.databases.iter())
            .filter_map(|(name, own)| {
                Some((name.clone(), size_of(&own.server.as_ref()?.data_dir)?))
            })
            .collect(),
        directory_bytes: directories
            .filter_map(|(name, path)| Some((name.to_string(), size_of(path)?)))
            .collect(),
        ..Survey::default()
    }
}

/// A copy leaves a server's logs out. `None` if measuring takes too long.
fn size_of(path: &Path) -> Option<u64> {
    let mut du = Program::new("timeout");
    du.args([
        MEASURE_SECONDS,
        "du",
        "-sxHk",
        "--exclude=pg_wal",
        "--exclude=basic-agent-*",
        "--",
    ]);
    // It fails if a file is deleted meanwhile, and still prints the sum.
    let (Ok(output) | Err(Failure::Exit { output, .. })) = du.arg(path).run() else {
        return None;
    };
    Some(output.split_whitespace().next()?.parse::<u64>().ok()? << 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_closed_way_is_named_with_its_direction() {
        let address = "10.0.0.1:9400".parse().unwrap();
        let named = |[tcp_out, udp_out, tcp_in, udp_in]: [bool; 4]| {
            let refusals = Ways {
                tcp_out,
                udp_out,
                tcp_in,
                udp_in,
            }
            .refusals("n1", address, address);
            Vec::from_iter(
                refusals
                    .iter()
                    .map(|it| it.what.replace(" at 10.0.0.1:9400", "")),
            )
        };
        assert!(named([true; 4]).is_empty());
        assert_eq!(named([false; 4]), ["this host cannot reach n1 by TCP"]);
        assert_eq!(
            named([true, true, false, false]),
            ["n1 cannot reach this host by TCP or UDP"]
        );
        let both = [
            "this host cannot reach n1 by UDP",
            "n1 cannot reach this host by UDP",
        ];
        assert_eq!(named([true, false, true, false]), both);
    }
}
