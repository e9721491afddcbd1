//! `init`: sets up the first node of a cluster, and prints a join token.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use basic_membership::Identity;
use clap::Args;
use serde_json::json;

use super::backup::RecoveryArgs;
use super::detect::{self, Chores, Origin, Request, Undo};
use super::output::Output;
use super::preflight;
use super::service::{self, Service};
use super::settings::{SettingsArgs, command_flag};
use super::setup::{self, NewNode, SetupError};
use super::token::token_of;
use super::{CliError, block_on};
use basic_agent_config::{FlagValue, PeerSecret, SecretError, write_secret};
use basic_agent_control::keys::KeyFile;
use basic_agent_wiring::{database, primary};
use basic_sql::Topology;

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
    /// --service, it also takes over the units of the app and its database server. `--database none` says that the app
    /// has no database to replicate.
    #[arg(long, group = "planned")]
    pub(super) detect: bool,
    /// With --detect or --recover, do not ask.
    #[arg(long, requires = "planned")]
    yes: bool,
    /// Replace an existing configuration file; with `join`, also allow the id of a live node. Data, identity and
    /// secret are never replaced.
    #[arg(long)]
    pub(super) force: bool,
    /// Set the node up for the packaged systemd unit, then enable and start that. Needs root.
    #[arg(long, conflicts_with_all = ["config", "data-dir"])]
    pub(super) service: bool,
    /// Do not check the ports, the app, the database and the directories.
    #[arg(long)]
    no_check: bool,
    /// Print JSON.
    #[arg(long)]
    pub(super) json: bool,
    /// The command with which the agent launches the app.
    #[arg(last = true)]
    command: Vec<String>,
}

/// A node whose settings have been checked, before its own files are written.
pub(super) struct Prepared {
    pub(super) node: NewNode,
    pub(super) service: Option<Service>,
    /// With `--detect`. Dropping it undoes the set-up.
    pub(super) chores: Option<Chores>,
}

/// Flags of `init`.
#[derive(Debug, Args)]
pub(super) struct Init {
    #[command(flatten)]
    setup: SetupArgs,
    #[command(flatten)]
    recovery: RecoveryArgs,
}

impl SetupArgs {
    /// The settings that were given.
    pub(super) fn flags(&self) -> Vec<FlagValue> {
        let app = self.app.iter().map(|url| FlagValue {
            flag: "--app-url".to_owned(),
            value: url.clone(),
        });
        let command = (!self.command.is_empty()).then(|| command_flag(&self.command));
        self.settings
            .flags()
            .iter()
            .cloned()
            .chain(app)
            .chain(command)
            .collect()
    }

    /// The configuration file to write.
    pub(super) fn file(&self) -> Result<PathBuf, CliError> {
        if self.service {
            Service::require()?;
            return Ok(service::CONFIG.into());
        }
        Ok(setup::file(self.settings.file())?)
    }

    /// With `--detect`, begins a set-up that is undone if it fails.
    pub(super) fn begin(&self, file: &Path) -> Result<Option<Undo>, CliError> {
        self.detect
            .then(|| Undo::open(file, self.service))
            .transpose()
    }

    /// Plans and checks a node with these flags. `origin` matters only with an `undo`.
    pub(super) fn prepare(
        &self,
        file: PathBuf,
        mut flags: Vec<FlagValue>,
        (undo, origin): (Option<Undo>, Origin),
        output: &mut Output,
    ) -> Result<Prepared, CliError> {
        flags.extend(
            self.service
                .then(|| setup::flag("--data-dir", service::DATA_DIR)),
        );
        let Some(undo) = undo else {
            return self.check(NewNode::plan(file, flags)?, output);
        };
        let request = Request {
            file,
            flags,
            is_service: self.service,
            is_confirmed: self.yes,
            checks: !self.no_check,
            origin,
        };
        let (node, chores) = detect::prepare(request, undo, output)?;
        self.prepared(node, Some(chores))
    }

    /// Checks what the flags name, and plans the service if one is wanted. Changes nothing.
    pub(super) fn check(&self, node: NewNode, output: &mut Output) -> Result<Prepared, CliError> {
        let has = |names: &[&str]| {
            self.flags()
                .iter()
                .any(|given| names.contains(&given.flag.as_str()))
        };
        // Scripts use the other flags to prepare a node before its host is ready.
        let is_strict = self.service || has(&["--database", "--directory"]);
        if !self.no_check && (is_strict || has(&["--app-url", "--proxy-listen"])) {
            preflight::check(&node.loaded, is_strict, output)?;
        }
        self.prepared(node, None)
    }

    fn prepared(&self, node: NewNode, chores: Option<Chores>) -> Result<Prepared, CliError> {
        let service = self
            .service
            .then(|| Service::plan(&node.loaded))
            .transpose()?;
        Ok(Prepared {
            node,
            service,
            chores,
        })
    }

