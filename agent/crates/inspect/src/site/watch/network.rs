//! Reports the ports that admit more clients than the one server did, and missing rules of passthrough.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use basic_agent_api_types::exact::{Finding, Kind};
use basic_agent_config::Settings;
use basic_agent_host::signals::Validity;
use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::debug;

use super::{Parts, SiteWatch};
use crate::findings::with_dismissal;
use crate::site::firewall::{Family, Firewall};
use crate::site::helper;
use crate::site::openings::{self, Opening};
use crate::site::rules::Rules;
use crate::sockets::has_ipv6;
use basic_agent_host::units::run;

/// Returns the site's ports that a node's firewall limits.
const LIMITED: &str = "site.limited-ports.1";
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Reading the firewall starts several programs, so it is done this often only while it changes, or a port is open.
const INTERVAL: Duration = Duration::from_secs(15);
const UNSIGNALLED_INTERVAL: Duration = Duration::from_secs(600);
/// Only passthrough's keeper sees a rule that is typed in. This asks a node to read its firewall again.
const REREAD: &str = "site.reread-firewall.1";
const RULES_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Network {
    /// `None` until it has been read.
    firewall: Option<Firewall>,
    limited_here: BTreeSet<u16>,
    limited_elsewhere: BTreeSet<u16>,
    has_ipv6: bool,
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
        network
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
        let Some(server) = self.settings().public.front.clone() else {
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
            sleep(INTERVAL).await;
        }
    }

    pub(super) fn network_findings(&self, settings: &Settings) -> Vec<Finding> {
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

    fn openings(&self, settings: &Settings) -> Vec<Opening> {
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
    async fn read_firewall(&self, settings: &Settings) {
        if !self
            .network
            .lock()
            .validity
            .as_ref()
            .is_some_and(Validity::lasts)
        {
            let mut validity = Validity::begin(UNSIGNALLED_INTERVAL);
            helper::follow_firewall(&mut validity);
            self.network.lock().validity = Some(validity);
            let firewall = match spawn_blocking(helper::firewall)
                .await
                .map_err(std::io::Error::from)
                .flatten()
            {
                Ok(firewall) => firewall,
                Err(error) => return debug!(%error, "cannot read the firewall"),
            };
            let limited = settings
                .public_ports()
                .into_iter()
                .filter(|port| firewall.limits(*port, Family::V4));
            let mut network = self.network.lock();
            network.limited_here = limited.collect();
            network.firewall = Some(firewall);
        }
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
