//! Fixtures for the unit tests of this crate and those above it.

use std::io;
use std::net::UdpSocket;
use std::path::Path;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use basic_membership::{
    AnnouncedState, Cluster, Config, Directive, GossipKey, Identity, JoinMark, Keyring, Metadata,
};
use basic_sync::net::{Connecting, Connector, Handle, Options, Peer};
use basic_sync::storage::MemoryStorage;

use crate::records::Records;
use crate::servers::{Registration, Server, Verdict};

/// There are no peers.
struct Alone;

impl Connector for Alone {
    fn connect<'c>(&'c self, _: &'c Peer) -> Connecting<'c> {
        Box::pin(async { Err(io::ErrorKind::ConnectionRefused.into()) })
    }
}

/// A replica in memory without peers.
pub fn replica() -> Handle {
    replica_of(MemoryStorage::default())
}

/// A replica without peers, on a store that may already hold data.
pub fn replica_of(storage: MemoryStorage) -> Handle {
    let storage = Arc::new(storage);
    basic_sync::net::start(storage, Options::new("c", "n1"), Arc::new(Alone)).unwrap()
}

/// Records in a replica of their own, whose changes are signalled.
pub fn records() -> Records {
    let (records, signalling) = Records::new(replica());
    tokio::spawn(signalling);
    records
}

/// A cluster of the node `n1` alone, which announces itself as active.
pub async fn cluster(directory: &Path) -> Cluster {
    let id = "n1".parse().unwrap();
    let now = SystemTime::now();
    let identity = Identity::load_or_create(directory, Some(id), now).unwrap();
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let config = Config::new("c".parse().unwrap(), identity, socket.local_addr().unwrap());
    let mut metadata = Metadata::new(1);
    metadata.announced = AnnouncedState::Active;
    let keyring = Keyring::new(GossipKey::from_bytes([7; 32]));
    Cluster::join(config, keyring, socket, metadata, None)
        .await
        .unwrap()
}

const ADDRESS: &str = "10.0.0.9:8080";

/// A server with this verdict, registered at the 5th second.
pub fn server(id: &str, healthy: Option<bool>) -> Server {
    Server {
        id: id.parse().unwrap(),
        registration: Registration {
            address: ADDRESS.parse().unwrap(),
            health: "/health".parse().unwrap(),
            weight: 100,
            labels: Default::default(),
        },
        registered: JoinMark(5000),
        directive: Directive::default(),
        last_verdict: healthy.map(|healthy| Verdict {
            healthy,
            since_ms: 7000,
            reason: None,
            by: "n1".parse().unwrap(),
            latency_ms: None,
            address: ADDRESS.to_owned(),
        }),
        since: UNIX_EPOCH,
    }
}