    /// The command that starts the node.
    pub(super) fn run_command(&self, node: &NewNode) -> String {
        match self.service {
            true => "systemctl start basic-agent".to_owned(),
            false => setup::run_command(&node.file),
        }
    }
}

impl Init {
    pub(super) fn execute(self, output: &mut Output) -> Result<(), CliError> {
        let file = self.setup.file()?;
        let undo = match self.recovery.is_given() {
            true => Some(Undo::open(&file, self.setup.service)?),
            false => self.setup.begin(&file)?,
        };
        if file.exists() && !self.setup.force {
            return Err(SetupError::FileExists { path: file }.into());
        }
        let flags = self.setup.flags();
        let recovery = block_on(self.recovery.open(&flags, output))?;
        let origin = recovery.map_or(Origin::App, |it| Origin::Backup(it.into()));
        let Prepared {
            node,
            service,
            chores,
        } = self.setup.prepare(file, flags, (undo, origin), output)?;
        let config = &node.loaded.config;
        let configured = config.node.id.as_ref().map(|id| id.as_str().parse());
        let configured = configured.transpose().map_err(SetupError::Name)?;
        let identity =
            Identity::load_or_create(&config.node.data_dir, configured, SystemTime::now())
                .map_err(SetupError::Identity)?;
        let secret = read_or_make_secret(&node)?;
        node.write()?;
        if let Some(chores) = chores {
            chores.finish(&node, service, output)?;
            return self.report(&node, &identity, secret, output);
        }
        self.report(&node, &identity, secret, output)?;
        if let Some(service) = service {
            service.install(output)?;
            Service::start(true, Some(config.api.listen), output)?;
        }
        Ok(())
    }

    fn report(
        &self,
        node: &NewNode,
        identity: &Identity,
        secret: PeerSecret,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let config = &node.loaded.config;
        let token = token_of(config, secret)?.expose();
        let run = self.setup.run_command(node);
        let service = if self.setup.service { " --service" } else { "" };
        let is_planned = self.setup.detect || self.recovery.is_given();
        let (detect, address, same_flags) = match is_planned {
            true => (" --detect", "", ""),
            false => (
                "",
                " --advertise ITS_ADDRESS:9400",
                ", with the same flags for the app and its data",
            ),
        };
        let join = format!("basic-agent join {token}{detect}{service}{address}");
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
        output.remark(format_args!(
            "to add a node, run this on it{same_flags} (the token is a secret):\n  {join}"
        ));
        output.text(&format!("{token}\n"))
    }
}

/// The secret that the node will use. If it already has cluster keys, they determine it. Otherwise
/// it is read from the configured file, which is created if it is missing.
fn read_or_make_secret(node: &NewNode) -> Result<PeerSecret, CliError> {
    let ring = KeyFile::in_directory(&node.loaded.config.node.data_dir).read();
    let ring = ring.map_err(SetupError::Keys)?;
    match node.loaded.peer_secret.read() {
        Err(SecretError::FileMissing { path }) => {
            let secret = match ring {
                Some(ring) => ring.in_use().secret.clone(),
                None => PeerSecret::random()?,
            };
            write_secret(&path, &secret)?;
            Ok(secret)
        }
        Ok(Some(secret)) => Ok(match ring {
            // Choose as startup will: a secret that was rotated or retired is not used.
            Some(mut ring) => {
                ring.adopt(&secret);
                ring.in_use().secret.clone()
            }
            None => secret,
        }),
        Ok(None) => Err(SetupError::NoSecret.into()),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use basic_agent_config::SECRET_FILE_NAME;
    use basic_agent_control::keys::ring::InstalledKey;

    fn secret_of(node: &NewNode) -> PeerSecret {
        let secret = read_or_make_secret(node);
        secret.map_err(|error| error.report()).unwrap()
    }

    #[test]
    fn a_node_with_keys_is_set_up_again_with_the_secret_in_use() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = FlagValue {
            flag: "--data-dir".to_owned(),
            value: directory.path().display().to_string(),
        };
        let node = NewNode::plan(directory.path().join("agent.toml"), vec![data_dir]);
        let node = node.map_err(|error| error.report()).unwrap();
        let file = directory.path().join(SECRET_FILE_NAME);
        let (first, newer) = (secret_of(&node), PeerSecret::random().unwrap());
        assert_eq!(secret_of(&node), first, "kept");

        let keys = KeyFile::in_directory(directory.path());
        let (mut ring, _) = keys.open(&first).unwrap();
        let retired = ring.in_use().id;
        ring.install(InstalledKey::new(newer.clone(), 5));
        ring.advance(|_| true);
        keys.write(&ring).unwrap();
        assert_eq!(secret_of(&node), newer, "rotated");
        ring.retire(retired, 9);
        keys.write(&ring).unwrap();
        assert_eq!(secret_of(&node), newer, "and the old one retired");
        std::fs::remove_file(&file).unwrap();
        assert_eq!(secret_of(&node), newer, "none is made beside the keys");
        assert_eq!(node.loaded.peer_secret.read().unwrap(), Some(newer));
    }
}
