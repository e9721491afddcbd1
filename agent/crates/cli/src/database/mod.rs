//! `database`: the application's database. `plan` and `uninstall` also work while the agent is stopped.

mod render;

use std::io::{IsTerminal, stdin};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::time::Duration;

use basic_agent_types::Attribution;
use basic_agent_types::database::{
    Adopt, ApplySchema, ConflictResolution, DatabaseStatus, PauseFailover, ResolveConflict,
    RestartServer, ServerRestarted, SetWriter,
};
use basic_agent_types::jobs::WriterStatus;
use basic_database_types::{Outcome, Plan, Topology, Verification};
use basic_rows::{Conflict, Conflicts, LostValues};
use clap::{Args, Subcommand};
use serde_json::json;

use self::render::{Render, RepairPlan, Writer, override_warning};
use super::client::{Client, ClientError, Target};
use super::flags::{ClientArgs, FormatArgs, file_or_default};
use super::output::Output;
use super::user::user;
use super::{CliError, block_on};
use basic_agent_app::compose::Compose;
use basic_agent_app::compose::server::Server;
use basic_agent_backup::DATABASE_TIMEOUT;
use basic_agent_cluster::stores::database::settings;
use basic_agent_cluster::stores::primary;
use basic_agent_config::durations::parse_duration;
use basic_agent_config::{Config, Environment, Loaded, Sources};
use basic_agent_mirror::system::dpkg;
use basic_agent_setup::systemd::service;

/// Flags of `database`.
#[derive(Debug, Args)]
#[command(mut_args = |arg| arg.global(true))]
pub(super) struct Database {
    #[command(subcommand)]
    action: Action,
    /// The server of `[databases.NAME]` to act on, in place of that of `[database]`.
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// The reason for a change, for the audit log.
    #[arg(long, value_name = "TEXT")]
    why: Option<String>,
    /// The operator's name, for the audit log [default: $USER or $LOGNAME]
    #[arg(long, value_name = "NAME")]
    by: Option<String>,
    #[command(flatten)]
    client: ClientArgs,
    #[command(flatten)]
    format: FormatArgs,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Print the grants that the agent needs and the SQL that it installs. Changes nothing.
    Plan,
    /// Show every node's database, the preferred writer and any problems.
    Status,
    /// Show the writer, or hand the role to a node.
    ///
    /// If the nodes that the vote needs are unreachable, this fails without `--lose-writes`. For a planned change, use
    /// `basic-agent handover`.
    Writer {
        /// The new writer.
        node: Option<String>,
        /// Override the vote if it cannot take place. The acknowledged writes that only unavailable nodes have are lost.
        #[arg(long, requires = "node")]
        lose_writes: bool,
        /// With --lose-writes, do not ask in a terminal.
        #[arg(long, requires = "node")]
        yes: bool,
        /// Print nothing, and exit with 0 only if this node is the writer. For crontabs.
        #[arg(long, conflicts_with = "node")]
        check: bool,
    },
    /// Keep a writer that fails from being replaced, for maintenance. Handovers still take place.
    Pause {
        /// How long, at most a day.
        #[arg(long = "for", value_name = "DURATION", default_value = "1h", value_parser = parse_duration)]
        time: Duration,
    },
    /// End a pause of automatic failover.
    Resume,
    /// With topology primary, restart the server, so that it reads its settings again.
    ///
    /// On the writer, this restarts the standbys' servers first, and lends the role to one of them while its own restarts.
    Restart {
        /// Do nothing while packages are installed. Their scripts stop and start the server's usual unit, which runs this.
        #[arg(long, hide = true)]
        unless_apt_runs: bool,
    },
    /// With topology primary, run psql, mariadb or mysql as the administrator, connected to the writer.
    Shell {
        /// Further arguments of that program.
        #[arg(last = true)]
        arguments: Vec<String>,
    },
    /// List, show and resolve the rows withheld after concurrent writes.
    Conflicts {
        #[command(subcommand)]
        action: Option<ConflictAction>,
    },
    /// Compare the nodes' schemas, or spread a change that has paused replication.
    #[command(subcommand)]
    Schema(SchemaAction),
    /// Compare the rows of all nodes. Exit code 1 if they differ or a node cannot be compared.
    Verify,
    /// List this node's tables that differ from the replicated state.
    Repair {
        /// Save their rows to a file and rebuild them.
        #[arg(long)]
        apply: bool,
    },
    /// Save this node's differing rows to a file and replace them with the cluster's.
    Adopt {
        /// Make this node's rows the cluster's instead. Nodes with other rows must then adopt.
        #[arg(long)]
        as_source: bool,
    },
    /// Remove the agent's tables, triggers and id stride from this node's database, or with topology primary its
    /// files from the data directory. A Compose project gets its servers' data back.
    Uninstall,
}

