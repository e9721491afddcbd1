//! The command line: commands, flags, exit codes and output.
//!
//! `run` loads the configuration and starts the agent. `init`, `join`, `token` and a few others work without one; the
//! rest are clients of an agent's HTTP API. Data goes to standard output and messages to standard error. Exit codes:
//! 0 success, 1 failure, 2 invalid usage, configuration or document, 3 agent unreachable. A closed pipe ends a command
//! quietly.

mod access;
mod alerts;
mod audit;
mod autopilot;
mod backup;
mod completions;
mod config;
mod configure;
mod containers;
mod credentials;
mod cron_gate;
mod data;
mod database;
mod deploy;
mod dev;
mod diagnose;
mod directories;
pub mod doctor;
mod document;
mod error;
mod events;
mod exec;
mod exported;
mod files;
mod flags;
mod follow;
mod gaps;
mod handover;
mod help;
mod https;
mod init;
mod installed;
mod istio;
mod jobs;
mod join;
mod keys;
mod launch;
mod leave;
mod link;
mod logs;
mod members;
mod migrate;
mod mirror;
mod operate;
mod output;
mod proxy;
mod public;
mod register;
mod reload;
mod restart;
mod run;
mod running;
mod safety;
mod settings;
mod setup;
mod sinks;
mod status;
mod sync;
mod sync_task;
mod table;
mod tenant;
mod time;
mod token;
mod uninstall;
mod user;
mod verify;

use basic_agent_cluster::client;

#[cfg(test)]
mod tests;

use std::error::Error;
use std::future::Future;

use clap::{Parser, Subcommand};

use basic_agent_config::{Environment, Loaded, PeerSecret};

pub use client::{ClientError, EventError, Refusal};
pub use document::DocumentError;
pub use error::CliError;
pub use launch::LaunchError;

use client::Client;
use operate::Verb;
use output::Output;

