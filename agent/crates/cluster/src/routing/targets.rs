//! Chooses and validates the target address for each app.
//!
//! The local app is reached directly. A member's app is reached at its announced address, but only if that is on
//! the member's host or in an allowed network. Otherwise one faulty member could redirect every proxy's requests
//! anywhere. Each member is validated independently. If a member announces no address, its app is local to its host
//! and is reached through its agent (`tunnel/`).
//!
//! A server without an agent is reached at its registered address, if that is allowed (`servers/address.rs`).

use std::collections::HashSet;
use std::net::{IpAddr, SocketAddr};

use basic_balancer::Target;
use basic_membership::{Member, Members, NodeId};
use ipnet::IpNet;
use tokio::runtime::Handle;
use tracing::warn;

use crate::os::addresses::is_on_host_of;
use crate::os::dns::{Lookup, Names};
use crate::servers::address::{AddressFault, judge_ip};
use crate::servers::{Server, Servers};
use crate::tunnel::client::Tunnels;
use basic_peer::Connector;

/// What is known about the addresses of apps.
pub struct Targets {
    /// The local app.
    own: Target,
    /// Networks in which apps may be, besides their members' hosts.
    allowed: Vec<IpNet>,
    tunnels: Tunnels,
    names: Names,
    /// Rejected addresses that have already been logged.
    refused: HashSet<(NodeId, String)>,
}

impl Targets {
    /// `own` is the local app. Connections to other agents use `connector` and run on `runtime`.
    pub fn new(own: Target, allowed: Vec<IpNet>, connector: Connector, runtime: Handle) -> Self {
        Self {
            own,
            allowed,
            tunnels: Tunnels::new(connector, runtime),
            names: Names::default(),
            refused: HashSet::new(),
        }
    }

    /// The current target for a member's app, if it has an allowed one.
    pub(super) fn of(&mut self, member: &Member) -> Option<Target> {
        if member.is_self {
            return Some(self.own.clone());
        }
        let Some(announced) = member.metadata.app.address.as_deref() else {
            return Some(self.tunnels.to(member));
        };
        let address = self.look_up(announced)?;
        if is_on_host_of(address, member.peer) || self.is_allowed(address.ip()) {
            return Some(address.into());
        }
        if self
            .refused
            .insert((member.id.clone(), announced.to_owned()))
        {
            warn!(
                node = %member.id, address = announced, host = %member.peer.ip(),
                "a member's app is neither on its own host nor in a network of [proxy] app_networks; its node gets no requests"
            );
        }
        None
    }

    /// The current address of a server, if it resolves and `judge` allows it.
    pub(super) fn of_server(
        &mut self,
        server: &Server,
        judge: impl FnOnce(SocketAddr) -> Result<(), AddressFault>,
    ) -> Option<SocketAddr> {
        let registered = server.registration.address.to_string();
        let address = self.look_up(&registered)?;
        match judge(address) {
            // An agent has since announced this address as its app, but it is still a valid server.
            Ok(()) | Err(AddressFault::App { .. }) => Some(address),
            Err(fault) => {
                if self.refused.insert((server.id.clone(), registered)) {
                    warn!(
                        node = %server.id, %address, %fault,
                        "a server's address cannot be used; it gets no requests"
                    );
                }
                None
            }
        }
    }

    /// Waits until a name has resolved, or is to be resolved again.
    pub(super) async fn resolved(&mut self) {
        self.names.resolved().await;
    }

    /// Drops cached entries for addresses that are no longer announced or registered.
    pub(super) fn forget_all_but(&mut self, members: &Members, servers: &Servers) {
        let announced = members
            .iter()
            .filter_map(|member| Some((&member.id, member.metadata.app.address.clone()?)));
        let registered = servers
            .iter()
            .map(|server| (&server.id, server.registration.address.to_string()));
        let wanted: HashSet<(&NodeId, String)> = announced.chain(registered).collect();
        self.names
            .retain(|name| wanted.iter().any(|(_, wanted)| wanted == name));
        self.refused
            .retain(|(id, name)| wanted.contains(&(id, name.clone())));
    }

    /// Whether any member may announce an app at `ip`. Addresses that are invalid for a server are
    /// rejected even inside an allowed network.
    fn is_allowed(&self, ip: IpAddr) -> bool {
        let ip = ip.to_canonical();
        judge_ip(ip).is_ok() && self.allowed.iter().any(|network| network.contains(&ip))
    }