#[derive(Debug, Subcommand)]
enum ConflictAction {
    /// List the withheld rows (the default).
    List,
    /// List the values that were lost to a concurrent change, or rolled back after a failover.
    Overwritten {
        /// Then delete them on every node.
        #[arg(long)]
        clear: bool,
    },
    /// Show a withheld row's values.
    Show {
        /// The conflict.
        id: String,
    },
    /// Discard or restore a withheld row on all nodes.
    Resolve {
        /// The conflict.
        id: String,
        /// Delete the row.
        #[arg(long, required_unless_present = "restore", conflicts_with_all = ["restore", "set", "null"])]
        discard: bool,
        /// Insert the row again.
        #[arg(long)]
        restore: bool,
        /// Change a column of the restored row. May be repeated.
        #[arg(long, value_name = "COLUMN=VALUE", value_parser = assignment)]
        set: Vec<(String, String)>,
        /// Set a column of the restored row to NULL. May be repeated.
        #[arg(long, value_name = "COLUMN")]
        null: Vec<String>,
    },
}

#[derive(Debug, Subcommand)]
enum SchemaAction {
    /// List what some nodes lack. Exit code 1 if there is anything.
    Diff,
    /// Rebuild the changed tables on all other nodes, after saving their rows to a file.
    Apply {
        /// The node whose tables are correct.
        #[arg(long, value_name = "NODE")]
        from: String,
    },
}

impl Database {
    pub(super) fn execute(
        self,
        environment: Environment,
        output: &mut Output,
    ) -> Result<(), CliError> {
        self.check_name()?;
        if let Action::Shell { arguments } = &self.action {
            // A file that this account cannot reach gives an error, rather than the defaults.
            let installed = Some(PathBuf::from(service::CONFIG))
                .filter(|file| file.try_exists().unwrap_or(true));
            let settings = self.select(&self.load(environment, installed)?)?;
            return shell(&settings, arguments);
        }
        let client = Client::new(self.client.api(&environment)?).with_timeout(DATABASE_TIMEOUT);
        let online = block_on(self.online(&client, output));
        let stopped = matches!(
            online,
            Err(CliError::Client(ClientError::Unreachable { .. }))
        );
        // An explicit address may name another node than the local configuration does.
        let local = self.client.api.is_none()
            && (self.client.config.is_some() || environment.api().is_none());
        if !stopped || !local || !matches!(self.action, Action::Plan | Action::Uninstall) {
            return online;
        }
        let loaded = self.load(environment, None)?;
        let node = self.select(&loaded)?;
        let compose = Compose::of(&node).filter(|_| matches!(self.action, Action::Uninstall));
        let Some(compose) = compose else {
            self.offline(&node, online, output)?;
            if matches!(self.action, Action::Uninstall) && self.name.is_none() {
                crate::uninstall::name_what_is_left(&loaded, output);
            }
            return Ok(());
        };
        let servers = Server::all(&node);
        let refused = |error: std::io::Error| basic_agent_setup::Error::Failed(error.to_string());
        block_on(async { Ok(compose.check_release(&servers).await.map_err(refused)?) })?;
        release_further_servers(&node)?;
        self.offline(&loaded.config, Ok(()), output)?;
        compose.release(&servers).map_err(refused)?;
        if self.format.json {
            return Ok(());
        }
        let directory = compose.config.directory.display();
        output.line(&format!(
            "the project no longer needs the agent; run `compose up -d` in {directory}"
        ))
    }

    /// Refuses `--name` for an action that it would not affect.
    fn check_name(&self) -> Result<(), CliError> {
        let cause = match self.action {
            _ if self.name.is_none() => return Ok(()),
            Action::Pause { .. } | Action::Resume => "a pause applies to all servers",
            Action::Writer { check: true, .. } => "--check is about the cluster's writer",
            Action::Conflicts { .. } | Action::Schema(_) | Action::Repair { .. } => {
                "that command is for topology per-node"
            }
            _ => return Ok(()),
        };
        Err(CliError::Agent(format!("{cause}; leave out --name").into()))
    }

    /// The settings in which the server of `--name` is `[database]`.
    fn select(&self, loaded: &Loaded) -> Result<Config, CliError> {
        let settings = loaded.config.clone();
        let Some(name) = &self.name else {
            return Ok(settings);
        };
        let missing = || {
            format!(
                "the settings have no [databases.{}]",
                crate::output::shown(name)
            )
        };
        (settings.further_database(name)).ok_or_else(|| CliError::Agent(missing().into()))
    }

