//! The steps that need more than files and units, such as a database's client or the container engine.

use std::collections::BTreeMap;
use std::path::PathBuf;

use basic_agent_app::compose::server::Server;
use basic_os::host::process::Process;
use serde::{Deserialize, Serialize};

use super::{Action, Reason, Role};
use crate::apply::servers::Requirements;
use crate::error::Result;
use crate::host::Host;
use crate::plan::AgentAccount;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Task {
    /// Copies the running program to where the service finds it.
    InstallBinary {
        path: PathBuf,
    },
    /// Creates the system account of an agent that needs no other's files.
    CreateServiceUser,
    /// Creates the containers and the volumes that a new host lacks, and starts nothing.
    CreateContainers,
    SetVolumeOwners,
    CreateAccount(AgentAccount),
    /// Checks the paths and the database, which takes the node's files and its account.
    CheckNode {
        is_first: bool,
    },
    /// Copies the images of a project's servers, and checks that the databases' have the cluster's versions.
    CopyImages {
        version: Option<String>,
        /// What the servers require, by their tables in the settings.
        #[serde(default)]
        servers: BTreeMap<String, Requirements>,
    },
    /// Runs a scratch database server in the agent's unit.
    TryServer,
    /// Gives the node's files to the service's user.
    HandOverFiles,
    /// Fails if the app's main process has outlived its unit.
    ConfirmStopped(Process),
    /// Stops a program that was started by hand. `relaunch` is the shell command that starts it as it was.
    StopProcess {
        process: Process,
        relaunch: String,
    },
    TakeProject(Project),
    /// Makes Redis write its data to disk, which a server without persistence does not do when it stops.
    SaveRedis {
        data_dir: PathBuf,
    },
    /// Writes down what the agent is to do at its first start, which `lines` describe.
    LeaveWork {
        lines: Vec<String>,
    },
    /// Does nothing. After a failed recovery, its shell commands put this host's own files back.
    Protect {
        reversal: String,
    },
    /// Fills the node from a backup, or makes it a standby site.
    Restore {
        lines: Vec<String>,
        /// Where this host's own database server has been set aside.
        previous: Option<PathBuf>,
        /// The same for the further servers, by name.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        further: BTreeMap<String, PathBuf>,
        /// The configuration file, if the host's own server stays in use and gets the agent's tables.
        release: Option<PathBuf>,
    },
    /// Does nothing. Its undo makes the data that of plain servers again.
    ManageData(ManagedData),
    /// Does nothing. Its undo makes the web server use its previous files again.
    RestoreWebServer {
        unit: String,
        /// Upgrade from 0.2.0: after a rollback, that release cannot read a journal without this field. It is unused.
        public: Vec<u16>,
    },
    /// Makes the web server use its new files, and waits until it listens on the `local` ports. One that `is_managed` by
    /// the agent is not started.
    ReloadWebServer {
        unit: String,
        local: Vec<u16>,
        is_managed: bool,
    },
    /// Does nothing. The journal has it if the last change was 0.2.0's move from `--public=proxy` to passthrough.
    ReturnPorts {
        unit: String,
        public: Vec<u16>,
    },
    /// Fails unless the sites respond as they did before.
    CompareSites {
        visits: Vec<crate::public::visits::Visit>,
    },
    /// Gives an empty host a part of the server. `setup` shows these in a plan of their own.
    Reproduce(crate::reproduce::Piece),
    StartAgent,
    /// Returns once it has stopped.
    StopAgent,
    AwaitAgent(Goal),
    ReloadAgent,
    /// Returns once the previous agent has stopped.
    RestartAgent,
    /// Checks that the agent's account can use the named further server, which is still the plain one.
    CheckServer(String),
    /// Does nothing. Its undo stops the agent, and makes the named further server's data that of a plain one again.
    ManageServer(String),
    /// Waits until the agent runs a further server that was added to its settings.
    AwaitServer {
        name: String,
        /// This host's data becomes the cluster's.
        is_source: bool,
    },
    /// Does nothing. Its undo makes the agent use its previous settings again.
    Reconfigure {
        restarts: bool,
    },
}

/// A Compose project, whose containers the agent runs from now on.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Project {
    pub(crate) lines: Vec<String>,
    /// The shell commands that put it back after a failure.
    pub(crate) reversal: String,
    /// For `uninstall`, the command that starts it as a plain project, and the one that removes its containers.
    pub(crate) up: Vec<String>,
    pub(crate) down: Vec<String>,
}

