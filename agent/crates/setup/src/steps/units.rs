//! The steps on systemd's units.

use std::path::PathBuf;

use basic_os::atomic::directory_of;
use basic_os::host::units::is_user_manager;
use serde::{Deserialize, Serialize};

use super::{Action, Reason, Role, Task};
use crate::error::{Error, Result};
use crate::host::{Access, DirectoryOwner, Enablement, Host, Verb};
use crate::node::line;
use crate::systemd::service::{CONFIG, UNIT, daemon_reload};

/// Stops the units of the app, and keeps them from starting at boot. The agent starts them where they are to run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct TakeUnits {
    /// In the order in which they stop.
    pub(crate) units: Vec<TakenUnit>,
    /// Other units that ran, and that systemd stops with these or with the servers.
    pub(crate) dependents: Vec<String>,
    /// They are only disabled, and go on running until a restarted agent decides about them.
    #[serde(default)]
    pub(crate) keeps_running: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct TakenUnit {
    pub(crate) name: String,
    pub(crate) was_running: bool,
    pub(crate) was_enabled: bool,
}

/// Stops the units of the database server and of Redis, and keeps them from starting at all.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct MaskUnits {
    pub(crate) units: Vec<MaskedUnit>,
    /// The further server that a running agent starts as soon as these have stopped. After a failure, that agent must
    /// give it up before they start again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) added_server: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct MaskedUnit {
    pub(crate) name: String,
    pub(crate) was_running: bool,
    pub(crate) barrier: Barrier,
}

/// What keeps a unit from starting.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Barrier {
    /// A mask for each of these names.
    Masks(Vec<String>),
    /// A condition in a drop-in. A unit in /etc cannot be masked, and a masked one fails the units that require it. One
    /// that is skipped does not.
    DropIn,
}

/// Starts the units that have stopped with the app or with a server, but that the agent does not run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StartUnits(pub(crate) Vec<String>);

/// Lets the agent's own unit start at boot.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct EnableAgent;

impl TakeUnits {
    fn names(&self, is_meant: impl Fn(&TakenUnit) -> bool) -> Vec<&str> {
        let meant = self.units.iter().filter(|it| is_meant(it));
        meant.map(|it| it.name.as_str()).collect()
    }

    /// Makes sure that a former standby runs no second site, now or after a boot. Somebody may have enabled a unit since
    /// the set-up, and an earlier release has left init scripts enabled.
    fn keep_stopped(&self, host: &mut dyn Host) -> Result<Vec<String>> {
        let names = self.names(|unit| unit.was_running || unit.was_enabled);
        let mut notes = Vec::new();
        for name in &names {
            let unit = host.unit(name)?;
            if unit.enablement == Enablement::Enabled {
                control(host, Verb::Disable, &[name])?;
                notes.push(format!("{name} was enabled, and is disabled now"));
            }
            if unit.is_running {
                control(host, Verb::Stop, &[name])?;
            }
        }
        for name in names {
            if let Some(starter) = starter_of(host, name)? {
                let path = standby_drop_in(name);
                let text = format!(
                    "# This host has left its cluster, so its data is outdated.\n[Unit]\nConditionPathExists={CONFIG}\n"
                );
                host.create_directory(directory_of(&path), DirectoryOwner::Public)?;
                host.write(&path, text.as_bytes(), Access::PUBLIC)?;
                host.reload(&daemon_reload())?;
                notes.push(format!("{starter} would start {name} at boot, so {} keeps it from starting without an agent", path.display()));
            }
        }
        Ok(notes)
    }

    /// Removes the drop-ins of [`Self::keep_stopped`].
    fn allow_start(&self, host: &mut dyn Host) -> Result<()> {
        for path in self.names(|_| true).into_iter().map(standby_drop_in) {
            if host.look(&path)?.is_some() {
                host.remove(&path)?;
                host.remove(directory_of(&path))?;
                host.reload(&daemon_reload())?;
            }
        }
        Ok(())
    }
}

impl Action for TakeUnits {
    fn describe(&self) -> Vec<String> {
        let verbs = if self.keeps_running {
            "disable"
        } else {
            "stop and disable"
        };
        let line = |name| format!("{verbs} {name}; the agent decides where it runs");
        self.names(|_| true).into_iter().map(line).collect()
    }