    /// `plan` or `uninstall` without an agent. A node without a database gives `otherwise`.
    fn offline(
        &self,
        config: &Config,
        otherwise: Result<(), CliError>,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let Some(settings) = settings(config, "") else {
            return otherwise;
        };
        if let Some(settings) = primary::settings(config, "") {
            return block_on(async {
                match self.action {
                    Action::Plan => self.print(
                        basic_database::examine(settings).await.map_err(failed)?,
                        output,
                    ),
                    _ => {
                        let data_dir = settings.data_dir.clone();
                        let outcome = basic_database::uninstall(settings).await.map_err(failed)?;
                        basic_agent_setup::systemd::server_package::thaw(&data_dir)?;
                        self.print(outcome, output)
                    }
                }
            });
        }
        match self.action {
            Action::Plan => self.print(
                basic_rows::plan(settings.into(), false).map_err(failed)?,
                output,
            ),
            _ => self.print(
                basic_rows::uninstall(settings.into()).map_err(failed)?,
                output,
            ),
        }
    }

    fn load(
        &self,
        environment: Environment,
        fallback: Option<PathBuf>,
    ) -> Result<Loaded, CliError> {
        let file = file_or_default(self.client.config.clone(), &environment).or(fallback);
        let flags = Vec::new();
        Ok(Config::load(&Sources {
            file,
            environment,
            flags,
        })?)
    }

    async fn pause(
        &self,
        time: Duration,
        client: &Client,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let request = PauseFailover {
            seconds: u32::try_from(time.as_millis().div_ceil(1000)).unwrap_or(u32::MAX),
            by: self.by.clone().or_else(user),
            why: self.why.clone(),
        };
        let body = json!(request).to_string();
        client
            .put(Target::new("/v1/writer/pause"), body.clone().into())
            .await?;
        let text = match request.seconds {
            _ if self.format.json => body,
            0 => "automatic failover is on".to_owned(),
            seconds => format!("automatic failover is paused for {seconds} s"),
        };
        output.line(&text)
    }

    async fn online(&self, client: &Client, output: &mut Output) -> Result<(), CliError> {
        let at = |path: &[&str]| {
            let server = match &self.name {
                Some(name) => Target::new("/v1/databases").segment(name),
                None => Target::new("/v1/database"),
            };
            path.iter()
                .fold(server, |target, segment| target.segment(segment))
        };
        let (by, why) = (self.by.clone().or_else(user), self.why.clone());
        let (target, fields) = match &self.action {
            Action::Plan => {
                return self.print::<Plan>(client.get(at(&["plan"])).await?.json()?, output);
            }
            Action::Status => {
                return self.print::<DatabaseStatus>(client.get(at(&[])).await?.json()?, output);
            }
            Action::Pause { time } => return self.pause(*time, client, output).await,
            Action::Resume => return self.pause(Duration::ZERO, client, output).await,
            Action::Restart { unless_apt_runs } => {
                let is_installing =
                    || dpkg::is_locked().map_err(|error| CliError::Agent(error.into()));
                if *unless_apt_runs && is_installing()? {
                    return output.line("an upgrade does not restart the server; run `basic-agent database restart` afterwards");
                }
                let name = self.name.clone();
                let body = json!(RestartServer { name, by, why }).to_string();
                let response = client
                    .post(Target::new("/v1/database/restart"), body.into())
                    .await?;
                return self.print::<ServerRestarted>(response.json()?, output);
            }
            Action::Shell { .. } => unreachable!("it does not use the API"),
            Action::Writer { check: true, .. } => {
                let status: WriterStatus = client.get(Target::new("/v1/writer")).await?.json()?;
                return status.is_writer.then_some(()).ok_or(CliError::Attention);
            }
            Action::Writer {
                node,
                yes,
                lose_writes,
                ..
            } => {
                let mut status: DatabaseStatus = client.get(at(&[])).await?.json()?;
                let mut target = at(&["writer"]);
                // The app or the jobs may have a writer of their own.
                if matches!(
                    status.report.mode,
                    Topology::NotConfigured | Topology::Shared
                ) {
                    let own: WriterStatus = client.get(Target::new("/v1/writer")).await?.json()?;
                    if own.status.failover.fenced {
                        (status, target) = (own.status, Target::new("/v1/writer"));
                    }
                }
                let Some(node) = node else {
                    return self.print(Writer(status), output);
                };
                if let Some(warning) = override_warning(&status).filter(|_| *lose_writes) {
                    output.remark(warning);
                    if !yes && stdin().is_terminal() && !output.confirms() {
                        return Err(CliError::Agent("the writer was not changed".into()));
                    }
                }
                if *lose_writes {
                    target = target.parameter("lose_writes", "true");
                }
                let node = node.clone();
                let body = json!(SetWriter { node, by, why }).to_string();
                let response = client.put(target, body.into()).await?;
                return self.print(Writer(response.json()?), output);
            }
            Action::Conflicts {
                action: None | Some(ConflictAction::List),
            } => {
                let mut all: Conflicts = client.get(at(&["conflicts"])).await?.json()?;
                while let Some(after) = all.next {
                    let page: Conflicts = client
                        .get(at(&["conflicts"]).parameter("after", &after))
                        .await?
                        .json()?;
                    all.items.extend(page.items);
                    all.next = page.next;
                }
                return self.print(all, output);
            }
            Action::Conflicts {
                action: Some(ConflictAction::Overwritten { clear }),
            } => {
                let (target, body) = (at(&["overwritten"]), json!(Attribution { by, why }));
                let response = match clear {
                    true => client.post(target, body.to_string().into()).await?,
                    false => client.get(target).await?,
                };
                return self.print::<LostValues>(response.json()?, output);
            }
            Action::Conflicts {
                action: Some(ConflictAction::Show { id }),
            } => {
                return self
                    .print::<Conflict>(client.get(at(&["conflicts", id])).await?.json()?, output);
            }
            Action::Schema(SchemaAction::Diff) => {
                return self.print::<Verification>(
                    client.get(at(&["schema", "diff"])).await?.json()?,
                    output,
                );
            }
            Action::Verify => {
                return self.print::<Verification>(
                    client.post(at(&["verify"]), "{}".into()).await?.json()?,
                    output,
                );
            }
            Action::Repair { apply: false } => {
                return self.print(
                    RepairPlan(client.post(at(&["repair"]), "{}".into()).await?.json()?),
                    output,
                );
            }
            Action::Conflicts {
                action:
                    Some(ConflictAction::Resolve {
                        id,
                        discard,
                        set,
                        null,
                        ..
                    }),
            } => {
                let values = set
                    .iter()
                    .cloned()
                    .map(|(column, value)| (column, Some(value)));
                let values = values.chain(null.iter().map(|column| (column.clone(), None)));
                let (action, set) = match discard {
                    true => (ConflictResolution::Discard, None),
                    false => (ConflictResolution::Restore, Some(values.collect())),
                };
                (
                    at(&["conflicts", id]),
                    json!(ResolveConflict {
                        action,
                        set,
                        by,
                        why
                    }),
                )
            }
            Action::Schema(SchemaAction::Apply { from }) => (
                at(&["schema", "apply"]),
                json!(ApplySchema {
                    from: from.clone(),
                    by,
                    why
                }),
            ),
            Action::Repair { apply: true } => (
                at(&["repair"]).parameter("dry_run", "false"),
                json!(Attribution { by, why }),
            ),
            Action::Adopt { as_source } => (
                at(&["adopt"]),
                json!(Adopt {
                    as_source: *as_source,
                    by,
                    why
                }),
            ),
            Action::Uninstall if self.name.is_some() => {
                client.get(at(&[])).await?;
                return Err(CliError::Agent(
                    "the agent is running; stop it, and repeat the command".into(),
                ));
            }
            Action::Uninstall => (at(&["uninstall"]), json!(Attribution { by, why })),
        };
        self.print::<Outcome>(
            client
                .post(target, fields.to_string().into())
                .await?
                .json()?,
            output,
        )
    }

