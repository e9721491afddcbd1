//! Keeps a starting node from serving its database while the cluster's rows may be elsewhere.
//!
//! The database ends the wait once it has caught up with one that has joined. This module ends it
//! when there turns out to be none to hear from.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use basic_agent_config::{Config, HostPort};
use basic_membership::{Cluster, MemberState};
use basic_rows::{Database, Remembered};
use tokio::net::lookup_host;
use tokio::time::{sleep, timeout};

use crate::members::known::known_members;
use crate::records::{Records, System};
use crate::stores::database::WRITER;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Between two lookups of a seed's name, and for each.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(1);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// What a starting node waits for.
#[derive(Debug)]
pub struct Isolation {
    awaited: Awaited,
    was_writer: bool,
}

#[derive(Debug)]
enum Awaited {
    Nothing,
    /// It has never met another node. Only the first seed may found one alone.
    FirstSeed(HostPort),
    /// These may have taken writes since it stopped.
    Members(BTreeSet<String>),
}

impl Isolation {
    /// Call it before gossip has had time to change the roster.
    pub fn at_start(config: &Config, cluster: &Cluster, records: &Records) -> Self {
        let remembered: Option<Remembered> = records.get(System::Database, WRITER).ok().flatten();
        let (own, roster) = (&cluster.identity().id, cluster.roster());
        let Some(remembered) = remembered else {
            return Self {
                awaited: unmet_seed(config, cluster).map_or(Awaited::Nothing, Awaited::FirstSeed),
                was_writer: false,
            };
        };
        let was_writer = remembered.writer() == own.as_str();
        let awaited = roster.iter().filter(|entry| match entry.last_state {
            _ if entry.id == *own => false,
            MemberState::Left | MemberState::Removed => false,
            state => state.is_running() || !was_writer,
        });
        let names: BTreeSet<_> = awaited.map(|entry| entry.id.to_string()).collect();
        let awaited = match names.is_empty() {
            true => Awaited::Nothing,
            false => Awaited::Members(names),
        };
        Self {
            awaited,
            was_writer,
        }
    }

    /// Holds the database back from the first poll on, and returns once it has let it go on.
    pub async fn hold(self, database: &Database, cluster: &Cluster, own: SocketAddr) {
        if self.was_writer {
            database.note_was_writer();
        }
        match self.awaited {
            Awaited::Nothing => return,
            Awaited::FirstSeed(seed) => {
                database.isolate(seed_is_silent(&seed));
                await_seed(&seed, cluster, own).await;
            }
            Awaited::Members(mut names) => {
                let list = Vec::from_iter(names.iter().map(String::as_str)).join(", ");
                database.isolate(format!(
                    "this node restarted alone, and may lack writes of the other nodes; waiting for one of {list}"
                ));
                while !names.is_empty() {
                    sleep(POLL_INTERVAL).await;
                    let known = known_members(cluster);
                    names.retain(|name| {
                        known.get(name).is_some_and(|member| {
                            !member.live && member.state != MemberState::Removed
                        })
                    });
                }
            }
        }
        database.release();
    }
}

/// The first seed, if this node has never met another. The database waits for the members that it knows in any case.
pub(super) fn unmet_seed(config: &Config, cluster: &Cluster) -> Option<HostPort> {
    let is_new = (cluster.roster().iter()).all(|entry| entry.id == cluster.identity().id);
    config.peer.seeds.first().filter(|_| is_new).cloned()
}

pub(super) fn seed_is_silent(seed: &HostPort) -> String {
    format!(
        "this node has never reached the cluster's database, and its first seed, {seed}, does not respond"
    )
}

pub(super) async fn await_seed(seed: &HostPort, cluster: &Cluster, own: SocketAddr) {
    let interval = seed
        .socket_address()
        .map_or(LOOKUP_INTERVAL, |_| POLL_INTERVAL);
    while !is_running(seed, cluster, own).await {
        sleep(interval).await;
    }
}

/// Whether each host that the seed names is this node or a running member.
pub(super) async fn is_running(seed: &HostPort, cluster: &Cluster, own: SocketAddr) -> bool {
    let Ok(Ok(found)) = timeout(LOOKUP_TIMEOUT, lookup_host((seed.host(), seed.port()))).await
    else {
        return false;
    };
    let members = known_members(cluster);
    let running = members
        .values()
        .filter(|member| member.live)
        .map(|member| member.address);
    let running: BTreeSet<_> = running.chain([own]).collect();
    // A host's name may also have addresses of the other family, and on that host a loopback address.
    let is_own = |address: &SocketAddr| {
        address.ip().is_loopback() && address.port() == own.port() && !own.ip().is_loopback()
    };
    let mut found = found
        .filter(|address| address.is_ipv4() == own.is_ipv4())
        .peekable();
    found.peek().is_some() && found.all(|address| running.contains(&address) || is_own(&address))
}
