//! `init`: sets up the first node of a cluster, and prints a join token.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use basic_agent_cluster::stores::{database, primary};
use basic_agent_config::{Config, FlagValue, PeerSecret};
use basic_agent_setup::apply::{self, Chores};
use basic_agent_setup::journal::Transaction;
use basic_agent_setup::node::{self, NewNode, read_or_make_secret};
use basic_agent_setup::plan::{Origin, Request};
use basic_agent_setup::reach::Contact;
use basic_agent_setup::systemd::service::{self, Service};
use basic_agent_setup::{SetupError, platform, preflight};
use basic_database_types::Topology;
use basic_membership::Identity;
use clap::Args;
use serde_json::json;

use super::backup::RecoveryArgs;
use super::output::Output;
use super::settings::{SettingsArgs, command_flag};
use super::token::{LIFETIME, token_of};
use super::{CliError, block_on};

/// Flags of `init` and `join` that `run` does not have.
#[derive(Debug, Args)]
pub(super) struct SetupArgs {
    #[command(flatten)]
    pub(super) settings: SettingsArgs,
    /// The URL of the local app; same as --app-url.
    #[arg(long, value_name = "URL")]
    app: Option<String>,
    /// Find the app's database, directories, health check, user and unit or command by inspecting it while it runs.
    /// `join` takes the cluster's choices, and checks them on this host.
    ///
    /// It shows what it found, and asks before it changes anything. Other flags override what is found. With
    /// --service, it also takes over the units of the app and its database server. Without --detect, give --database;
    /// `--database none` says that the app has no database to replicate.
    #[arg(long, group = "planned")]
    pub(super) detect: bool,
    /// With --detect and --service, keep the site's own addresses working on every node: ports 80 and 443 of its web
    /// server, with its certificates, and the other ports of the app and its services. `join` follows the cluster.
    ///
    /// The web server stays as it is, and connections are passed on from the client's own address.
    #[arg(long, requires_all = ["detect", "service"], value_name = "MODE", value_parser = Passthrough::parse)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "passthrough")]
    public: Option<Passthrough>,
    /// With --detect and --service, run the app only on the writer, unless --run-on says otherwise. The mirror, which keeps the
    /// other hosts' files, packages and accounts equal to the writer's, is on with --service anyway.
    #[arg(long, requires_all = ["detect", "service"])]
    mirror: bool,
    /// With --detect or --recover, do not ask.
    #[arg(long, requires = "planned")]
    pub(super) yes: bool,
    /// Replace an existing configuration file; with `join`, also allow the id of a live node. Data, identity and
    /// secret are never replaced.
    #[arg(long)]
    pub(super) force: bool,
    /// Set the node up for the systemd unit, then enable and start that. Without the package, it also installs the unit
    /// and this program. Needs root.
    #[arg(long, conflicts_with_all = ["config", "data-dir"])]
    pub(super) service: bool,
    /// Same as --set api.auth=accounts, which is the default.
    #[arg(long, hide = true)]
    closed: bool,
    /// Do not check the ports, the app, the database and the directories.
    #[arg(long)]
    no_check: bool,
    /// Print JSON.
    #[arg(long)]
    pub(super) json: bool,
    /// The command with which the agent launches the app.
    #[arg(last = true)]
    command: Vec<String>,
    /// The command is `setup`.
    #[arg(skip)]
    pub(super) reproduces: bool,
    /// The peer address that `setup` has found.
    #[arg(skip)]
    pub(super) address: Option<std::net::SocketAddr>,
}

/// A node whose settings have been checked, before its own files are written.
pub(super) struct Prepared {
    pub(super) node: NewNode,
    /// With `--service`, unless there are `chores`.
    pub(super) service: Option<Service>,
    /// With `--detect`. Dropping it undoes the set-up.
    pub(super) chores: Option<Chores>,
}

/// Flags of `init`.
#[derive(Debug, Args)]
pub(super) struct Init {
    #[command(flatten)]
    pub(super) setup: SetupArgs,
    #[command(flatten)]
    pub(super) recovery: RecoveryArgs,
}

impl SetupArgs {
    /// Adds the flags that `setup` implies on the first host.
    pub(super) fn recommend(&mut self) {
        self.mirror = true;
        self.public = Some(Passthrough);
    }

    /// Whether the operator can be asked, and has not said that they are not to be.
    pub(super) fn may_ask(&self) -> bool {
        !self.yes && !self.json && std::io::IsTerminal::is_terminal(&std::io::stdin())
    }