    fn describe_undo(&self, role: Role) -> Vec<String> {
        let line = |TakenUnit {
                        name,
                        was_running,
                        was_enabled,
                    }: &TakenUnit| match (was_running, was_enabled) {
            (false, false) => None,
            _ if role == Role::Standby => Some(format!("leave {name} stopped and disabled")),
            (true, true) => Some(format!("enable and start {name}")),
            (true, false) => Some(format!("start {name}")),
            (false, true) => Some(format!("enable {name}")),
        };
        self.units.iter().filter_map(line).collect()
    }

    fn by_hand(&self) -> Vec<String> {
        let names = line(&self.names(|_| true));
        let command = (!self.units.is_empty()).then(|| format!("systemctl disable --now {names}"));
        command.into_iter().collect()
    }

    fn apply(&self, host: &mut dyn Host) -> Result<()> {
        control(host, Verb::Disable, &self.names(|it| it.was_enabled))?;
        if self.keeps_running {
            return Ok(());
        }
        // A unit may have been started since the plan was made, by its socket or its timer.
        (self.units.iter()).try_for_each(|unit| host.control(Verb::Stop, &[&unit.name]))?;
        confirm(host, Verb::Stop, &self.names(|_| true))
    }

    fn undo(&self, host: &mut dyn Host, reason: Reason) -> Result<Vec<String>> {
        if reason == Reason::STANDBY {
            return self.keep_stopped(host);
        } else if reason != Reason::Failure {
            self.allow_start(host)?;
        }
        // A unit may have been deleted in the months since the set-up, which must not keep the others from starting.
        let mut gone = Vec::new();
        for name in self.units.iter().map(|it| &it.name).chain(&self.dependents) {
            if reason != Reason::Failure && !host.unit(name)?.is_loaded {
                gone.push(name.as_str());
            }
        }
        let mut enabled = self.names(|it| it.was_enabled);
        let mut running = self.names(|it| it.was_running);
        running.extend(self.dependents.iter().map(String::as_str));
        for names in [&mut enabled, &mut running] {
            names.retain(|it| !gone.contains(it));
        }
        control(host, Verb::Enable, &enabled)?;
        control(host, Verb::Start, &running)?;
        Ok(gone
            .iter()
            .map(|name| format!("{name} no longer exists"))
            .collect())
    }
}

impl MaskedUnit {
    pub(crate) fn drop_in_of(unit: &str) -> PathBuf {
        format!("/etc/systemd/system/{unit}.d/basic-agent.conf").into()
    }
}

impl MaskUnits {
    fn names(&self, is_meant: impl Fn(&MaskedUnit) -> bool) -> Vec<&str> {
        let meant = self.units.iter().filter(|it| is_meant(it));
        meant.map(|it| it.name.as_str()).collect()
    }

    fn masks(&self) -> Vec<&str> {
        let names = self.units.iter().flat_map(|unit| match &unit.barrier {
            Barrier::Masks(names) => names.as_slice(),
            Barrier::DropIn => &[],
        });
        names.map(String::as_str).collect()
    }

    fn drop_ins(&self) -> Vec<PathBuf> {
        let names = self.names(|it| it.barrier == Barrier::DropIn);
        names.into_iter().map(MaskedUnit::drop_in_of).collect()
    }

    fn reload(&self, host: &mut dyn Host) -> Result<()> {
        if self.drop_ins().is_empty() {
            return Ok(());
        }
        host.reload(&daemon_reload())
    }
}

impl Action for MaskUnits {
    fn describe(&self) -> Vec<String> {
        let line = |name| format!("stop and mask {name}; the agent runs the server");
        self.names(|_| true).into_iter().map(line).collect()
    }

    fn describe_undo(&self, role: Role) -> Vec<String> {
        let line = |unit: &MaskedUnit| {
            let name = &unit.name;
            let release = match &unit.barrier {
                Barrier::Masks(names) if names.is_empty() => None,
                Barrier::Masks(names) => Some(format!("unmask {}", names.join(", "))),
                Barrier::DropIn => {
                    Some(format!("delete {}", MaskedUnit::drop_in_of(name).display()))
                }
            };
            let start = (unit.was_running && role == Role::Writer).then(|| format!("start {name}"));
            release.into_iter().chain(start)
        };
        self.units.iter().flat_map(line).collect()
    }

    fn by_hand(&self) -> Vec<String> {
        let names = line(&self.names(|_| true));
        vec![
            format!("systemctl stop {names}"),
            format!("systemctl mask {names}"),
        ]
    }