    fn look_up(&mut self, host_port: &str) -> Option<SocketAddr> {
        match self.names.look_up(host_port) {
            Lookup::Found(address) => Some(address),
            Lookup::Pending | Lookup::Failed => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::SystemTime;

    use basic_membership::{Directive, Incarnation, MemberState, Metadata};

    use super::*;
    use basic_peer::{Credentials, PeerKeys};

    /// As seen by an agent whose own app is at 127.0.0.1:1.
    fn targets() -> Targets {
        let keys = [PeerKeys::derive(b"one secret")];
        let credentials = Credentials::from_keys(&keys, "c1", "n9").unwrap();
        let connector = Connector::new(&credentials, Connector::TIMEOUT_DEFAULT);
        let allowed = ["10.7.0.0/16", "100.64.0.0/10"];
        let allowed = allowed.map(|network| network.parse().unwrap()).to_vec();
        Targets::new(at("127.0.0.1:1"), allowed, connector, Handle::current())
    }

    fn at(address: &str) -> Target {
        Target::Tcp(address.parse().unwrap())
    }

    fn member(id: &str, host: &str, app: &str) -> Member {
        let mut metadata = Metadata::new(1);
        metadata.app.address = Some(app.to_owned());
        Member {
            id: id.parse().unwrap(),
            incarnation: Incarnation(1),
            state: MemberState::Active,
            since: SystemTime::UNIX_EPOCH,
            peer: format!("{host}:9400").parse().unwrap(),
            metadata: Arc::new(metadata),
            live: true,
            directive: Directive::default(),
            clock_offset: None,
            heartbeat_age: None,
            phi: None,
            is_self: false,
        }
    }

    #[tokio::test]
    async fn an_app_address_on_another_host_is_refused() {
        let mut targets = targets();
        let own = member("n1", "10.0.0.1", "10.0.0.1:8080");
        assert_eq!(targets.of(&own), Some(at("10.0.0.1:8080")));
        for elsewhere in [
            "169.254.169.254:80",
            "100.100.100.200:80",
            "10.0.0.2:8080",
            "127.0.0.1:8080",
        ] {
            assert_eq!(
                targets.of(&member("n1", "10.0.0.1", elsewhere)),
                None,
                "{elsewhere}"
            );
        }
        let allowed = member("n1", "10.0.0.1", "10.7.1.2:8080");
        assert_eq!(targets.of(&allowed), Some(at("10.7.1.2:8080")));
    }

    #[tokio::test]
    async fn a_member_that_advertises_the_app_of_another_does_not_affect_it() {
        let mut targets = targets();
        let victim = member("n1", "10.0.0.1", "10.0.0.1:8080");
        let impostor = member("n2", "10.0.0.2", "10.0.0.1:8080");
        let expected = Some(at("10.0.0.1:8080"));
        assert_eq!(targets.of(&victim), expected);
        assert_eq!(targets.of(&impostor), None);
        assert_eq!(targets.of(&victim), expected);
    }

    #[tokio::test]
    async fn a_remote_app_without_an_address_is_tunnelled_and_the_local_one_is_direct() {
        let mut targets = targets();
        let mut member = member("n1", "10.0.0.1", "");
        Arc::make_mut(&mut member.metadata).app.address = None;
        let behind = targets.of(&member).unwrap();
        assert_eq!(behind.to_string(), "the agent of n1 at 10.0.0.1:9400");
        assert_eq!(targets.of(&member), Some(behind), "it stays the same place");
        member.is_self = true;
        assert_eq!(targets.of(&member), Some(at("127.0.0.1:1")));
    }

    #[tokio::test]
    async fn a_server_is_reached_at_its_registered_address_unless_that_is_forbidden() {
        let mut targets = targets();
        let server = crate::testing::server("s1", None);
        let registered = Some("10.0.0.9:8080".parse().unwrap());
        assert_eq!(targets.of_server(&server, |_| Ok(())), registered);
        let fault = AddressFault::LinkLocal("169.254.169.254".parse().unwrap());
        assert_eq!(targets.of_server(&server, |_| Err(fault)), None);
        targets.forget_all_but(&Members::default(), &Servers::default());
        assert!(targets.refused.is_empty());
    }
}