/// Turns an ordinary one-node HTTP server into a cluster: one agent beside each server.
#[derive(Debug, Parser)]
#[command(name = "basic-agent", version = basic_os::version::current())]
#[command(disable_help_subcommand = true, help_template = help::template())]
pub struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run the agent in the foreground.
    Run(run::Run),
    /// Run a local cluster of your own server, until Ctrl-C.
    Dev(dev::Dev),
    /// Run a command for an agent, and stop all its processes afterwards.
    #[command(hide = true)]
    Reap(launch::Reap),
    /// Become a command of the app, with its user and variables.
    #[command(hide = true)]
    RunAs(launch::RunAs),
    /// Become a program of a server's image.
    #[command(hide = true)]
    RunInImage(containers::RunInImage),
    /// Kill the containers that only the writer may run.
    #[command(hide = true)]
    KillContainers(containers::KillContainers),
    /// Kill systemd units.
    #[command(hide = true)]
    KillUnits(launch::KillUnits),
    /// Become a script of a deployment.
    #[command(hide = true)]
    RunScript(exec::RunScript),
    #[command(hide = true)]
    UpdateService,
    /// Undo the pending steps of an interrupted set-up.
    #[command(hide = true)]
    UndoSetup { journal: std::path::PathBuf },
    /// Wait for the process that undoes an interrupted set-up.
    #[command(hide = true)]
    AwaitUndo { guardian: i32 },
    /// Run a scratch database server with these settings.
    #[command(hide = true)]
    TryServer { config: std::path::PathBuf },
    /// Tell the agent at this socket which files the app writes.
    #[command(hide = true)]
    WatchWrites { socket: std::path::PathBuf },
    /// Keep the kernel's rules for the agent, or report the firewall.
    #[command(hide = true)]
    NetworkHelper { request: String },
    /// Change this host's files for the agent's mirror.
    #[command(hide = true)]
    MirrorHelper { request: std::path::PathBuf },
    /// Succeed if cron may start a command on this host.
    #[command(hide = true)]
    CronGate {
        /// Ask for the app, which may also run on all nodes and in a rehearsal.
        #[arg(long)]
        app: bool,
    },
    /// Carry out a change of the settings for this host's agent.
    #[command(hide = true)]
    ApplySettings {
        data_dir: std::path::PathBuf,
        id: String,
    },
    /// Write the manual pages into a directory.
    #[command(hide = true)]
    Manpages(completions::Manpages),
    /// Protect this server; with a token, make an empty host the same server.
    ///
    /// On the server, it is `init --detect --service --public --mirror`. With `-` or with --recover,
    /// it first installs the server's packages, creates its accounts, and copies its files.
    #[command(mut_args(help::only_usual_flags), after_help = help::SETUP_EXAMPLE)]
    Setup(setup::Setup),
    /// Set up the first node of a cluster and print a join token; --detect finds the settings, and --recover
    /// takes them from a backup, with the data.
    #[command(mut_args(help::only_usual_flags), after_help = help::INIT_EXAMPLE)]
    Init(init::Init),
    /// Set up another node with a join token, or rejoin after removal.
    #[command(mut_args(help::only_usual_flags), after_help = help::JOIN_EXAMPLE)]
    Join(join::Join),
    /// Change the settings of every node, from this host.
    ///
    /// Without a flag, it opens this node's settings in $EDITOR. It shows the difference, and has each node check it. If the
    /// agents must restart, they do so one at a time. A failure takes the change back, and a node that is down follows when
    /// it returns. Scripts and other files that a new setting names are copied to the nodes that lack them.
    ///
    /// Keys that belong to one node, such as those of `[node]` and `[peer]`, change only on this host. Needs root, and agents
    /// that were set up with --service.
    Configure(configure::Configure),
    /// Remove the agent from this host, and give the host back.
    ///
    /// The writer becomes one plain server again, with the newest data, and the other nodes stop. Any other node leaves the
    /// cluster, and starts no second site. It shows its plan, and asks before it changes anything. Needs root.
    Uninstall(uninstall::Uninstall),
    /// Print a join token for this node's cluster.
    Token(token::Token),
    /// List, rotate and retire the keys of the cluster.
    Keys(keys::Keys),
    /// Create, list and revoke the API's access tokens.
    Access(access::Access),
    /// Show tenants' usage, and set their quotas and rate limits.
    Tenant(tenant::Tenants),
    /// Show cluster health, any problems and how to fix them.
    ///
    /// Exit code 0: no errors, though there may be warnings; 1: this node reports an error.
    Status(status::Status),
    /// Check this host for problems, whether or not the agent is running. Changes nothing.
    ///
    /// Checks ports, the server, the database, seeds, addresses, clocks, disk, secrets and certificates. Adopts the
    /// flags, but not the environment, of the agent that runs with the same configuration file. Without a file or
    /// flags, it checks the agent at the default API address, or else the system service.
    ///
    /// Exit code 0: no check failed (warnings are no failure); 1: one did.
    Doctor(diagnose::Doctor),
    /// List the members of the cluster.
    Members(members::Members),
    /// Inspect and operate the replication of the app's SQL database.
    ///
    /// `repair`, `adopt` and `uninstall` act on the node you contact.
    Database(database::Database),
    /// Make another node the writer, without losing a write.
    ///
    /// It needs a majority of the nodes, and never overrides their vote. The present writer first completes the continuous
    /// backup. Exit code 1 if the node has not become the writer.
    Handover(handover::Handover),
    /// Give all hosts this host's files, packages and accounts, or the app's earlier code and settings.
    Mirror(mirror::Mirror),
    /// Inspect and repair the app's replicated directories.
    Directories(directories::Directories),
    /// Read, write and watch the documents that are replicated to every node.
    Data(data::Data),
    /// Show replication lag, and verify or repair the replicas.
    Sync(sync::Sync),
    /// Write a point-in-time backup of all documents, database rows and directories, without downtime.
    Backup(backup::Backup),
    /// Restore a backup into a running or new cluster.
    ///
    /// The whole backup is verified before anything is changed. A corrupt backup gives exit code 1.
    Restore(backup::Restore),
    /// List node events with their cause and evidence, or stream them with --follow.
    Events(events::Events),
    /// Search or follow the agents' and the apps' logs.
    Logs(logs::Logs),
    /// List the cluster's alerts, silence them, or test a receiver.
    Alerts(alerts::Alerts),
    /// Leave the cluster gracefully and stop the agent.
    ///
    /// Exit code 1 if `[proxy] shutdown_timeout` cut off requests.
    Leave(leave::Leave),
    /// Show the app process of every node.
    Apps(autopilot::Show),
    /// List the jobs and their runs, or run one now.
    Jobs(jobs::Jobs),
    /// Drain and restart supervised apps one node at a time, halting at the first failure.
    Restart(restart::Restart),
    /// Release a version of the app on all nodes, and roll back if it fails.
    ///
    /// The deployment goes on if this command is interrupted. Exit code 1 if it failed.
    Deploy(deploy::Deploy),
    /// Run a command on this host with the app's user, directory and variables.
    Exec(exec::Exec),
    /// Show the recommended node count and its reasons.
    Scaling(autopilot::Show),
    /// Stop sending new requests to a node; requests in flight finish.
    Drain(operate::Decide),
    /// Resume sending requests to a drained node.
    Undrain(operate::Decide),
    /// Mark a node as failed, regardless of its heartbeats.
    Fail(operate::Decide),
    /// Undo `fail`, or resolve a duplicate node id in favour of this agent.
    Revive(operate::Decide),
    /// Change a node's share of the load.
    Weight(operate::Weight),
    /// Remove a node from the cluster until it joins again.
    Remove(operate::Remove),
    /// Show this agent's load balancing and the state of each server.
    Proxy(proxy::Proxy),
    /// Change the load-balancing strategy of all proxies at run time, or show it and who set it.
    Strategy(proxy::Strategy),
    /// List the certificates for clients, add or remove a domain, or renew one now.
    Certificates(https::Certificates),
    /// Make all proxies respond with the maintenance page, or serve the app again.
    Maintenance(https::Maintenance),
    /// Move traffic between groups of servers, gradually or at once.
    #[command(subcommand)]
    Migrate(migrate::Migrate),
    /// Link clusters, and promote a standby.
    #[command(subcommand)]
    Link(link::Link),
    /// Apply the agent's changed configuration file without a restart, as SIGHUP does.
    Reload(reload::Reload),
    /// Register a server that has no agent.
    Register(register::Register),
    /// Show the audit log of operator decisions.
    Audit(audit::Audit),
    /// Manage shared configuration files, or check and show the agent's own.
    Config(config::ConfigCommand),
    /// Print the completions for a shell.
    Completions(completions::Completions),
}

