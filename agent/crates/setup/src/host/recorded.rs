//! A host in memory, which can fail or die at any call.
//!
//! It also knows what must never happen on a real one, such as a server's unit that starts beside the agent.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use basic_os::atomic::directory_of;

use super::{Access, DirectoryOwner, Enablement, Host, Kind, Unit, Verb};
use crate::error::{Error, Result};
use crate::steps::{CRONTAB_PREFIX, MaskedUnit, Reason, Role, Task};
use crate::systemd::service::UNIT;

#[derive(Clone, Debug, Default)]
pub(crate) struct RecordedHost {
    pub(crate) state: State,
    /// The units that run a database server or Redis.
    pub(crate) servers: Vec<String>,
    pub(crate) calls: usize,
    pub(crate) fault: Option<Fault>,
    /// The checks that have passed, each with whether anything had been stopped before it.
    pub(crate) checks: Vec<bool>,
    has_stopped: bool,
}

/// All that tells one state of the host from another.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct State {
    pub(crate) units: BTreeMap<String, Unit>,
    pub(crate) masks: BTreeSet<String>,
    pub(crate) files: BTreeMap<PathBuf, (Vec<u8>, Access)>,
    pub(crate) directories: BTreeSet<PathBuf>,
    /// Only for the directories whose permissions matter to a test.
    pub(crate) directory_access: BTreeMap<PathBuf, Access>,
    /// What tasks have left behind, such as a database account.
    pub(crate) effects: BTreeSet<&'static str>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Fault {
    /// The number of the call, counted from 0.
    pub(crate) call: usize,
    /// The call has its effect before it fails.
    pub(crate) takes_effect: bool,
    /// The process dies, so it makes no further call.
    pub(crate) is_fatal: bool,
}

impl RecordedHost {
    /// Adds a unit that runs and is enabled, unless it exists.
    pub(crate) fn add_unit(&mut self, name: &str, is_packaged: bool) -> &mut Unit {
        let top = if is_packaged { "/usr/lib" } else { "/etc" };
        self.state
            .units
            .entry(name.to_owned())
            .or_insert_with(|| Unit {
                names: vec![name.to_owned()],
                is_loaded: true,
                is_running: true,
                enablement: Enablement::Enabled,
                fragment: format!("{top}/systemd/system/{name}"),
                ..Unit::default()
            })
    }

    pub(crate) fn add_directory(&mut self, path: impl AsRef<Path>) {
        self.state
            .directories
            .extend(path.as_ref().ancestors().map(Path::to_owned));
    }

    pub(crate) fn add_file(&mut self, path: &str, text: &str) {
        self.add_directory(directory_of(path.as_ref()));
        self.state
            .files
            .insert(path.into(), (text.into(), Access::PUBLIC));
    }

    pub(crate) fn is_running(&self, unit: &str) -> bool {
        self.state.units.get(unit).is_some_and(|it| it.is_running)
    }

    fn call<T>(&mut self, effect: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        let number = self.calls;
        self.calls += 1;
        match self.fault {
            Some(fault) if fault.call == number && fault.takes_effect => {
                effect(self).and(injected())
            }
            Some(fault) if fault.call == number || fault.is_fatal && fault.call < number => {
                injected()
            }
            _ => effect(self),
        }
    }

    fn start(&mut self, name: &str) -> Result<()> {
        if self.state.masks.contains(name) {
            return Err(Error::Failed(format!("{name} is masked")));
        } else if self.state.files.contains_key(&MaskedUnit::drop_in_of(name)) {
            return Ok(());
        }
        let is_server = self.servers.iter().any(|it| it == name);
        assert!(
            !is_server || !self.is_running(UNIT),
            "{name} starts beside the agent"
        );
        self.known(name)?.is_running = true;
        Ok(())
    }

    fn stop(&mut self, name: &str) -> Result<()> {
        self.has_stopped = true;
        let unit = self.known(name)?;
        unit.is_running = false;
        unit.dependents
            .clone()
            .iter()
            .try_for_each(|it| self.stop(it))
    }

    fn known(&mut self, name: &str) -> Result<&mut Unit> {
        let missing = || Error::Failed(format!("there is no unit {name}"));
        self.state.units.get_mut(name).ok_or_else(missing)
    }

    fn names(&self, directory: &Path) -> Vec<String> {
        let all = self.state.files.keys().chain(&self.state.directories);
        let inside = all.filter(|it| it.parent() == Some(directory));
        inside
            .map(|it| basic_os::host::names::file_name(it).to_owned())
            .collect()
    }

    fn move_tree(&mut self, from: &Path, to: &Path) {
        let moved = |path: PathBuf| match path.strip_prefix(from) {
            Ok(rest) => to.iter().chain(rest).collect(),
            Err(_) => path,
        };
        let State {
            files, directories, ..
        } = &mut self.state;
        *files = std::mem::take(files)
            .into_iter()
            .map(|(path, it)| (moved(path), it))
            .collect();
        *directories = std::mem::take(directories).into_iter().map(moved).collect();
    }

    fn require_server(&self) -> Result<()> {
        let is_up = self.servers.first().is_none_or(|it| self.is_running(it));
        is_up
            .then_some(())
            .ok_or(Error::Failed("the server is down".to_owned()))
    }
}

impl Host for RecordedHost {
    fn unit(&mut self, name: &str) -> Result<Unit> {
        self.call(|host| {
            let mut unit = host.state.units.get(name).cloned().unwrap_or_default();
            if host.state.masks.contains(name) {
                unit.is_loaded = false;
                unit.enablement = Enablement::Masked;
            }
            Ok(unit)
        })
    }

