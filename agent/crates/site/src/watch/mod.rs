//! Reports, while the agent runs, the site's addresses that do not work on every node.
//!
//! `server` follows the web server's files, and `keeper` keeps it running. `network` follows the firewall.

mod keeper;
mod network;
mod server;

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use basic_agent_cluster::advice::{is_dismissed, with_dismissal};
use basic_agent_cluster::instrumentation::{Encoder, Monitored};
use basic_agent_cluster::os::addresses;
use basic_agent_cluster::rpc::Rpc;
use basic_agent_config::{Config, Loaded, WITNESS_LABEL};
use basic_agent_types::finding::{Finding, Kind};
use basic_agent_types::public::AddressList;
use basic_membership::{Cluster, MemberState};
use futures_util::future::{OptionFuture, join_all};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use self::keeper::Keeper;
use super::dns;
pub use super::listeners::Listener;
use super::listeners::{self, SiteAddress};
pub use server::{Presenter, ServerWatch, SiteCertificate};

/// How often the times of the web server's files are compared.
const FILES_INTERVAL: Duration = Duration::from_secs(5);
const DNS_INTERVAL: Duration = Duration::from_secs(30);

/// What the reports are made from.
pub struct Parts {
    /// Learns whether the web server works.
    pub conditions: basic_agent_cluster::conditions::Conditions,
    /// `[app] dismiss` and `[public] names` can be reloaded.
    pub settings: watch::Receiver<Loaded>,
    /// The membership.
    pub cluster: Cluster,
    /// Reaches the other nodes.
    pub rpc: Rpc,
    /// The ports that the inspection has found.
    pub listeners: watch::Receiver<Vec<Listener>>,
    /// Gets the bans of the other hosts' firewalls.
    pub bans: Arc<super::bans::KnownBans>,
    /// The web server.
    pub server: Arc<ServerWatch>,
}

/// This node's view of the site's addresses.
pub struct SiteWatch {
    parts: Parts,
    keeper: Option<Keeper>,
    network: Arc<Mutex<network::Network>>,
    /// The findings that the last two checks of the names agree on.
    of_names: Mutex<Vec<Finding>>,
}

impl SiteWatch {
    /// Also begins to serve other agents' calls.
    pub fn new(parts: Parts) -> Arc<Self> {
        let cluster = parts.cluster.clone();
        parts
            .rpc
            .handle(dns::OWN_ADDRESSES, move |mut asked: Vec<IpAddr>| {
                let advertised = cluster
                    .members()
                    .iter()
                    .find(|member| member.is_self)
                    .map(|member| member.peer.ip());
                asked.truncate(dns::RECORDS_MAX);
                asked.retain(|address| Some(*address) == advertised || addresses::is_own(*address));
                std::future::ready(Ok(asked))
            });
        let keeper = Keeper::of(&parts.settings.borrow().config, parts.conditions.clone());
        Arc::new(Self {
            network: network::Network::serve(&parts),
            parts,
            keeper,
            of_names: Mutex::default(),
        })
    }

    /// Never returns.
    pub async fn run(self: Arc<Self>) {
        let following = async {
            loop {
                sleep(FILES_INTERVAL).await;
                self.refresh().await;
            }
        };
        let keeping = OptionFuture::from(self.keeper.as_ref().map(Keeper::run));
        tokio::join!(
            following,
            keeping,
            self.keep_checking_names(),
            self.keep_rules(),
            self.follow_firewall()
        );
    }

    /// Starts the web server if it is down.
    ///
    /// # Errors
    /// Why it is still down.
    pub async fn ensure_server_runs(&self) -> Result<(), String> {
        if let Some(cause) = self.network.lock().rules_error.clone() {
            return Err(format!(
                "it lacks the kernel's rules for passthrough: {cause}"
            ));
        }
        match &self.keeper {
            Some(keeper) => keeper.ensure_running().await,
            None => Ok(()),
        }
    }

    /// Reads the web server's files again, if they have changed.
    pub async fn refresh(&self) {
        let server = self.parts.server.clone();
        // A panic has been logged, and the next call tries again.
        let _ = spawn_blocking(move || server.refresh()).await;
    }

    /// The files that define the app's sites now.
    pub async fn site_files(&self) -> BTreeSet<PathBuf> {
        self.refresh().await;
        self.parts.server.site_files()
    }