    fn apply(&self, host: &mut dyn Host) -> Result<()> {
        // A masked unit would be stopped without its own commands.
        control(host, Verb::Stop, &self.names(|_| true))?;
        control(host, Verb::Mask, &self.masks())?;
        let text =
            format!("# The agent runs this server.\n[Unit]\nConditionPathExists=!{CONFIG}\n");
        for path in self.drop_ins() {
            host.create_directory(directory_of(&path), DirectoryOwner::Public)?;
            host.write(&path, text.as_bytes(), Access::PUBLIC)?;
        }
        self.reload(host)
    }

    fn undo(&self, host: &mut dyn Host, reason: Reason) -> Result<Vec<String>> {
        let mut notes = Vec::new();
        if let Some(name) = self
            .added_server
            .clone()
            .filter(|_| reason == Reason::Failure)
        {
            notes = host.revert(&Task::ManageServer(name), reason)?;
        }
        control(host, Verb::Unmask, &self.masks())?;
        for path in self.drop_ins() {
            host.remove(&path)?;
            host.remove(directory_of(&path))?;
        }
        self.reload(host)?;
        if reason == Reason::STANDBY {
            return Ok(Vec::new());
        }
        let running = self.names(|it| it.was_running);
        control(host, Verb::Start, &running)?;
        for name in running.into_iter().filter(|_| reason != Reason::Failure) {
            if host.unit(name)?.enablement == Enablement::Disabled {
                notes.push(format!("{name} does not start at boot, unless another unit needs it or you run `systemctl enable {name}`"));
            }
        }
        Ok(notes)
    }
}

impl Action for StartUnits {
    fn describe(&self) -> Vec<String> {
        let line = |unit| format!("start {unit} again, which stops with a unit that it requires");
        self.0.iter().map(line).collect()
    }

    fn by_hand(&self) -> Vec<String> {
        let names = line(&self.0);
        vec![format!(
            "# those stop {names} too. Once the agent runs, remove the requirement from each, and start it again"
        )]
    }

    fn apply(&self, host: &mut dyn Host) -> Result<()> {
        control(
            host,
            Verb::Start,
            &Vec::from_iter(self.0.iter().map(String::as_str)),
        )
    }

    fn undo(&self, _: &mut dyn Host, _: Reason) -> Result<Vec<String>> {
        Ok(Vec::new())
    }
}

impl Action for EnableAgent {
    fn describe(&self) -> Vec<String> {
        vec![format!("enable and start {UNIT}")]
    }

    fn describe_undo(&self, _: Role) -> Vec<String> {
        vec![format!("stop and disable {UNIT}")]
    }

    fn apply(&self, host: &mut dyn Host) -> Result<()> {
        control(host, Verb::Enable, &[UNIT])
    }

    fn undo(&self, host: &mut dyn Host, _: Reason) -> Result<Vec<String>> {
        if host.unit(UNIT)?.is_loaded {
            control(host, Verb::Disable, &[UNIT])?;
            control(host, Verb::Stop, &[UNIT])?;
        }
        Ok(Vec::new())
    }
}

fn control(host: &mut dyn Host, verb: Verb, units: &[&str]) -> Result<()> {
    if units.is_empty() {
        return Ok(());
    }
    host.control(verb, units)?;
    confirm(host, verb, units)
}

/// `systemctl` also succeeds if it had nothing to change, or if another unit has reverted the change at once.
fn confirm(host: &mut dyn Host, verb: Verb, units: &[&str]) -> Result<()> {
    for name in units {
        let unit = host.unit(name)?;
        let problem = match (verb, unit.enablement) {
            (Verb::Stop, _) if unit.is_running => "runs although it was stopped",
            (Verb::Disable, Enablement::Enabled) => "starts at boot although it was disabled",
            (Verb::Enable, Enablement::Disabled) => {
                "does not start at boot although it was enabled"
            }
            (Verb::Mask, _) if unit.is_running => "runs although it was stopped and masked",
            _ => continue,
        };
        return Err(Error::Failed(format!(
            "{name} {problem}; see `systemctl status {name}`"
        )));
    }
    Ok(())
}

/// A unit that starts this one at boot, although this one is not enabled.
fn starter_of(host: &mut dyn Host, name: &str) -> Result<Option<String>> {
    if is_user_manager(name) {
        return Ok(Some("systemd-logind.service".to_owned()));
    }
    let unit = host.unit(name)?;
    for name in unit.wanted_by.into_iter().chain(unit.required_by) {
        let other = host.unit(&name)?;
        if other.enablement == Enablement::Enabled || other.is_running {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

fn standby_drop_in(unit: &str) -> PathBuf {
    format!("/etc/systemd/system/{unit}.d/basic-agent-standby.conf").into()
}