    fn control(&mut self, verb: Verb, units: &[&str]) -> Result<()> {
        self.call(|host| {
            for name in units {
                match verb {
                    Verb::Start => host.start(name)?,
                    Verb::Stop => host.stop(name)?,
                    Verb::Enable => host.known(name)?.enablement = Enablement::Enabled,
                    Verb::Disable => host.known(name)?.enablement = Enablement::Disabled,
                    Verb::Mask => {
                        host.state.masks.insert((*name).to_owned());
                    }
                    Verb::Unmask => {
                        host.state.masks.remove(*name);
                    }
                }
            }
            Ok(())
        })
    }

    fn reload(&mut self, _: &[String]) -> Result<()> {
        self.call(|_| Ok(()))
    }

    fn check_caddy(&mut self, _: &str, words: &[String]) -> Result<()> {
        self.reload(words)
    }

    fn look(&mut self, path: &Path) -> Result<Option<Kind>> {
        self.call(|host| {
            let file = host.state.files.contains_key(path).then_some(Kind::File);
            Ok(file.or(host
                .state
                .directories
                .contains(path)
                .then_some(Kind::Directory)))
        })
    }

    fn list(&mut self, directory: &Path) -> Result<Vec<String>> {
        self.call(|host| Ok(host.names(directory)))
    }

    fn read(&mut self, path: &Path) -> Result<Option<(Vec<u8>, Access)>> {
        self.call(|host| Ok(host.state.files.get(path).cloned()))
    }

    fn write(&mut self, path: &Path, content: &[u8], access: Access) -> Result<()> {
        self.call(|host| {
            assert!(
                host.state.directories.contains(directory_of(path)),
                "{path:?} has no directory"
            );
            host.state
                .files
                .insert(path.to_owned(), (content.to_vec(), access));
            Ok(())
        })
    }

    fn set_commented(&mut self, file: &Path, line: usize, is_commented: bool) -> Result<()> {
        self.call(|host| {
            let (content, _) = host.state.files.get_mut(file).unwrap();
            let text = String::from_utf8(content.clone()).unwrap();
            let mut lines = Vec::from_iter(text.split_inclusive('\n').map(str::to_owned));
            lines[line - 1] = if is_commented {
                format!("{CRONTAB_PREFIX}{}", lines[line - 1])
            } else {
                lines[line - 1].replacen(CRONTAB_PREFIX, "", 1)
            };
            *content = lines.concat().into_bytes();
            Ok(())
        })
    }

    fn create_directory(&mut self, path: &Path, _: DirectoryOwner) -> Result<()> {
        self.call(|host| {
            host.add_directory(path);
            Ok(())
        })
    }

    fn set_access(&mut self, directory: &Path, access: Access) -> Result<()> {
        self.call(|host| {
            host.state
                .directory_access
                .insert(directory.to_owned(), access);
            Ok(())
        })
    }

    fn remove(&mut self, path: &Path) -> Result<()> {
        self.call(|host| {
            host.state.files.remove(path);
            if host.names(path).is_empty() {
                host.state.directories.remove(path);
            }
            Ok(())
        })
    }

    fn clear(&mut self, directory: &Path) -> Result<()> {
        self.call(|host| {
            host.state.files.retain(|it, _| !it.starts_with(directory));
            host.state
                .directories
                .retain(|it| it == directory || !it.starts_with(directory));
            Ok(())
        })
    }

    fn rename(&mut self, from: &Path, to: &Path) -> Result<()> {
        self.call(|host| {
            host.move_tree(from, to);
            Ok(())
        })
    }

    fn move_aside(&mut self, directory: &Path, to: &Path) -> Result<()> {
        self.call(|host| {
            host.move_tree(directory, to);
            host.add_directory(directory);
            Ok(())
        })
    }

    fn perform(&mut self, task: &Task) -> Result<()> {
        self.call(|host| {
            match task {
                Task::CreateAccount(_) | Task::SaveRedis { .. } => host.require_server()?,
                Task::CheckNode { .. } | Task::TryServer | Task::CopyImages { .. } => {
                    host.checks.push(host.has_stopped);
                }
                Task::StartAgent => {
                    assert!(
                        !host.servers.iter().any(|it| host.is_running(it)),
                        "the agent starts beside a server"
                    );
                    host.known(UNIT)?.is_running = true;
                    host.state.effects.insert("managed data");
                }
                _ => {}
            }
            host.state
                .effects
                .extend(effect(task).filter(|_| !matches!(task, Task::ManageData(_))));
            Ok(())
        })
    }

    fn revert(&mut self, task: &Task, reason: Reason) -> Result<Vec<String>> {
        self.call(|host| {
            match task {
                Task::CreateAccount(_) if reason == Reason::Uninstall(Role::Standby) => {
                    return Ok(Vec::new());
                }
                Task::CreateAccount(_) => host.require_server()?,
                Task::ManageServer(_) => host.known(UNIT)?.is_running = false,
                Task::Reconfigure { restarts: true } => host.known(UNIT)?.is_running = true,
                Task::ManageData(_) => assert!(!host.is_running(UNIT), "the agent still runs"),
                _ => {}
            }
            if let Some(effect) = effect(task) {
                host.state.effects.remove(&effect);
            }
            Ok(Vec::new())
        })
    }
}

/// What a task leaves behind until it is reverted.
fn effect(task: &Task) -> Option<&'static str> {
    match task {
        Task::InstallBinary { .. } => Some("binary"),
        Task::CreateAccount(_) => Some("account"),
        Task::StopProcess { .. } => Some("stopped process"),
        Task::TakeProject(_) => Some("project"),
        Task::ManageData(_) => Some("managed data"),
        _ => None,
    }
}

fn injected<T>() -> Result<T> {
    Err(Error::Failed("an injected fault".to_owned()))
}