    fn print<T: Render>(&self, result: T, output: &mut Output) -> Result<(), CliError> {
        let text = if self.format.json {
            serde_json::to_string(&result).map_err(ClientError::Unintelligible)?
        } else {
            result.render(output)
        };
        output.line(&text)?;
        if result.is_failure() {
            Err(CliError::Attention)
        } else {
            Ok(())
        }
    }
}

/// Returns only if the client cannot be started.
fn shell(config: &Config, arguments: &[String]) -> Result<(), CliError> {
    let settings = primary::settings(config, "").ok_or_else(|| {
        CliError::Agent("the command needs [database] topology = \"primary\"".into())
    })?;
    block_on(async {
        let mut client = basic_database::shell(settings).await.map_err(failed)?;
        let error = client.args(arguments).exec();
        Err(CliError::Agent(
            format!("cannot run the database's client: {error}").into(),
        ))
    })
}

/// Makes the data of a project's further servers that of plain servers, before it moves back to their containers.
fn release_further_servers(node: &Config) -> Result<(), CliError> {
    for (name, own) in node.further_databases() {
        // An interrupted attempt may have moved the data already.
        let is_managed = Server::further(node, name).is_some_and(|it| it.data_dir.exists());
        if let Some(server) = primary::settings(&own, "").filter(|_| is_managed) {
            block_on(async { basic_database::uninstall(server).await.map_err(failed) })?;
        }
    }
    Ok(())
}

fn failed(error: basic_database_types::Error) -> CliError {
    CliError::Agent(format!("{error}\n  next: {}", error.next).into())
}

fn assignment(text: &str) -> Result<(String, String), &'static str> {
    let (column, value) = text.split_once('=').ok_or("write COLUMN=VALUE")?;
    Ok((column.to_owned(), value.to_owned()))
}
