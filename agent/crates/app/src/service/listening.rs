//! Makes a service without a health check ready when its ports accept connections.
//!
//! No setting names those ports. The agent notes which ones the service opens after a start, in a record that all nodes
//! share, and expects as many after the next start on any node. Their numbers may differ from host to host.

use std::collections::BTreeSet;
use std::io;
use std::time::{Duration, Instant};

use basic_agent_cluster::records::Table;
use basic_agent_types::autopilot::ServiceKind;
use basic_os::host::sockets::{listeners_beside, listening_ports};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::{debug, info, warn};

use super::Service;
use crate::life_cycle::{Opening, expected_start};

/// The keys are the services' names.
const TABLE: Table = Table::new("agent.state.service-ports");
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Usual {
    /// The unit, the container or the executable. Another program under the same name has other ports.
    program: String,
    ports: BTreeSet<u16>,
    /// From the launch until the last of them was open.
    took: Duration,
}

/// A service's ports, and the inodes of all listening sockets at that time.
struct Seen {
    listeners: BTreeSet<u64>,
    ports: BTreeSet<u16>,
}

impl Service {
    /// Whether the node's visitors may depend on it.
    pub fn delays_node(&self) -> bool {
        // Where the app runs on all nodes, a new writer goes on serving while its own services start.
        let starts_with_app = self.context.is_app_on_writer() || !self.is_on_writer();
        self.is_checked() || starts_with_app && !self.usual().ports.is_empty()
    }

    /// Whether the node's visitors wait for its ports now.
    pub(crate) fn is_opening(&self, now: Instant) -> bool {
        let life = self.state.borrow().life.clone();
        life.starting_since().is_some()
            && life
                .opening()
                .is_some_and(|opening| now < opening.holds_until)
            && self.delays_node()
    }

    /// What a start that begins now must wait for.
    pub(super) fn opening(&self) -> Option<Opening> {
        let Usual { ports, took, .. } = self.usual();
        let numbers = Vec::from_iter(ports.iter().map(u16::to_string)).join(" and ");
        let start_timeout = self.context.start_timeout();
        let hold = if self.context.is_app_on_writer() {
            expected_start(took, start_timeout)
        } else {
            start_timeout
        };
        let cause = format!(
            "it does not accept connections on port {numbers}, as it did before; if that is intended, add \"port:{}\" to [app] dismiss",
            ports.last()?
        );
        Some(Opening {
            cause,
            holds_until: Instant::now() + hold,
        })
    }

    /// Returns only if it cannot have ports that anybody waits for.
    pub(super) async fn watch_ports(&self) {
        if self.kind != ServiceKind::Service || self.has_schedule {
            return;
        }
        loop {
            self.until(|state| state.life.is_up() && !state.life.is_checked())
                .await;
            let epoch = self.state.borrow().life.epoch();
            let following = async {
                self.follow_ports().await;
                std::future::pending::<()>().await;
            };
            tokio::select! {
                biased;
                () = self.until(|state| state.life.epoch() != epoch) => {}
                () = following => {}
            }
        }
    }

    /// Follows one process until it is ready, and the time for a start has passed.
    async fn follow_ports(&self) {
        let launched = Instant::now();
        let mut most = 0;
        let mut seen = None;
        loop {
            let usual = self.usual();
            let is_late = launched.elapsed() >= self.context.start_timeout();
            let ports = match self.open_ports(usual.ports.clone(), &mut seen).await {
                Ok(ports) => ports,
                Err(error) => {
                    debug!(%error, service = self.name, "cannot see a service's ports, so it is ready once it runs");
                    return self.update(|state| state.life.listen(Instant::now(), Duration::ZERO));
                }
            };
            let took = launched.elapsed();
            let was_opening = self.state.borrow().life.opening().is_some();
            // A new version may have fewer ports than the old one.
            let is_open = ports.len() >= usual.ports.len() || is_late && !ports.is_empty();
            if is_open && (was_opening || ports.len() > most) {
                most = ports.len();
                self.update(|state| state.life.listen(Instant::now(), took));
            }
            let is_opening = was_opening && !is_open;
            if ports.len() > usual.ports.len() || was_opening && is_open && !is_late {
                self.note_usual(Usual {
                    ports,
                    took,
                    ..usual
                })
                .await;
            } else if is_late && !is_opening && ports.len() < usual.ports.len() {
                self.note_usual(Usual { ports, ..usual }).await;
            }
            if is_late && !is_opening {
                return;
            }
            let backoff = if is_opening { took / 20 } else { took / 3 };
            sleep(backoff.clamp(POLL_INTERVAL, 50 * POLL_INTERVAL)).await;
        }
    }

    /// Finding the owners of sockets takes a look at every process, so `seen` stands while the host has the same ones.
    async fn open_ports(
        &self,
        expected: BTreeSet<u16>,
        seen: &mut Option<Seen>,
    ) -> io::Result<BTreeSet<u16>> {
        let unit = self.unit().map(str::to_owned);
        let pid = self
            .state
            .borrow()
            .pid
            .ok_or_else(|| io::Error::other("it has no main process"))?;
        // The ports that another node has noted may belong to that node's service, if both are on one host.
        let expected = if unit.is_some() {
            expected
        } else {
            BTreeSet::new()
        };
        let listeners = spawn_blocking(move || listeners_beside(pid)).await?;
        let mut ports = match seen
            .take()
            .filter(|seen| seen.listeners == listeners && seen.ports.len() >= expected.len())
        {
            Some(seen) => seen.ports,
            None => {
                spawn_blocking(move || listening_ports(pid, unit.as_deref(), &expected)).await??
            }
        };
        *seen = Some(Seen {
            listeners,
            ports: ports.clone(),
        });
        self.remove_dismissed(&mut ports);
        Ok(ports)
    }

    fn remove_dismissed(&self, ports: &mut BTreeSet<u16>) {
        let settings = self.context.settings.borrow();
        ports.retain(|port| !settings.dismiss.contains(&format!("port:{port}")));
    }

    /// A store that cannot be read has a finding of its own. The service is then ready once it runs.
    fn usual(&self) -> Usual {
        let program = self.program().to_owned();
        let records = (self.kind == ServiceKind::Service).then_some(&self.context.records);
        let stored = records.and_then(|records| records.get::<Usual>(TABLE, &self.name).ok()?);
        let mut usual = stored
            .filter(|usual| usual.program == program)
            .unwrap_or(Usual {
                program,
                ..Usual::default()
            });
        self.remove_dismissed(&mut usual.ports);
        usual
    }

    async fn note_usual(&self, usual: Usual) {
        match self.context.records.put(TABLE, &self.name, &usual).await {
            Ok(()) => {
                info!(service = self.name, ports = ?usual.ports, "noted the ports of a service");
            }
            Err(error) => warn!(%error, service = self.name, "cannot note the ports of a service"),
        }
    }
}