    /// The settings that were given.
    pub(super) fn flags(&self) -> Vec<FlagValue> {
        let app = self.app.iter().map(|url| FlagValue {
            flag: "--app-url".to_owned(),
            value: url.clone(),
        });
        let command = (!self.command.is_empty()).then(|| command_flag(&self.command));
        let closed = self
            .closed
            .then(|| node::flag(basic_agent_config::SET, "api.auth=accounts"));
        let admin_group = platform::other_admin_group()
            .map(|name| node::flag(basic_agent_config::SET, format!("api.admin_group={name}")));
        let mut given = self.settings.flags().iter();
        let has_placement =
            given.any(|given| given.flag == "--run-on" || given.value.starts_with("app.run_on="));
        let mirror = ["app.mirror=true", "app.run_on=writer"]
            .into_iter()
            .filter(|setting| self.mirror && !(has_placement && setting.starts_with("app.run_on")))
            .map(|setting| node::flag(basic_agent_config::SET, setting));
        closed
            .into_iter()
            .chain(admin_group)
            .chain(mirror)
            .chain(
                self.address
                    .map(|address| node::flag("--advertise", address)),
            )
            .chain(self.settings.flags().iter().cloned())
            .chain(app)
            .chain(command)
            .collect()
    }

    /// The configuration file to write.
    pub(super) fn file(&self) -> Result<PathBuf, CliError> {
        log_decisions()?;
        if self.service {
            Service::require()?;
            return Ok(service::CONFIG.into());
        }
        Ok(node::file(self.settings.file())?)
    }

    /// With `--detect`, begins a set-up that is undone if it fails.
    pub(super) fn begin(&self, file: &Path) -> Result<Option<Transaction>, CliError> {
        let transaction = self.detect.then(|| Transaction::open(file, self.service));
        Ok(transaction.transpose()?)
    }

    /// Plans and checks a node with these flags. `origin` matters only with a `transaction`.
    pub(super) fn prepare(
        &self,
        file: PathBuf,
        mut flags: Vec<FlagValue>,
        transaction: Option<Transaction>,
        (origin, contact): (Origin, Option<Contact>),
        output: &mut Output,
    ) -> Result<Prepared, CliError> {
        flags.extend(
            self.service
                .then(|| node::flag("--data-dir", service::DATA_DIR)),
        );
        let Some(transaction) = transaction else {
            return self.check(NewNode::plan(file, flags)?, output);
        };
        let request = Request {
            file,
            flags,
            is_service: self.service,
            is_public: self.public.is_some(),
            is_confirmed: self.yes,
            checks: !self.no_check,
            origin,
            contact,
            kept: None,
        };
        let (node, chores) = apply::prepare(request, transaction, output)?;
        self.prepared(node, Some(chores), output)
    }

    /// Checks what the flags name, and plans the service if one is wanted. Changes nothing.
    pub(super) fn check(&self, node: NewNode, output: &mut Output) -> Result<Prepared, CliError> {
        let has = |names: &[&str]| {
            node::without_no_database(self.flags())
                .iter()
                .any(|given| names.contains(&given.flag.as_str()))
        };
        // Scripts use the other flags to prepare a node before its host is ready.
        let is_strict = self.service || has(&["--database", "--directory"]);
        if !self.no_check && (is_strict || has(&["--app-url", "--proxy-listen"])) {
            preflight::check(&node.settings, is_strict, output)?;
        }
        if self.service {
            platform::check(&node.settings, true, output)?;
        }
        self.prepared(node, None, output)
    }

    fn prepared(
        &self,
        node: NewNode,
        chores: Option<Chores>,
        output: &mut Output,
    ) -> Result<Prepared, CliError> {
        let service = (self.service && chores.is_none()).then(|| Service::plan(&node.settings));
        let service = service.transpose()?;
        for warning in node.loaded.access_warnings() {
            output.remark(format_args!("warning: {}; {}", warning.fact, warning.next));
        }
        Ok(Prepared {
            node,
            service,
            chores,
        })
    }

    /// The command that starts the node.
    pub(super) fn run_command(&self, node: &NewNode) -> String {
        if self.service {
            "systemctl start basic-agent".to_owned()
        } else {
            node::run_command(&node.file)
        }
    }
}

impl Init {
    pub(super) fn execute(self, output: &mut Output) -> Result<(), CliError> {
        let file = self.setup.file()?;
        let mut recovery = None;
        let mut reproduced = None;
        if self.setup.reproduces {
            recovery = block_on(self.recovery.open(&self.setup.flags(), output))?;
            reproduced = recovery
                .as_ref()
                .map(|recovery| {
                    basic_agent_setup::reproduce::from_backup(recovery, self.setup.yes, output)
                })
                .transpose()?;
        }
        let transaction = if self.recovery.is_given() {
            Some(Transaction::open(&file, self.setup.service)?)
        } else {
            self.setup.begin(&file)?
        };
        if file.exists() && !self.setup.force {
            return Err(SetupError::FileExists { path: file }.into());
        }
        let mut flags = self.setup.flags();
        if self.setup.detect {
            flags.extend(basic_agent_setup::id::for_first(&flags, self.setup.service));
        } else if !self.recovery.is_given() {
            flags = node::require_database_choice(flags)?;
            if self.setup.service
                && NewNode::plan(file.clone(), flags.clone())?
                    .settings
                    .lacks_mirror()
            {
                flags.push(node::flag(basic_agent_config::SET, "app.mirror=true"));
                output.remark("note: the mirror will give each new host this one's files, packages and logins. To keep the hosts equal yourself, give --set app.mirror=false");
            }
        }
        if recovery.is_none() {
            recovery = block_on(self.recovery.open(&flags, output))?;
        }
        let origin = recovery.map_or(Origin::App, |it| Origin::Backup(it.into()));
        let Prepared {
            node,
            service,
            chores,
        } = self
            .setup
            .prepare(file, flags, transaction, (origin, None), output)?;
        let config = &node.loaded.config;
        let configured = config.node.id.as_ref().map(|id| id.as_str().parse());
        let configured = configured.transpose().map_err(SetupError::Name)?;
        let identity =
            Identity::load_or_create(&config.node.data_dir, configured, SystemTime::now())
                .map_err(SetupError::Identity)?;
        let secret = read_or_make_secret(&node)?;
        if let Some(chores) = chores {
            chores.finish(&node, output)?;
            reproduced
                .iter()
                .try_for_each(|host| host.note_idle_services(output))?;
            return self.report(&node, &identity, &secret, output);
        }
        node.write()?;
        self.report(&node, &identity, &secret, output)?;
        if let Some(service) = service {
            service.install(&node, output)?;
            Service::start(true, Some(config), output)?;
        }
        Ok(())
    }