/// Runs the agent.
type Start<'a> = Box<dyn FnOnce(run::Run, Environment) -> Result<(), CliError> + 'a>;

impl Cli {
    /// Runs the command. `agent` is what `run` starts.
    ///
    /// # Errors
    /// Why the command failed. The error determines the process's exit code.
    pub fn execute<A, F, E>(self, agent: A) -> Result<(), CliError>
    where
        A: FnOnce(Loaded, PeerSecret) -> F,
        F: Future<Output = Result<(), E>>,
        E: Error + Send + Sync + 'static,
    {
        self.execute_in(Environment::of_process(), &mut Output::stdio(), agent)
    }

    fn execute_in<A, F, E>(
        self,
        environment: Environment,
        output: &mut Output,
        agent: A,
    ) -> Result<(), CliError>
    where
        A: FnOnce(Loaded, PeerSecret) -> F,
        F: Future<Output = Result<(), E>>,
        E: Error + Send + Sync + 'static,
    {
        self.dispatch(
            environment,
            output,
            Box::new(|run, environment| run.execute(environment, agent)),
        )
    }

    /// Not generic, so that the commands are compiled once, in this crate.
    fn dispatch(
        self,
        environment: Environment,
        output: &mut Output,
        start: Start<'_>,
    ) -> Result<(), CliError> {
        match self.command {
            Command::Run(run) => start(run, environment),
            Command::Dev(dev) => block_on(dev.execute(output)),
            Command::Reap(reap) => reap.execute(),
            Command::RunAs(run_as) => run_as.execute(),
            Command::RunInImage(run) => run.execute(),
            Command::KillContainers(kill) => kill.execute(),
            Command::KillUnits(kill) => block_on(kill.execute()),
            Command::RunScript(script) => script.execute(),
            Command::UpdateService => Ok(basic_agent_setup::systemd::update::update(output)?),
            Command::UndoSetup { journal } => {
                Ok(basic_agent_setup::journal::undo_interrupted(&journal)?)
            }
            Command::AwaitUndo { guardian } => basic_agent_setup::journal::await_undo(guardian),
            Command::WatchWrites { socket } => basic_agent_mirror::inventory::watch_writes(&socket)
                .map_err(|error| CliError::Agent(error.into())),
            Command::NetworkHelper { request } => basic_agent_site::helper::serve(&request)
                .map_err(|error| CliError::Agent(error.into())),
            Command::MirrorHelper { request } => basic_agent_mirror::node::helper::serve(&request)
                .map_err(|error| CliError::Agent(error.into())),
            Command::CronGate { app } => cron_gate::execute(&environment, app),
            Command::Mirror(mirror) => mirror.execute(&environment, output),
            Command::TryServer { config } => installed::try_server(config),
            Command::ApplySettings { data_dir, id } => Ok(
                basic_agent_setup::configure::local::carry_out(&data_dir, &id, output)?,
            ),
            Command::Configure(configure) => configure.execute(&environment, output),
            Command::Uninstall(uninstall) => uninstall.execute(&environment, output),
            Command::Deploy(deploy) => block_on(deploy.execute(&environment, output)),
            Command::Handover(handover) => block_on(handover.execute(&environment, output)),
            Command::Exec(exec) => exec.execute(&environment, output),
            Command::Manpages(manpages) => manpages.execute(),
            Command::Jobs(jobs) => jobs.execute(&environment, output),
            Command::Apps(show) => show.execute("/v1/apps", autopilot::apps, &environment, output),
            Command::Scaling(show) => {
                show.execute("/v1/scaling", autopilot::scaling, &environment, output)
            }
            Command::Restart(restart) => {
                let client = Client::new(restart.change.client.api(&environment)?);
                block_on(restart.execute(&client, output))
            }
            Command::Setup(setup) => setup.execute(&environment, output),
            Command::Init(init) => init.execute(output),
            Command::Join(join) => join.execute(&environment, output),
            Command::Token(token) => token.execute(environment, output),
            Command::Access(access) => block_on(access.execute(&environment, output)),
            Command::Tenant(tenants) => block_on(tenants.execute(&environment, output)),
            Command::Keys(keys) => {
                let client = Client::new(keys.client().api(&environment)?);
                block_on(keys.execute(&client, output))
            }
            Command::Config(command) => command.execute(environment, output),
            Command::Database(database) => database.execute(environment, output),
            Command::Directories(command) => block_on(command.execute(&environment, output)),
            Command::Doctor(doctor) => doctor.execute(environment, output),
            Command::Completions(completions) => completions.execute(output),
            Command::Status(status) => {
                let client = Client::new(status.client.api(&environment)?);
                block_on(status.execute(&client, output))
            }
            Command::Members(members) => {
                let client = Client::new(members.client.api(&environment)?);
                block_on(members.execute(&client, output))
            }
            Command::Data(data) => {
                let client = Client::new(data.client().api(&environment)?);
                block_on(data.execute(&client, output))
            }
            Command::Sync(sync) => {
                let client = Client::new(sync.client().api(&environment)?);
                block_on(sync.execute(&client, output))
            }
            Command::Backup(backup) => backup.execute(&environment, output),
            Command::Restore(mut restore) => {
                restore.client.default_to_installed(&environment);
                let client = Client::new(restore.client.api(&environment)?);
                block_on(restore.execute(&client, &environment, output))
            }
            Command::Drain(decide) => decide_by(decide, Verb::Drain, &environment, output),
            Command::Undrain(decide) => decide_by(decide, Verb::Undrain, &environment, output),
            Command::Fail(decide) => decide_by(decide, Verb::Fail, &environment, output),
            Command::Revive(decide) => decide_by(decide, Verb::Revive, &environment, output),
            Command::Weight(weight) => {
                let client = Client::new(weight.decide.client.api(&environment)?);
                block_on(weight.execute(&client, output))
            }
            Command::Remove(remove) => {
                let client = Client::new(remove.decide.client.api(&environment)?);
                block_on(remove.execute(&client, output))
            }
            Command::Proxy(proxy) => {
                let client = Client::new(proxy.client.api(&environment)?);
                block_on(proxy.execute(&client, output))
            }
            Command::Strategy(strategy) => {
                let client = Client::new(strategy.client.api(&environment)?);
                block_on(strategy.execute(&client, output))
            }
            Command::Certificates(command) => block_on(command.execute(&environment, output)),
            Command::Maintenance(command) => block_on(command.execute(&environment, output)),
            Command::Migrate(migrate) => block_on(migrate.execute(&environment, output)),
            Command::Link(link) => block_on(link.execute(&environment, output)),
            Command::Reload(reload) => block_on(reload.execute(&environment, output)),
            Command::Register(register) => {
                let client = Client::new(register.client.api(&environment)?);
                block_on(register.execute(&client, output))
            }
            Command::Audit(audit) => {
                let client = Client::new(audit.client.api(&environment)?);
                block_on(audit.execute(&client, output))
            }
            Command::Events(events) => {
                let client = Client::new(events.client.api(&environment)?);
                block_on(events.execute(&client, output))
            }
            Command::Logs(logs) => {
                let client = Client::new(logs.client.api(&environment)?);
                block_on(logs.execute(&client, output))
            }
            Command::Alerts(alerts) => {
                let client = Client::new(alerts.client.api(&environment)?);
                block_on(alerts.execute(&client, output))
            }
            Command::Leave(leave) => {
                let client = Client::new(leave.client.api(&environment)?);
                block_on(leave.execute(&client, output))
            }
        }
    }
}

fn decide_by(
    decide: operate::Decide,
    verb: Verb,
    environment: &Environment,
    output: &mut Output,
) -> Result<(), CliError> {
    let client = Client::new(decide.client.api(environment)?);
    block_on(decide.execute(verb, &client, output))
}

/// Runs a client's command.
fn block_on<T>(command: impl Future<Output = Result<T, CliError>>) -> Result<T, CliError> {
    basic_agent_setup::block_on(command)?
}
