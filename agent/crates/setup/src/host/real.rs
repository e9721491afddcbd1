//! This machine.

use std::fs::{self, Permissions};
use std::io::{self, PipeWriter, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::process::Stdio;

use basic_agent_app::usual_unit;
use basic_os::atomic;
use basic_os::host::units::STAND_INS;
use basic_os::paths::{self, Owner};
use rustix::fs::OFlags;
use tracing::debug;

use super::{Access, DirectoryOwner, Enablement, Host, Kind, Unit, Verb, Work, init_script, tasks};
use crate::error::{Result, about};
use crate::steps::{CRONTAB_PREFIX, Reason, Task};
use crate::systemd::service;

const PROPERTIES: &str = "Names,LoadState,ActiveState,Type,UnitFileState,FragmentPath,RequiredBy,BoundBy,RequisiteOf,\
    ConsistsOf,WantedBy,Requires,Wants,BindsTo,Requisite,TriggeredBy,SourcePath,SubState";

#[derive(Default)]
pub(crate) struct RealHost<'a, 'w> {
    /// Every program gets a copy as its input. If this process is killed, nothing is undone until they have ended.
    pub(crate) hold: Option<&'a PipeWriter>,
    /// What the tasks need in order to be performed. Reverting them takes nothing but the journal.
    pub(crate) work: Option<Work<'w>>,
}

impl RealHost<'_, '_> {
    pub(super) fn input(&self) -> Result<Stdio> {
        let pipe = self.hold.map(PipeWriter::try_clone).transpose();
        let pipe = pipe.map_err(about("a pipe".as_ref()))?;
        Ok(pipe.map_or_else(Stdio::null, Stdio::from))
    }

    pub(super) fn run(&self, words: &[&str]) -> Result<String> {
        debug!(?words, "running a program");
        Ok(service::run_with(words, self.input()?)?)
    }
}

impl Host for RealHost<'_, '_> {
    fn unit(&mut self, name: &str) -> Result<Unit> {
        let shown = self.run(&["systemctl", "show", "--property", PROPERTIES, "--", name])?;
        let mut unit = parse_unit(&shown);
        if unit.fragment.starts_with(STAND_INS) {
            // The agent runs the server, and the unit behind the stand-in does not.
            let link = Path::new("/etc/systemd/system").join(name).read_link();
            unit.is_running = false;
            if link.is_ok_and(|target| target == Path::new("/dev/null")) {
                unit.enablement = Enablement::Masked;
            }
        }
        if let Some(script) =
            init_script::name_in(&shown).filter(|_| unit.enablement == Enablement::Other)
        {
            unit.enablement = init_script::enablement(self, script)?;
        }
        Ok(unit)
    }

    fn control(&mut self, verb: Verb, units: &[&str]) -> Result<()> {
        let systemctl = |word| self.run(&[&["systemctl", "--quiet", word, "--"], units].concat());
        let word = match verb {
            Verb::Start => "start",
            Verb::Stop => "stop",
            Verb::Enable => "enable",
            Verb::Disable => "disable",
            Verb::Mask => "mask",
            Verb::Unmask => "unmask",
        };
        if matches!(verb, Verb::Unmask | Verb::Start) {
            // An agent that was killed has left its stand-ins, which would take the units' place.
            usual_unit::remove(|name| units.contains(&name)).map_err(about(STAND_INS.as_ref()))?;
        }
        if verb == Verb::Start {
            // Earlier failures would count against the limit on starts. This fails for a unit that is not loaded.
            let _ = systemctl("reset-failed");
        }
        systemctl(word).map(drop)
    }

    fn reload(&mut self, words: &[String]) -> Result<()> {
        self.run(&Vec::from_iter(words.iter().map(String::as_str)))
            .map(drop)
    }

    fn check_caddy(&mut self, unit: &str, words: &[String]) -> Result<()> {
        basic_agent_site::caddy_check::run(unit, words)
            .map_err(|error| crate::error::Error::Failed(error.to_string()))
    }

    fn look(&mut self, path: &Path) -> Result<Option<Kind>> {
        let found = paths::if_present(path.symlink_metadata()).map_err(about(path))?;
        Ok(found.map(|it| match it.file_type() {
            kind if kind.is_symlink() => Kind::Link,
            kind if kind.is_dir() => Kind::Directory,
            _ => Kind::File,
        }))
    }

    fn list(&mut self, directory: &Path) -> Result<Vec<String>> {
        let names = paths::if_present(paths::names(directory)).map_err(about(directory))?;
        let names = names.into_iter().flatten();
        Ok(names.map(|it| it.to_string_lossy().into_owned()).collect())
    }

    fn read(&mut self, path: &Path) -> Result<Option<(Vec<u8>, Access)>> {
        let read = || {
            let mut file = paths::open(path)?;
            let mut content = Vec::new();
            file.read_to_end(&mut content)?;
            let metadata = file.metadata()?;
            let access = Access {
                mode: metadata.mode() & 0o7777,
                owner: Some((metadata.uid(), metadata.gid())),
            };
            Ok((content, access))
        };
        paths::if_present(read()).map_err(about(path))
    }

    fn write(&mut self, path: &Path, content: &[u8], access: Access) -> Result<()> {
        let write = || {
            let mut draft = atomic::draft(&path.with_added_extension("new"))?;
            draft.write_all(content)?;
            if let Some((user, group)) = access.owner {
                Owner { user, group }.give(draft.as_file())?;
            }
            (draft.as_file()).set_permissions(Permissions::from_mode(access.mode))?;
            atomic::persist(draft, path)
        };
        write().map_err(about(path))
    }

    /// `sed` keeps the file's owner, mode and label, and replaces it in one step, which cron notices.
    fn set_commented(&mut self, file: &Path, line: usize, is_commented: bool) -> Result<()> {
        let script = if is_commented {
            format!("{line}s/^/{CRONTAB_PREFIX}/")
        } else {
            format!("{line}s/^{CRONTAB_PREFIX}//")
        };
        let file = file.to_string_lossy();
        self.run(&[
            "sed",
            "--in-place",
            "--follow-symlinks",
            "--",
            &script,
            &file,
        ])
        .map(drop)
    }

    fn create_directory(&mut self, path: &Path, owner: DirectoryOwner) -> Result<()> {
        let created = match owner {
            DirectoryOwner::Private => paths::create_dir_all(path, 0o700),
            DirectoryOwner::Public => paths::create_dir_all(path, 0o755),
            DirectoryOwner::App(owner, mode) => {
                let set_mode = |mode| {
                    let directory = paths::directory(path, paths::Intent::Write)?;
                    std::fs::set_permissions(
                        directory.pinned(),
                        std::os::unix::fs::PermissionsExt::from_mode(mode),
                    )
                };
                paths::create_dir_all_for(path, owner.map(|(user, group)| Owner { user, group }))
                    .and_then(|()| mode.map_or(Ok(()), set_mode))
            }
        };
        created.map_err(about(path))
    }

    fn set_access(&mut self, directory: &Path, access: Access) -> Result<()> {
        let change = || {
            let opened = paths::directory(directory, paths::Intent::Write)?;
            if let Some((user, group)) = access.owner {
                std::os::unix::fs::chown(opened.pinned(), Some(user), Some(group))?;
            }
            fs::set_permissions(opened.pinned(), Permissions::from_mode(access.mode))
        };
        change().map_err(about(directory))
    }

    fn remove(&mut self, path: &Path) -> Result<()> {
        let removed = match self.look(path)? {
            None => return Ok(()),
            Some(Kind::Directory) => fs::remove_dir(path),
            Some(_) => paths::remove_file(path),
        };
        match removed {
            Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => Ok(()),
            removed => (removed.and_then(|()| atomic::sync_parent(path))).map_err(about(path)),
        }
    }

    fn clear(&mut self, directory: &Path) -> Result<()> {
        if self.look(directory)?.is_none() {
            return Ok(());
        }
        let directory = directory.to_string_lossy();
        self.run(&["find", "-H", &directory, "-mindepth", "1", "-delete"])
            .map(drop)
    }

    fn rename(&mut self, from: &Path, to: &Path) -> Result<()> {
        let renamed = paths::rename(from, to).and_then(|()| atomic::sync_parent(to));
        renamed.map_err(about(from))
    }

    fn move_aside(&mut self, directory: &Path, to: &Path) -> Result<()> {
        let moving = || {
            let old = paths::metadata(directory)?;
            paths::rename(directory, to)?;
            paths::create_dir_all_for(directory, Some(Owner::of(&old)))?;
            let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW;
            paths::open_with(directory, flags, 0)?.set_permissions(old.permissions())
        };
        moving().map_err(about(directory))
    }

    fn perform(&mut self, task: &Task) -> Result<()> {
        let mut work = self.work.take();
        let outcome = tasks::perform(self, work.as_mut(), task);
        self.work = work;
        outcome
    }

    fn revert(&mut self, task: &Task, reason: Reason) -> Result<Vec<String>> {
        tasks::revert(self, task, reason)
    }
}

/// Reads the output of `systemctl show` for [`PROPERTIES`].
fn parse_unit(shown: &str) -> Unit {
    let text = |name: &str| {
        let mut values = shown.lines().filter_map(|line| line.split_once('='));
        values
            .find(|(key, _)| *key == name)
            .map_or("", |(_, it)| it)
    };
    let list = |names: &[&str]| {
        let words = names.iter().flat_map(|name| text(name).split_whitespace());
        Vec::from_iter(words.map(str::to_owned))
    };
    let mut sockets = list(&["TriggeredBy"]);
    sockets.retain(|it| it.ends_with(".socket"));
    Unit {
        names: list(&["Names"]),
        is_loaded: text("LoadState") == "loaded",
        is_running: match text("ActiveState") {
            "active" | "reloading" => true,
            // A timer's service that is at work just now is not to be started again.
            "activating" => text("Type") != "oneshot",
            _ => false,
        },
        has_ended: text("ActiveState") == "failed"
            || text("SubState").starts_with("auto-restart")
            || text("ActiveState") == "inactive" && text("Type") != "oneshot",
        enablement: match text("UnitFileState") {
            _ if text("LoadState") == "masked" => Enablement::Masked,
            "enabled" => Enablement::Enabled,
            "disabled" => Enablement::Disabled,
            _ => Enablement::Other,
        },
        fragment: text("FragmentPath").to_owned(),
        dependents: list(&["RequiredBy", "BoundBy", "RequisiteOf", "ConsistsOf"]),
        required_by: list(&["RequiredBy"]),
        wanted_by: list(&["WantedBy"]),
        requires: list(&["Requires"]),
        wants: list(&["Wants"]),
        bound_to: list(&["BindsTo", "Requisite"]),
        sockets,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_unit_is_read_from_its_properties() {
        let shown = "Type=oneshot\nNames=a.service b.service\nBoundBy=c.service\nRequiredBy=d.target\n\
            TriggeredBy=a.timer a.socket\nLoadState=loaded\nActiveState=activating\nUnitFileState=enabled";
        let unit = parse_unit(shown);
        assert!(unit.is_loaded && !unit.is_running);
        assert_eq!(unit.enablement, Enablement::Enabled);
        assert_eq!(unit.dependents, ["d.target", "c.service"]);
        assert_eq!(unit.sockets, ["a.socket"]);
        assert_eq!(
            parse_unit("LoadState=masked").enablement,
            Enablement::Masked
        );
    }
}
