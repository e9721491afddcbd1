//! Keeps nginx or Apache running. A standby gets no requests, so nothing else would notice that its server is down.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::Stdio;
use std::time::Duration;

use basic_agent_api_types::exact::{Finding, Kind};
use basic_agent_config::{Settings, WebServerKind};
use basic_os::program::Program;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::public::server::WebServer;

const INTERVAL: Duration = Duration::from_secs(5);
const START_RETRY: Duration = Duration::from_secs(15);
const TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Keeper {
    server: WebServer,
    /// One of the server's listeners.
    address: SocketAddr,
    /// Why it is still down after a start.
    failure: Mutex<Option<String>>,
}

impl Keeper {
    /// `None` without such a server, and for one that is the app or a service, and so runs under supervision.
    pub(super) fn of(settings: &Settings) -> Option<Self> {
        let ports = settings.public.server.as_ref()?;
        let server = WebServer::of(settings)?;
        let is_supervised =
            server.kind == WebServerKind::Caddy || settings.units().contains(&&*server.unit);
        let port = ports.http_port.or(ports.https_port)?;
        (!is_supervised).then(|| Self {
            server,
            address: (Ipv4Addr::LOCALHOST, port).into(),
            failure: Mutex::default(),
        })
    }

    /// Never returns.
    pub(super) async fn run(&self) {
        loop {
            sleep(INTERVAL).await;
            if self.ensure_running().await.is_err() {
                sleep(START_RETRY).await;
            }
        }
    }

    /// Starts the server if it is down. The error says why it still is.
    pub(super) async fn ensure_running(&self) -> Result<(), String> {
        let outcome = match self.is_listening().await {
            true => Ok(()),
            false => self.start().await,
        };
        *self.failure.lock() = outcome.clone().err();
        outcome
    }

    pub(super) fn is_down(&self) -> bool {
        self.failure.lock().is_some()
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

    async fn is_listening(&self) -> bool {
        // A server with a full backlog does not refuse the connection.
        let connecting = timeout(INTERVAL, TcpStream::connect(self.address)).await;
        !matches!(connecting, Ok(Err(error)) if error.kind() == std::io::ErrorKind::ConnectionRefused)
    }

    async fn start(&self) -> Result<(), String> {
        let unit = &self.server.unit;
        warn!(unit, "starting the web server, which does not listen");
        // This also waits for a restart that is in progress.
        let mut systemctl = Program::new("systemctl");
        systemctl.args(["--no-ask-password", "start", "--", unit]);
        let starting = async {
            systemctl
                .spawn(Stdio::null(), Stdio::null())?
                .finish()
                .await
        };
        let has_started = matches!(timeout(TIMEOUT, starting).await, Ok(Ok(_)));
        if !has_started {
            return Err(format!("{unit} fails to start"));
        }
        // A unit may count as started before its ports are open.
        for _ in 0..10 {
            if self.is_listening().await {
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