    /// No node can join a standby site, so there is no token.
    fn report_standby_site(
        &self,
        node: &NewNode,
        identity: &Identity,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let run = self.setup.run_command(node);
        if self.setup.json {
            let response = json!({
                "config": node.file,
                "node": identity.id.as_str(),
                "cluster": node.settings.node.cluster.as_str(),
                "data_dir": node.settings.node.data_dir,
                "next": [run],
            });
            return output.document(response.to_string().as_bytes());
        }
        let file = node.file.display();
        output.remark(format_args!(
            "node {} is set up as a standby site: {file}",
            identity.id
        ));
        if !self.setup.service {
            output.remark(format_args!("start it here:\n  {run}"));
        }
        output.remark("`basic-agent status` shows how far it is behind. If the other site is lost, run `basic-agent backup promote` here");
        Ok(())
    }

    fn report(
        &self,
        node: &NewNode,
        identity: &Identity,
        secret: &PeerSecret,
        output: &mut Output,
    ) -> Result<(), CliError> {
        if self.recovery.follows() {
            return self.report_standby_site(node, identity, output);
        }
        let config = &node.loaded.config;
        let token = token_of(config, secret, SystemTime::now() + LIFETIME)?.expose();
        let run = self.setup.run_command(node);
        let service = if self.setup.service { " --service" } else { "" };
        let is_planned = self.setup.detect || self.recovery.is_given();
        let (detect, address, same_flags) = if is_planned {
            (" --detect", "", "")
        } else {
            (
                "",
                " --advertise ITS_ADDRESS:9400",
                ", with the same flags for the app and its data",
            )
        };
        let join = if node.settings.mirror && (self.setup.mirror || self.recovery.is_given()) {
            "basic-agent setup -".to_owned()
        } else {
            format!("basic-agent join -{detect}{service}{address}")
        };
        let database = database::settings(config, identity.id.as_str())
            .map(|settings| match primary::settings(config, "") {
                Some(_) => Topology::Primary,
                None => settings.topology(),
            })
            .unwrap_or_default();
        if self.setup.json {
            let response = json!({
                "config": node.file,
                "node": identity.id.as_str(),
                "cluster": config.node.cluster.as_str(),
                "data_dir": config.node.data_dir,
                "database": database,
                "token": token,
                "next": [run, join],
            });
            return output.document(response.to_string().as_bytes());
        }
        output.remark(format_args!(
            "node {} of cluster {} is set up: {}",
            identity.id,
            config.node.cluster,
            node.file.display()
        ));
        if !is_planned {
            output.remark(format_args!("database: {database}"));
        }
        if !self.setup.service {
            output.remark(format_args!("start it here:\n  {run}"));
        }
        if self.setup.reproduces {
            crate::setup::note_missing(&node.settings, output);
        }
        let sudo = if self.setup.service { "sudo " } else { "" };
        output.remark(format_args!(
            "to add a node, run this on it{same_flags}:\n  {sudo}{join}\nit asks for this token, which is a secret and is valid for {}; `{sudo}basic-agent token` prints a new one:",
            crate::time::age(LIFETIME)
        ));
        output.text(&format!("{token}\n"))
    }
}

/// With `BASIC_AGENT_LOG_LEVEL=debug`, a command that changes the host logs each decision and each program that it runs.
pub(super) fn log_decisions() -> Result<(), CliError> {
    let Ok(level) = std::env::var("BASIC_AGENT_LOG_LEVEL") else {
        return Ok(());
    };
    let flag = node::flag(basic_agent_config::SET, format!("log.level={level}"));
    let log = Config::of_flags(vec![flag])?.config.log;
    Ok(basic_agent_cluster::instrumentation::telemetry::init(&log)?)
}

/// The only value that `--public` takes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Passthrough;

impl Passthrough {
    pub(super) fn parse(mode: &str) -> Result<Self, &'static str> {
        match mode {
            "passthrough" => Ok(Self),
            "proxy" => Err(
                "that mode has been removed. Use --public, which leaves the web server's files as they are",
            ),
            _ => Err("the only mode is passthrough"),
        }
    }
}
