//! Cluster configuration.
//!
//! [`Config::new`] takes the four required values. The defaults for the rest are based on
//! measurements: a crash is detected 1.2 s after the last heartbeat (slightly later if heartbeats
//! are infrequent), and hours of packet loss cause no false positives. The fields are public so
//! that tests can shorten durations. [`Cluster::join`](crate::Cluster::join) validates the
//! configuration.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use crate::error::JoinError;
use crate::identity::Identity;
use crate::name::ClusterName;
use crate::seeds;

/// Membership settings.
#[derive(Debug, Clone)]
pub struct Config {
    /// The cluster to join.
    pub cluster: ClusterName,
    /// This node, in its current incarnation.
    pub identity: Identity,
    /// The address at which other nodes reach this node's peer port. An IPv4-mapped IPv6 address is
    /// announced as IPv4.
    pub advertise: SocketAddr,
    /// Seed nodes, as `address:port` or `name:port`. One responding seed is enough, and the list
    /// may include this node. Empty by default.
    pub seeds: Vec<String>,
    /// The interval between gossip rounds. Default 200 ms. A node that has been silent for fewer
    /// than six rounds is at most suspect, regardless of phi.
    pub gossip_interval: Duration,
    /// A node is considered dead once it has been silent for this many mean heartbeat intervals and
    /// for six gossip rounds. Default 8.
    pub phi_threshold: f64,
    /// The heartbeat interval assumed before any was measured. Default: the
    /// gossip interval.
    pub initial_interval: Duration,
    /// Longer gaps between heartbeats are excluded from the mean. Also how long an unknown, silent
    /// node is observed before it is listed as failed. After three times this long without a
    /// heartbeat, another node may claim a node's address. Default 2 s.
    pub max_interval: Duration,
    /// How long a failed or left node is remembered. It is gossiped for the first half of this
    /// period. Default 15 minutes.
    pub dead_node_grace: Duration,
    /// How long the gossip library keeps a deleted key's tombstone. This crate deletes no keys.
    /// Default 15 minutes.
    pub deletion_grace: Duration,
    /// A local tick that is late by more than this, or by more than three gossip rounds, counts as
    /// a stall of this process. Default 0.5 s.
    pub stall_threshold: Duration,
    /// How long failure detection is deferred after a stall, so that queued heartbeats are read
    /// first. Default 2 s.
    pub stall_hold: Duration,
    /// The path of the roster, the file of all members ever seen. Its addresses are fallback seeds
    /// for when the configured ones do not respond. With `None`, the default, no members are
    /// remembered across a restart.
    pub roster: Option<PathBuf>,
    /// How long [`Cluster::leave`](crate::Cluster::leave) waits for all live peers to confirm each
    /// of the two states it announces. Default 1 s.
    pub leave_timeout: Duration,
}

impl Config {
    /// Creates a configuration with the default settings.
    pub fn new(cluster: ClusterName, identity: Identity, advertise: SocketAddr) -> Config {
        let gossip_interval = Duration::from_millis(200);
        Config {
            cluster,
            identity,
            advertise,
            seeds: Vec::new(),
            gossip_interval,
            phi_threshold: 8.0,
            initial_interval: gossip_interval,
            max_interval: Duration::from_secs(2),
            dead_node_grace: Duration::from_secs(15 * 60),
            deletion_grace: Duration::from_secs(15 * 60),
            stall_threshold: Duration::from_millis(500),
            stall_hold: Duration::from_secs(2),
            roster: None,
            leave_timeout: Duration::from_secs(1),
        }
    }

    pub(crate) fn check(&self) -> Result<(), JoinError> {
        let advertise = |what| JoinError::Advertise {
            advertise: self.advertise,
            what,
        };
        if self.advertise.port() == 0 {
            return Err(advertise(
                "port 0 requests an ephemeral port and cannot be connected to",
            ));
        }
        if self.advertise.ip().is_unspecified() {
            return Err(advertise("it is a wildcard address"));
        }
        if self.advertise.ip().is_multicast() {
            return Err(advertise("it is a multicast address"));
        }
        if matches!(self.advertise.ip(), IpAddr::V6(ip) if ip.is_unicast_link_local()) {
            // Its scope id is meaningful only on this host.
            return Err(advertise("it is a link-local address"));
        }
        if self.seeds.len() > seeds::SEEDS_MAX {
            return Err(JoinError::TooManySeeds {
                count: self.seeds.len(),
                max: seeds::SEEDS_MAX,
            });
        }
        let setting = |setting, allowed| Err(JoinError::Setting { setting, allowed });
        if !(Duration::from_millis(10)..=Duration::from_secs(60)).contains(&self.gossip_interval) {
            return setting("gossip_interval", "10 ms to 60 s");
        }
        if !(1.0..=64.0).contains(&self.phi_threshold) {
            return setting("phi_threshold", "1 to 64");
        }
        if self.initial_interval.is_zero() || self.initial_interval > self.max_interval {
            return setting("initial_interval", "more than 0 and at most max_interval");
        }
        Ok(())
    }
}
