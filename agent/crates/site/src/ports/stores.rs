//! Forwards the loopback addresses of each of `[stores.NAME]` to the one node that keeps the store.
//!
//! Unlike a service, a store never moves, so a client does not wait for it. The keeping node binds nothing, and only
//! connects its peers' clients to the store.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use basic_agent_cluster::os::addresses::is_missing;
use basic_agent_cluster::tunnel::port_relay;
use basic_agent_config::StoreSettings;
use basic_agent_types::finding::{Finding, Kind};
use basic_balancer::Stream;
use basic_membership::Member;
use futures_util::future::join_all;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use super::{CONNECT_TIMEOUT, Forwarder, refusal, socket};

/// Some stores log every connection, so they are probed seldom.
const PROBE_INTERVAL: Duration = Duration::from_secs(15);
const PROBE_INTERVAL_FAILING: Duration = Duration::from_secs(2);
/// A store may fail for this long without a finding, as while its host's agent restarts.
const SILENCE_GRACE: Duration = Duration::from_secs(5);

impl Forwarder {
    /// Never returns. The app needs its stores until it has stopped, so this outlasts [`Forwarder::run`].
    pub async fn serve_stores(self: Arc<Self>) {
        let foreign = self.stores.values().filter(|store| !self.keeps(store));
        let addresses = foreign.flat_map(|store| &store.addresses);
        // A host without IPv6 lacks `::1`, and then no client can use that address either.
        let addresses = addresses.filter(|address| !is_missing(address.ip()));
        let serving = join_all(addresses.map(|address| self.serve_store(*address)));
        let probing = self.stores.iter();
        let probing = join_all(probing.map(|(name, store)| self.keep_probing(name, store)));
        tokio::join!(serving, probing);
        std::future::pending::<()>().await;
    }

    /// Returns a clause for each store that the app cannot reach from this node.
    pub async fn check_stores(&self) -> Vec<String> {
        let mut causes = Vec::new();
        for (name, store) in &self.stores {
            if let Err(error) = self.probe(store).await {
                let node = &store.node;
                causes.push(format!(
                    "it cannot reach the store {name} on {node}: {error}"
                ));
            }
        }
        causes
    }

    /// The store that has this port, with its name and its address.
    pub(super) fn store_at(&self, port: u16) -> Option<(&str, &StoreSettings, SocketAddr)> {
        let mut stores = self.stores.iter();
        stores.find_map(|(name, store)| Some((name.as_str(), store, store.address_with(port)?)))
    }

    /// Connects a peer's client at `from`. The store takes it for a local one, so it must be local on its own host.
    pub(super) async fn admit_to_store(
        &self,
        store: &StoreSettings,
        address: SocketAddr,
        from: IpAddr,
    ) -> io::Result<Box<dyn Stream>> {
        if !self.keeps(store) {
            Err(refusal("another node keeps that store"))
        } else if !from.is_loopback() {
            Err(refusal("only clients on loopback may reach a store"))
        } else {
            self.connect_to_store(store, address).await
        }
    }

    /// Fails unless each of the store's addresses on this host leads to it.
    pub(super) async fn probe(&self, store: &StoreSettings) -> io::Result<()> {
        for address in &store.addresses {
            if self.closed.lock().contains_key(&address.port()) {
                return Err(refusal("its port is not forwarded on this node"));
            }
            self.connect_to_store(store, *address).await?;
        }
        Ok(())
    }

    pub(super) fn store_findings(&self) -> Vec<Finding> {
        let own = &self.parts.cluster.identity().id;
        let silent = self.silent_stores.lock();
        let finding = |(name, store): (&String, &StoreSettings)| {
            let (cause, since) = silent.get(name)?;
            let node = &store.node;
            let fact = format!("{own} cannot reach the store {name} on {node}");
            let finding = Finding::error(Kind::StoreUnreachable, fact)
                .about(own)
                .subject(format!("store {name}"))
                .cause("the store has no other copy, so the requests that need it fail")
                .evidence(cause)
                .next(format!(
                    "start the store and the agent on {node}. If that host is lost, restore the store on another, and run `sudo basic-agent configure --set stores.{name}.node=NODE`"
                ));
            (since.elapsed() > SILENCE_GRACE).then_some(finding)
        };
        self.stores.iter().filter_map(finding).collect()
    }

    fn keeps(&self, store: &StoreSettings) -> bool {
        self.parts.cluster.identity().id.as_str() == store.node
    }

    /// The keeping node, unless it is known to be down.
    fn keeper(&self, store: &StoreSettings) -> Option<Member> {
        let members = self.parts.cluster.members();
        let is_keeper = |member: &&Member| member.id.as_str() == store.node && member.is_present();
        members.iter().find(is_keeper).cloned()
    }

    async fn connect_to_store(
        &self,
        store: &StoreSettings,
        address: SocketAddr,
    ) -> io::Result<Box<dyn Stream>> {
        let connecting = async {
            if self.keeps(store) {
                let server = TcpStream::connect(address).await?;
                server.set_nodelay(true)?;
                return Ok(Box::new(server) as Box<dyn Stream>);
            }
            let keeper = self.keeper(store);
            let keeper = keeper.ok_or_else(|| refusal("the node that keeps it is down"))?;
            let tunnels = &self.parts.tunnels;
            tunnels.connect(&keeper, address.port(), address.ip()).await
        };
        timeout(CONNECT_TIMEOUT, connecting).await?
    }

    /// Never returns.
    async fn serve_store(self: &Arc<Self>, address: SocketAddr) {
        let listener = self.bind(address, socket).await;
        loop {
            let runtime = self.threads.next_runtime();
            let (mut client, descriptors) = self.accept(&listener, &runtime).await;
            let this = self.clone();
            runtime.spawn(async move {
                if let Err(error) = this.forward_to_store(&mut client, address).await {
                    debug!(%error, %address, "a connection to a store has failed");
                    // A reset keeps the client from taking a part of a response for the whole.
                    let _ = socket2::SockRef::from(&client).set_linger(Some(Duration::ZERO));
                }
                drop(descriptors);
            });
        }
    }

    async fn forward_to_store(
        &self,
        client: &mut TcpStream,
        address: SocketAddr,
    ) -> io::Result<()> {
        client.set_nodelay(true)?;
        let found = self.store_at(address.port());
        let (_, store, _) = found.ok_or_else(|| refusal("no setting names that port"))?;
        let relaying = async {
            let mut server = Box::pin(self.connect_to_store(store, address)).await?;
            port_relay::run(
                client,
                &mut server,
                pin!(std::future::pending()),
                None,
                &self.transfers,
            )
            .await
        };
        // A host that has lost its power closes no connection, so its clients would wait for TCP's timeout.
        let mut members = self.parts.cluster.watch();
        let lost =
            async { while self.keeper(store).is_some() && members.changed().await.is_ok() {} };
        tokio::select! {
            outcome = relaying => outcome,
            () = lost => Err(refusal("the node that keeps it is down")),
        }
    }

    /// Never returns.
    async fn keep_probing(&self, name: &str, store: &StoreSettings) {
        loop {
            let interval = match self.probe(store).await {
                Ok(()) => {
                    self.silent_stores.lock().remove(name);
                    PROBE_INTERVAL
                }
                Err(error) => {
                    let mut silent = self.silent_stores.lock();
                    let since = silent
                        .get(name)
                        .map_or_else(Instant::now, |(_, since)| *since);
                    silent.insert(name.to_owned(), (error.to_string(), since));
                    PROBE_INTERVAL_FAILING
                }
            };
            sleep(interval).await;
        }
    }
}
