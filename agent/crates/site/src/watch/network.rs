//! Reports the ports that admit more clients than the one server did, and missing rules of passthrough.
//! It also fetches the other hosts' bans.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use basic_agent_config::Config;
use basic_agent_types::finding::{Finding, Kind};
use basic_os::host::signals::Validity;
use basic_os::host::sockets::has_ipv6;
use basic_os::pace;
use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use tracing::debug;

use super::{Parts, SiteWatch};
use crate::bans::{OwnRules, Report};
use crate::firewall::{Family, Firewall};
use crate::helper;
use crate::openings::{self, Opening};
use crate::rules::Rules;
use basic_agent_cluster::advice::with_dismissal;
use basic_os::host::units::run;

/// Returns the site's ports that a node's firewall limits.
const LIMITED: &str = "site.limited-ports.1";
/// Returns a node's bans, unless their version is the one that the caller has.
const BANS: &str = "site.bans.1";
/// Tells a node that the caller's bans have changed.
const BANS_CHANGED: &str = "site.bans-changed.1";
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the other nodes are asked. Reading the firewall starts several programs, so that is done this often only
/// while a port is open.
const INTERVAL: Duration = Duration::from_secs(15);
const UNSIGNALLED_INTERVAL: Duration = Duration::from_secs(600);
/// Only passthrough's keeper sees a rule that is typed in. This asks a node to read its firewall again.
const REREAD: &str = "site.reread-firewall.1";
/// Without the keeper, the end of a ban may have no signal, and must not be overlooked for long.
const BAN_AGE_MAX: Duration = Duration::from_secs(120);
/// How often a firewall is read whose bans change without any signal.
const SILENT_CHANGE_INTERVAL: Duration = Duration::from_secs(10);
const RULES_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Network {
    /// `None` until it has been read.
    firewall: Option<Arc<Firewall>>,
    limited_here: BTreeSet<u16>,
    limited_elsewhere: BTreeSet<u16>,
    has_ipv6: bool,
    /// `None` until they have been read.
    bans: Option<Report>,
    has_peer_news: bool,
    /// The time for which `firewall` is true.
    validity: Option<Validity>,
    /// Why the rules of passthrough are not in place.
    pub(super) rules_error: Option<String>,
}

impl Network {
    pub(super) fn serve(parts: &Parts) -> Arc<Mutex<Self>> {
        let network = Arc::new(Mutex::new(Self::default()));
        let asked = network.clone();
        parts.rpc.handle(REREAD, move |()| {
            asked.lock().validity = None;
            std::future::ready(Ok(()))
        });
        let asked = network.clone();
        parts.rpc.handle(LIMITED, move |()| {
            std::future::ready(Ok(asked.lock().limited_here.clone()))
        });
        let asked = network.clone();
        parts.rpc.handle(BANS, move |known: Option<String>| {
            let network = asked.lock();
            let news = network
                .bans
                .as_ref()
                .filter(|own| Some(&own.version) != known.as_ref());
            std::future::ready(Ok(news.cloned()))
        });
        let asked = network.clone();
        parts.rpc.handle(BANS_CHANGED, move |()| {
            asked.lock().has_peer_news = true;
            std::future::ready(Ok(()))
        });
        network
    }

    /// Whether the firewall of this host or of another has changed.
    fn take_news(&mut self) -> bool {
        std::mem::take(&mut self.has_peer_news)
            || self.validity.take_if(|own| !own.lasts()).is_some()
    }
}

impl SiteWatch {
    /// Returns at once without passthrough.
    pub(super) async fn keep_rules(&self) {
        let Some(rules) = Rules::of(&self.settings()) else {
            return;
        };
        let mut were_in_place = false;
        loop {
            let rules = rules.clone();
            let kept = spawn_blocking(move || helper::keep(&rules))
                .await
                .map_err(std::io::Error::from)
                .flatten();
            if !std::mem::replace(&mut were_in_place, kept.is_ok()) && kept.is_ok() {
                self.end_direct_connections().await;
            }
            self.network.lock().rules_error = kept.err().map(|error| error.to_string());
            sleep(RULES_INTERVAL).await;
        }
    }

    /// A connection from before the rules passes by the agent for as long as it lasts. A graceful reload ends it.
    async fn end_direct_connections(&self) {
        let Some(server) = self.settings().public.server.clone() else {
            return;
        };
        let reload =
            move || run(&["systemctl", "--no-block", "reload", "--", &server.unit]).is_ok();
        if !spawn_blocking(reload).await.unwrap_or(false) {
            debug!("the web server was not reloaded; one that does not run has no connections");
        }
    }

    /// Returns at once unless this is a service of root's, which alone can read the firewall.
    pub(super) async fn follow_firewall(&self) {
        while std::env::var_os("STATE_DIRECTORY").is_some() && rustix::process::geteuid().is_root()
        {
            let settings = self.settings();
            let server = self.parts.server.configuration();
            if settings.is_public()
                || openings::of_proxy(&settings, server.as_deref(), &Firewall::default()).is_some()
            {
                self.read_firewall(&settings).await;
            }
            if !self.openings(&settings).is_empty() {
                // The operator may correct it on any host. A node that misses the call gets the next.
                self.network.lock().validity = None;
                self.parts
                    .rpc
                    .call_all::<()>(REREAD, &(), CALL_TIMEOUT)
                    .await;
            }
            let due = Instant::now() + INTERVAL;
            let step = if settings.is_public() {
                RULES_INTERVAL
            } else {
                INTERVAL
            };
            loop {
                pace::tick(step).await;
                if self.network.lock().take_news() || Instant::now() >= due {
                    break;
                }
            }
        }
    }