/// The stores that a running agent changes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ManagedData {
    /// The configuration file, if the node has a database.
    pub(crate) database: Option<PathBuf>,
    /// The names of its further servers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) further: Vec<String>,
    pub(crate) redis: Option<RedisFiles>,
    /// This host was the one server, so its crontabs, timers and services must run again if its set-up fails.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) was_server: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RedisFiles {
    pub(crate) data_dir: PathBuf,
    pub(crate) socket: Option<PathBuf>,
    /// The server and its options, unless it runs from an image.
    pub(crate) command: Option<Vec<String>>,
}

/// What a started agent must reach.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Goal {
    /// It responds. A standby site never becomes ready.
    Responding,
    /// It is ready, whatever the state of the app.
    ReadyWithoutApp,
    Ready,
    /// It is ready, and reports no new error about its own node.
    Reconfigured,
    /// It is ready, and the app works on this host as well as it did.
    Serving {
        front_page_works: bool,
    },
}

impl ManagedData {
    pub(crate) fn of(node: &crate::node::NewNode) -> Self {
        let settings = &node.settings;
        let redis = settings.redis.as_ref().map(|it| RedisFiles {
            data_dir: it.data_dir.clone(),
            socket: it.socket.clone(),
            command: (settings
                .compose
                .as_ref()
                .is_none_or(|it| it.redis.is_none()))
            .then(|| it.command.words().to_vec()),
        });
        Self {
            database: settings.database.url.as_ref().map(|_| node.file.clone()),
            // A project's further servers are released together with its first.
            further: (settings.databases.keys())
                .filter(|name| Server::further(settings, name).is_none())
                .cloned()
                .collect(),
            redis,
            was_server: false,
        }
    }
}

impl Action for Task {
    fn describe(&self) -> Vec<String> {
        match self {
            Self::InstallBinary { path } => vec![format!(
                "write {}, a copy of this program, which the service runs",
                path.display()
            )],
            Self::CreateAccount(account) => vec![format!(
                "create the database administrator {} for the agent, on the server at port {}",
                account.name, account.port
            )],
            Self::TryServer => {
                vec!["run a scratch database server as a trial, before anything stops".to_owned()]
            }
            Self::ReloadWebServer {
                unit,
                is_managed: false,
                ..
            } => vec![format!("reload {unit}")],
            Self::CompareSites { .. } => vec![
                "request each site again, and undo all this if a status or a certificate differs"
                    .to_owned(),
            ],
            Self::ReloadAgent => vec!["reload the agent".to_owned()],
            Self::Reconfigure { restarts: true } => vec!["restart the agent".to_owned()],
            Self::StopProcess { process, .. } => {
                vec![format!(
                    "stop {process}; the agent launches it from then on"
                )]
            }
            Self::TakeProject(Project { lines, .. })
            | Self::LeaveWork { lines }
            | Self::Restore { lines, .. } => lines.clone(),
            _ => Vec::new(),
        }
    }

    fn describe_undo(&self, role: Role) -> Vec<String> {
        let line = match (self, role) {
            (Self::ManageData(data), _) if data.database.is_some() || data.redis.is_some() => {
                "make the data that of plain servers again".to_owned()
            }
            (Self::CreateAccount(account), Role::Writer) => {
                format!("drop the database accounts {}", account.names())
            }
            (Self::StopProcess { process, .. }, Role::Writer) => {
                format!("start {} again, as it was started by hand", process.name)
            }
            (Self::TakeProject(_), Role::Writer) => {
                "remove the agent's override file, and start the project".to_owned()
            }
            (Self::TakeProject(_), Role::Standby) => {
                "remove the agent's override file and the project's containers; the volumes stay"
                    .to_owned()
            }
            _ => return Vec::new(),
        };
        vec![line]
    }

    fn by_hand(&self) -> Vec<String> {
        match self {
            Self::SaveRedis { .. } => vec![
                "redis-cli SAVE    # with its port and password, if Redis does not save when it stops".to_owned(),
            ],
            _ => Vec::new(),
        }
    }

    fn apply(&self, host: &mut dyn Host) -> Result<()> {
        host.perform(self)
    }

    fn undo(&self, host: &mut dyn Host, reason: Reason) -> Result<Vec<String>> {
        host.revert(self, reason)
    }
}