    /// The files to which the web server logs its requests.
    pub fn access_logs(&self) -> Vec<PathBuf> {
        self.parts
            .server
            .configuration()
            .iter()
            .flat_map(|server| server.access_logs())
            .collect()
    }

    /// The ports at which clients reach the app on this host.
    pub fn addresses(&self) -> AddressList {
        let items = self
            .all(&self.settings())
            .into_iter()
            .map(|address| address.status);
        AddressList {
            items: items.collect(),
            ..AddressList::default()
        }
    }

    fn all(&self, settings: &Config) -> Vec<SiteAddress> {
        let configuration = self.parts.server.configuration();
        listeners::addresses(
            settings,
            &self.parts.listeners.borrow(),
            configuration.as_deref(),
        )
    }

    async fn keep_checking_names(&self) {
        let mut before = Vec::new();
        loop {
            let settings = self.settings();
            let mut ports = self
                .all(&settings)
                .into_iter()
                .map(|address| address.status)
                .filter(|status| status.on_every_node);
            let port = ports
                .next()
                .map_or(settings.proxy.listen.port(), |status| status.port);
            let names = settings.public.names.iter();
            let checks =
                names.map(|name| dns::check(&self.parts.rpc, name, port, self.has_standbys()));
            let found = Vec::from_iter(join_all(checks).await.into_iter().flatten());
            let has_lasted = |now: &&Finding| {
                before
                    .iter()
                    .any(|earlier: &Finding| earlier.fact == now.fact)
            };
            let lasting = Vec::from_iter(found.iter().filter(has_lasted).cloned());
            // A new finding is confirmed or dropped soon.
            let is_settled = lasting.len() == found.len();
            *self.of_names.lock() = lasting;
            before = found;
            sleep(if is_settled {
                DNS_INTERVAL
            } else {
                FILES_INTERVAL
            })
            .await;
        }
    }

    fn has_standbys(&self) -> bool {
        let members = self.parts.cluster.members();
        let mut others = members
            .iter()
            .filter(|member| !member.is_self && member.state != MemberState::Removed);
        others.any(|member| !member.metadata.labels.contains_key(WITNESS_LABEL))
    }

    fn settings(&self) -> Config {
        self.parts.settings.borrow().config.clone()
    }

    /// Other ports are only listed by `status`, unless the operator has asked for all addresses to work everywhere.
    fn on_one_host(&self, settings: &Config) -> Vec<Finding> {
        let node = &self.parts.cluster.identity().id;
        let is_reported = |address: &SiteAddress| {
            !address.status.on_every_node && (address.is_entry || settings.is_public())
        };
        let finding = |SiteAddress { status, .. }| {
            let fact = format!(
                "port {} of {} on {node} serves the site only while {node} is the writer",
                status.port, status.owner
            );
            let finding = Finding::warning(Kind::AddressOnOneHost, fact)
                .about(node)
                .subject(format!("port:{}", status.port))
                .cause("the app moves with the writer, as in every deployment, and visitors of that port then get errors")
                .next("run `sudo basic-agent configure --public` on the writer, which makes the port work on every node");
            with_dismissal(finding)
        };
        let all = self
            .all(settings)
            .into_iter()
            .filter(|_| self.has_standbys());
        all.filter(is_reported).map(finding).collect()
    }
}

impl Monitored for SiteWatch {
    fn findings(&self) -> Vec<Finding> {
        let settings = self.settings();
        let mut findings = self.on_one_host(&settings);
        findings.extend(self.of_names.lock().iter().cloned());
        findings.retain(|finding| !is_dismissed(finding, &settings.dismiss));
        let node = self.parts.cluster.identity().id.as_str();
        findings.extend(self.parts.server.finding(node));
        findings.extend(self.network_findings(&settings));
        findings.extend(self.keeper.as_ref().and_then(|keeper| keeper.finding(node)));
        findings
    }

    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        let addresses = self.addresses().items;
        encoder.gauge(
            "addresses_on_one_host",
            "Ports of the app on this host that work only while it is the writer.",
            addresses
                .iter()
                .filter(|address| !address.on_every_node)
                .count(),
        )
    }
}

impl fmt::Debug for SiteWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SiteWatch").finish_non_exhaustive()
    }
}