    /// A node's bans stand while it does not respond, and end when it is down, because nobody could lift them then.
    async fn fetch_bans(&self) {
        let known = &self.parts.bans.peers;
        let members = self.parts.cluster.members();
        let peers = Vec::from_iter(
            members
                .iter()
                .filter(|member| !member.is_self && member.is_present()),
        );
        known
            .write()
            .retain(|node, _| peers.iter().any(|peer| peer.id.as_str() == node));
        for peer in peers {
            let node = peer.id.as_str();
            let version = known.read().get(node).map(|report| report.version.clone());
            match self
                .parts
                .rpc
                .call(peer, BANS, &version, CALL_TIMEOUT)
                .await
            {
                Ok(Some(report)) => drop(known.write().insert(node.to_owned(), report)),
                Ok(None) => {}
                Err(error) => debug!(%error, node, "cannot fetch a node's bans"),
            }
        }
    }

    pub(super) fn network_findings(&self, settings: &Config) -> Vec<Finding> {
        let node = self.parts.cluster.identity().id.as_str();
        let opened = |opening: Opening| {
            let finding = Finding::error(Kind::PortOpened, format!("on {node}, {}", opening.fact))
                .cause("clients get in whom the one server kept out");
            with_dismissal(
                finding
                    .about(node)
                    .subject(opening.subject)
                    .next(opening.remedy),
            )
        };
        let inactive = self.network.lock().rules_error.clone().map(|cause| {
            Finding::error(Kind::PassthroughInactive, format!("{node} lacks the kernel's rules for passthrough, so its visitors are not forwarded, and their responses are not held"))
                .about(node).cause(cause).next("remove the cause, and the agent loads the rules again")
        });
        self.openings(settings)
            .into_iter()
            .map(opened)
            .chain(inactive)
            .collect()
    }

    fn openings(&self, settings: &Config) -> Vec<Opening> {
        let network = self.network.lock();
        let Some(firewall) = &network.firewall else {
            return Vec::from_iter(openings::of_proxy(settings, None, &Firewall::default()));
        };
        let mut all = openings::of_ports(
            settings,
            firewall,
            &self.parts.listeners.borrow(),
            &network.limited_elsewhere,
            network.has_ipv6,
        );
        all.extend(openings::of_proxy(
            settings,
            self.parts.server.configuration().as_deref(),
            firewall,
        ));
        all
    }

    /// After a failure, what was read last stands.
    async fn read_own_firewall(&self, settings: &Config) {
        let mut validity = Validity::begin(UNSIGNALLED_INTERVAL);
        helper::follow_firewall(&mut validity);
        self.network.lock().validity = Some(validity);
        let ports = settings.public_ports();
        let reading = spawn_blocking(move || {
            let firewall = helper::firewall()?;
            let report = Report::of(firewall.bans(ports.clone()), firewall.unlisted(ports));
            Ok((report, Arc::new(firewall)))
        });
        let (report, firewall) = match reading.await.map_err(std::io::Error::from).flatten() {
            Ok(read) => read,
            Err(error) => return debug!(%error, "cannot read the firewall"),
        };
        let mut ports = Vec::from_iter(settings.public_ports());
        ports.retain(|port| !settings.dismiss.contains(&format!("firewall:{port}")));
        *self.parts.bans.own.write() = OwnRules {
            firewall: firewall.clone(),
            ports,
        };
        let has_bans = report
            .bans
            .values()
            .any(|clients| clients.ranges().next().is_some());
        let version = report.version.clone();
        let limited = settings
            .public_ports()
            .into_iter()
            .filter(|port| firewall.limits(*port, Family::V4));
        let before = {
            let mut network = self.network.lock();
            if let Some(validity) = &mut network.validity {
                if firewall.changes_silently && settings.is_public() {
                    validity.limit_to(SILENT_CHANGE_INTERVAL);
                } else if has_bans && !settings.public.is_passthrough() {
                    validity.limit_to(BAN_AGE_MAX);
                }
            }
            network.limited_here = limited.collect();
            network.firewall = Some(firewall);
            network.bans.replace(report)
        };
        if before.is_none_or(|before| before.version != version) {
            // A node that misses the call asks by itself a little later.
            self.parts
                .rpc
                .call_all::<()>(BANS_CHANGED, &(), CALL_TIMEOUT)
                .await;
        }
    }

    /// Brings what is known about the firewalls of all hosts up to date.
    async fn read_firewall(&self, settings: &Config) {
        if !self
            .network
            .lock()
            .validity
            .as_ref()
            .is_some_and(Validity::lasts)
        {
            self.read_own_firewall(settings).await;
        }
        self.fetch_bans().await;
        let responses = self
            .parts
            .rpc
            .call_all::<BTreeSet<u16>>(LIMITED, &(), CALL_TIMEOUT)
            .await;
        let mut network = self.network.lock();
        network.limited_elsewhere = responses
            .into_iter()
            .flat_map(|(_, ports)| ports)
            .flatten()
            .collect();
        network.has_ipv6 = has_ipv6();
    }
}
