//! The calls with which `configure` has another node check, apply and take back a change.
//!
//! They go to the peer port, so they need the cluster's secret, which no token of the API gives. An agent acts on them only
//! if it runs as root: under another account, a caller with that account's rights would gain root's.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use basic_agent_cluster::operations::{Actor, AuditLog};
use basic_agent_cluster::rpc::{self, Rpc};
use basic_agent_config::Loaded;
use basic_os::program::Program;
use basic_peer::Connector;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::change::{Change, Phase, Record, Records};
use super::local;
use crate::systemd::service::CONFIG;

pub(super) const METHOD: &str = "settings.change.1";
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Request {
    Check(Change),
    /// The node responds at once, and its record tells the outcome. So does [`Request::Revert`].
    Apply(Change),
    Revert(String),
    Commit {
        id: String,
        by: Option<String>,
    },
    Read(String),
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Response {
    /// The lines of the node's plan.
    Planned(Vec<String>),
    Record(Box<Record>),
    /// The node takes no part.
    Declined(Ability),
}

/// Whether a node applies the changes of other hosts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Ability {
    Applies,
    /// It has no app, so the cluster's settings do not concern it.
    Witness,
    /// It is a service of another account than root.
    Unprivileged,
    #[default]
    NoService,
}

/// This node's part.
#[derive(Clone, Debug)]
pub(super) struct Responder {
    pub(super) ability: Ability,
    pub(super) data_dir: PathBuf,
    audit: AuditLog,
    /// Held while a pending record has no process yet, because a reader would take that for an interruption.
    starting: Arc<Mutex<()>>,
    /// Told when the nodes' settings may have become equal.
    pub(super) settled: Arc<Notify>,
}

/// Sends a request to the agent at `address`.
pub async fn ask(
    connector: &Connector,
    address: SocketAddr,
    request: &Request,
) -> io::Result<Response> {
    timeout(TIMEOUT, rpc::call_at(connector, address, METHOD, request)).await?
}

impl Responder {
    pub(super) fn serve(rpc: &Rpc, loaded: &Loaded, audit: AuditLog) -> io::Result<Self> {
        let node = &loaded.config.node;
        let ability = if node.is_witness() || node.is_dormant() {
            Ability::Witness
        } else if loaded.file.as_deref() != Some(CONFIG.as_ref())
            || std::env::var_os("NOTIFY_SOCKET").is_none()
        {
            Ability::NoService
        } else if rustix::process::geteuid().is_root() {
            Ability::Applies
        } else {
            Ability::Unprivileged
        };
        let this = Self {
            ability,
            data_dir: std::path::absolute(&node.data_dir)?,
            audit,
            starting: Arc::default(),
            settled: Arc::default(),
        };
        let responder = this.clone();
        rpc.handle(METHOD, move |request: Request| {
            let responder = responder.clone();
            async move {
                responder
                    .respond(request)
                    .await
                    .map_err(|error| error.to_string())
            }
        });
        Ok(this)
    }

    pub(super) fn records(&self) -> Records {
        Records::in_data_dir(&self.data_dir)
    }

    /// Starts the process that carries out a change in this phase. It blocks.
    pub(super) fn begin(&self, change: &Change, phase: Phase) -> io::Result<()> {
        let mut run = Program::new("systemd-run");
        // The guardian of the journal must outlive a main process that is killed.
        run.args([
            "--quiet",
            "--collect",
            "--property=KillMode=process",
            "--unit",
            &unit_of(change, &phase),
        ]);
        run.arg(installed_program()?)
            .arg("apply-settings")
            .arg(&self.data_dir)
            .arg(&change.id);
        let _starting = self.starting.lock();
        self.records().write(change, phase)?;
        if let Err(error) = run.run() {
            let cause = format!("systemd-run has failed: {error}");
            self.records().write(change, Phase::Failed(cause))?;
        }
        Ok(())
    }

    /// Reads a record, and notices if the process that was at work on it has died. It blocks.
    pub(super) fn read(&self, id: &str) -> io::Result<Record> {
        let _starting = self.starting.lock();
        let record = self.records().read(id)?;
        if record.phase.is_pending()
            && basic_os::unit::property(&unit_of(&record.change, &record.phase), "ActiveState")? == "inactive"
            // It may just have ended in order.
            && self.records().read(id)?.phase == record.phase
        {
            self.records().write(
                &record.change,
                Phase::Failed("it was interrupted".to_owned()),
            )?;
        }
        self.records().read(id)
    }

    async fn respond(self, request: Request) -> io::Result<Response> {
        if self.ability != Ability::Applies {
            return Ok(Response::Declined(self.ability));
        }
        let by = match &request {
            Request::Commit { by, .. } => Some(by.clone()),
            _ => None,
        };
        let this = self.clone();
        let response = spawn_blocking(move || this.act(request)).await??;
        if let (Some(by), Response::Record(record)) = (by, &response) {
            self.settled.notify_one();
            let keys = Vec::from_iter(record.change.edits.iter().map(|it| it.name()));
            let actor = Actor::new(by.as_deref(), None, None).map_err(io::Error::other)?;
            if let Err(error) = self
                .audit
                .note("configure", &actor, serde_json::json!({ "keys": keys }))
                .await
            {
                tracing::warn!(%error, "cannot record the change of the settings in the audit log");
            }
        }
        Ok(response)
    }

    fn act(&self, request: Request) -> io::Result<Response> {
        let id = match request {
            Request::Check(change) => {
                let planned =
                    local::check(&change).map_err(|it| io::Error::other(it.with_causes()));
                return planned.map(Response::Planned);
            }
            Request::Apply(change) => self.begin(&change, Phase::Requested).map(|()| change.id)?,
            Request::Revert(id) => self
                .begin(&self.records().read(&id)?.change, Phase::Reverting)
                .map(|()| id)?,
            Request::Commit { id, .. } => self
                .records()
                .write(&self.records().read(&id)?.change, Phase::Committed)
                .map(|()| id)?,
            Request::Read(id) => id,
        };
        Ok(Response::Record(self.read(&id)?.into()))
    }
}

fn unit_of(change: &Change, phase: &Phase) -> String {
    let verb = if *phase == Phase::Reverting {
        "revert"
    } else {
        "configure"
    };
    format!("basic-agent-{verb}-{}.service", change.id)
}

/// An upgrade may have replaced the file of this process, whose path the kernel then marks.
fn installed_program() -> io::Result<PathBuf> {
    let own = std::env::current_exe()?;
    let replaced = own.to_str().and_then(|it| it.strip_suffix(" (deleted)"));
    Ok(replaced.map_or(own.as_path(), Path::new).to_owned())
}
