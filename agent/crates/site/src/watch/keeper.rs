//! Keeps nginx or Apache running. A standby gets no requests, so nothing else would notice that its server is down or
//! hangs.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use basic_agent_cluster::conditions::{Conditions, Observer};
use basic_agent_config::{Config, WebServerKind};
use basic_agent_types::candidacy::{ConditionKind, NodeCondition};
use basic_agent_types::finding::{Finding, Kind};
use basic_os::unit;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::server::WebServer;

const INTERVAL: Duration = Duration::from_secs(5);
const START_RETRY: Duration = Duration::from_secs(15);
const TIMEOUT: Duration = Duration::from_secs(10);

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// What a new connection to the server meets.
#[derive(Clone, Copy, PartialEq)]
enum Reaction {
    Refused,
    /// The kernel has queued it, and no worker has taken it.
    Ignored,
    Served,
}

pub(super) struct Keeper {
    conditions: Conditions,
    server: WebServer,
    /// One of the server's listeners.
    address: SocketAddr,
    /// Why it cannot serve.
    failure: Mutex<Option<String>>,
}

impl Keeper {
    /// `None` without such a server, and for one that is the app or a service, and so runs under supervision.
    pub(super) fn of(settings: &Config, conditions: Conditions) -> Option<Self> {
        let server = WebServer::of(settings)?;
        let is_supervised =
            server.kind == WebServerKind::Caddy || settings.units().contains(&&*server.unit);
        // The app's own port may be among those that are passed through.
        let of_app = settings.app.url.host_port().map(|url| url.port());
        let port = settings
            .public
            .web_ports
            .iter()
            .copied()
            .min_by_key(|port| (*port != crate::server::HTTP && Some(*port) == of_app, *port))?;
        (!is_supervised).then(|| Self {
            server,
            address: (Ipv4Addr::LOCALHOST, port).into(),
            failure: Mutex::default(),
            conditions,
        })
    }

    /// Never returns.
    pub(super) async fn run(&self) {
        loop {
            sleep(INTERVAL).await;
            if self.ensure_running().await.is_err() && self.probe().await == Reaction::Refused {
                sleep(START_RETRY).await;
            }
        }
    }

    /// Starts the server if it is down or hangs. The error says why it still cannot serve.
    pub(super) async fn ensure_running(&self) -> Result<(), String> {
        let outcome = match self.probe().await {
            Reaction::Served => Ok(()),
            Reaction::Refused => self.start().await,
            Reaction::Ignored => self.replace().await,
        };
        self.note(outcome.clone().err());
        outcome
    }

    fn note(&self, failure: Option<String>) {
        let condition = failure
            .as_ref()
            .map(|cause| NodeCondition::new(ConditionKind::WebServerDown, cause));
        self.conditions.report(Observer::WebServer, condition);
        *self.failure.lock() = failure;
    }

    /// Replaces a server that goes on ignoring connections. One that has visitors may only be busy, and is left alone.
    async fn replace(&self) -> Result<(), String> {
        let unit = &self.server.unit;
        let cause = format!("{unit} does not respond to connections at {}", self.address);
        self.note(Some(cause.clone()));
        match self.probe().await {
            Reaction::Served => return Ok(()),
            Reaction::Ignored if !self.conditions.has(ConditionKind::AppWaiting) => {
                return Err(cause);
            }
            Reaction::Ignored => {
                warn!(unit, "killing the web server, which hangs");
                // The start shows whether these have worked.
                self.systemctl(&["kill", "--signal=KILL"]).await;
                self.systemctl(&["stop"]).await;
            }
            Reaction::Refused => {}
        }
        self.start().await
    }

    pub(super) fn finding(&self, node: &str) -> Option<Finding> {
        let cause = self.failure.lock().clone()?;
        let name = self.server.name();
        let fact = format!("{name} is down on {node}, so that host cannot serve the site");
        let next = format!(
            "on {node}, run `sudo {}` and `sudo journalctl -u {}`, and correct what they report. The agent then starts it",
            self.server.check_command().join(" "),
            self.server.unit
        );
        let finding = Finding::warning(Kind::WebServerDown, fact).cause(cause);
        Some(finding.next(next).about(node).subject("web server"))
    }

    /// Opens a connection and ends it, to which a worker responds by closing it. A request would also wait for the app,
    /// and add a line to the access log.
    async fn probe(&self) -> Reaction {
        let probing = async {
            let mut stream = basic_os::direct::connect(self.address).await?;
            stream.shutdown().await?;
            stream.read(&mut [0]).await
        };
        match timeout(RESPONSE_TIMEOUT, probing).await {
            Err(_) => Reaction::Ignored,
            Ok(Err(error)) if error.kind() == std::io::ErrorKind::ConnectionRefused => {
                Reaction::Refused
            }
            Ok(_) => Reaction::Served,
        }
    }

    /// Returns whether the command has succeeded in time.
    async fn systemctl(&self, command: &[&str]) -> bool {
        let words = [command, &["--", &self.server.unit]].concat();
        matches!(timeout(TIMEOUT, unit::call(&words)).await, Ok(Ok(_)))
    }

    async fn start(&self) -> Result<(), String> {
        let unit = &self.server.unit;
        warn!(unit, "starting the web server, which does not listen");
        // A server that runs without its socket needs a restart, as after a reload that could not bind it. That costs
        // nothing where no visitor is served, and this node may be the writer by the next attempt.
        // A start also waits for a restart that is in progress.
        let restarts = self.conditions.has(ConditionKind::AppWaiting);
        if !self
            .systemctl(&[if restarts { "restart" } else { "start" }])
            .await
        {
            return Err(format!("{unit} fails to start"));
        }
        // A unit may count as started before its ports are open.
        for _ in 0..10 {
            if self.probe().await != Reaction::Refused {
                return Ok(());
            }
            sleep(INTERVAL / 10).await;
        }
        Err(format!(
            "{unit} runs, but does not listen at {}",
            self.address
        ))
    }
}
