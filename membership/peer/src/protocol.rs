//! The peer port's protocols, negotiated by ALPN (RFC 7301).

use std::fmt;
use std::time::Duration;

/// A protocol spoken over the peer port. The name on the wire ends in a
/// version, so that a later version can be offered beside this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Protocol {
    /// Replication between replicas.
    Sync,
    /// Gossip frames too large for a datagram.
    Gossip,
    /// Multiplexed connections to the peer's app, for proxied requests.
    App,
    /// A joining node's check that its id is free.
    Join,
    /// Replication of the app's database. Only an agent with `[database]` offers it.
    Database,
    /// Requests for state that is not replicated, such as logs.
    Control,
}

impl Protocol {
    /// Every protocol, in the order in which a listener prefers them.
    pub const ALL: [Protocol; 6] = [
        Protocol::Sync,
        Protocol::Gossip,
        Protocol::App,
        Protocol::Join,
        Protocol::Database,
        Protocol::Control,
    ];

    /// The ALPN protocol name.
    pub fn alpn(self) -> &'static str {
        match self {
            Protocol::Sync => "basic-sync/1",
            Protocol::Gossip => "basic-gossip/1",
            // Not `h2`, because the streams are tunnels to the app rather than requests.
            Protocol::App => "basic-app/2",
            Protocol::Join => "basic-join/1",
            Protocol::Database => "basic-sql/1",
            Protocol::Control => "basic-control/1",
        }
    }

    /// How long the other host may acknowledge nothing before the connection is closed. It is short
    /// for the app, because a client is waiting and another node could serve it.
    pub fn unheard_max(self) -> Duration {
        match self {
            Protocol::Sync | Protocol::Gossip | Protocol::Join | Protocol::Database => {
                Duration::from_secs(25)
            }
            Protocol::App | Protocol::Control => Duration::from_secs(5),
        }
    }
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.alpn())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_protocol_has_its_own_name() {
        let names = BTreeSet::from(Protocol::ALL.map(Protocol::alpn));
        assert_eq!(names.len(), Protocol::ALL.len());
    }
}
