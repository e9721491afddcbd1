//! Lets `systemctl` and `journalctl` work with the usual unit of a database server that the agent runs.
//!
//! The set-up has masked that unit, so that nothing else starts the server. While the agent runs, a stand-in takes the unit's
//! name. It lies in `/run`, in a directory that systemd prefers to `/etc`, so the mask is in force again without the agent.
//!
//! The stand-in waits for a lock that the agent holds while the server runs, and so is active for just that long. systemd has no
//! command for a restart. So an operator's stop leaves a mark, and a start that finds the mark asks the agent for the restart.

use std::fs::{self, File};
use std::io;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};

use basic_os::host::units::{self, STAND_INS};
use basic_os::paths::{self, if_present};
use basic_os::unit::systemctl;

const UNITS: &str = "/etc/systemd/system";
const PACKAGED_UNITS: &str = "/lib/systemd/system";
/// The locks and the marks.
const STATE: &str = "/run/basic-agent-servers";
const JOURNAL: &str = "/run/systemd/journal/socket";
/// The team's drop-ins apply to the stand-in too. This one comes after them, and resets what they could make it run.
const DROP_IN: &str = "zzzz-basic-agent.conf";
const RESET: [&str; 13] = [
    "EnvironmentFile",
    "ExecCondition",
    "ExecReload",
    "ExecStart",
    "ExecStartPost",
    "ExecStartPre",
    "ExecStop",
    "ExecStopPost",
    "Group",
    "PIDFile",
    "RuntimeDirectory",
    "User",
    "WorkingDirectory",
];

/// The unit with which the distribution runs one of the agent's servers.
#[derive(Clone, Debug, PartialEq)]
pub struct UsualUnit {
    name: String,
    /// Such as `mysql.service` for MariaDB.
    aliases: Vec<String>,
    /// The server's name in `[databases]`. `None` for that of `[database]`.
    server: Option<String>,
}

impl UsualUnit {
    /// The unit for a data directory, if this host has one and it is kept from starting. It blocks.
    pub fn find(data_dir: &Path, server: Option<&str>) -> Option<Self> {
        let mut names = units::packaged_for(data_dir);
        names.retain(|name| name.ends_with(".service"));
        let name = names
            .iter()
            .find(|name| has_file(name) && is_barred(name))?;
        let is_alias = |other: &&String| *other != name && !has_file(other);
        Some(Self {
            aliases: names.iter().filter(is_alias).cloned().collect(),
            name: name.clone(),
            server: server.map(str::to_owned),
        })
    }

    /// Shows the unit as active until the result is dropped. It blocks.
    pub fn activate(&self) -> io::Result<File> {
        paths::create_dir_all(STATE, 0o700)?;
        let lock = File::create(self.state("lock"))?;
        lock.lock()?;
        if_present(fs::remove_file(self.state("stopped")))?;
        let drop_in = Path::new(STAND_INS).join(format!("{}.d/{DROP_IN}", self.name));
        let text = self.drop_in();
        if if_present(fs::read_to_string(&drop_in))?.as_ref() != Some(&text) {
            paths::create_dir_all(basic_os::atomic::directory_of(&drop_in), 0o755)?;
            units::write_file(&drop_in, &text)?;
            let header = "# Written by basic-agent, which runs this server.\n[Unit]\n";
            units::write_file(&Path::new(STAND_INS).join(&self.name), header)?;
            for alias in &self.aliases {
                let link = Path::new(STAND_INS).join(alias);
                if_present(fs::remove_file(&link))?;
                std::os::unix::fs::symlink(&self.name, link)?;
            }
            control(&["daemon-reload"])?;
        }
        control(&["start", "--no-block", "--", &self.name])?;
        Ok(lock)
    }

    /// Writes a line of the server's output to the journal, where it shows under this unit and under the agent's.
    pub fn log(&self, journal: &UnixDatagram, line: &[u8]) -> io::Result<()> {
        let fields = format!(
            "OBJECT_SYSTEMD_UNIT={}\nSYSLOG_IDENTIFIER=database\nPRIORITY=6\nMESSAGE=",
            self.name
        );
        let entry = [fields.as_bytes(), line, b"\n"].concat();
        journal.send_to(&entry, JOURNAL).map(drop)
    }

    fn state(&self, extension: &str) -> PathBuf {
        Path::new(STATE).join(format!("{}.{extension}", self.name))
    }

    fn drop_in(&self) -> String {
        let (lock, mark) = (self.state("lock"), self.state("stopped"));
        let (lock, mark) = (lock.display(), mark.display());
        let name = (self.server.as_ref()).map_or(String::new(), |name| format!(" --name={name}"));
        let reset = String::from_iter(RESET.map(|key| format!("{key}=\n")));
        // `systemctl restart postgresql` reaches each of that package's servers.
        let group = match self.name.split_once('@') {
            Some((template, _)) => {
                format!(
                    "PartOf={template}.service\nBefore={template}.service\nReloadPropagatedFrom={template}.service\n"
                )
            }
            None => String::new(),
        };
        format!(
            "[Unit]
Description=Database server, run by Basic Agent
ConditionPathExists=
StartLimitIntervalSec=0
{group}[Service]
{reset}Type=exec
Restart=no
TimeoutStartSec=infinity
ExecStartPre=+/bin/sh -c 'if [ -e {mark} ]; then rm {mark}; exec env -i PATH=/usr/local/bin:/usr/bin basic-agent database restart --by=systemctl --unless-apt-runs{name}; fi'
ExecStart=+/usr/bin/flock --shared {lock} true
ExecReload=+/bin/systemctl kill --kill-who=main --signal=HUP basic-agent.service
ExecStop=+/bin/sh -c 'if [ -n \"$$MAINPID\" ]; then touch {mark}; echo The server runs on until this unit is started again. To stop it, stop basic-agent.; fi'
"
        )
    }
}

/// Removes the stand-ins of the chosen units, which puts their masks back in force. It blocks.
pub fn remove(is_chosen: impl Fn(&str) -> bool) -> io::Result<()> {
    let Some(listing) = if_present(fs::read_dir(STAND_INS))? else {
        return Ok(());
    };
    let paths = listing.map(|entry| Ok(entry?.path()));
    let paths = paths.collect::<io::Result<Vec<_>>>()?;
    let mut has_removed = false;
    for directory in paths.iter().filter(|path| path.join(DROP_IN).exists()) {
        let unit = directory.with_extension("");
        if !is_chosen(basic_os::host::names::file_name(&unit)) {
            continue;
        }
        let is_alias =
            |path: &&PathBuf| path.read_link().is_ok_and(|target| unit.ends_with(target));
        // The drop-in goes last, so that an interrupted removal can be repeated.
        for path in (paths.iter().filter(is_alias)).chain([&unit, &directory.join(DROP_IN)]) {
            if_present(fs::remove_file(path))?;
        }
        has_removed = true;
    }
    if has_removed {
        control(&["daemon-reload"])?;
    }
    Ok(())
}

/// Whether the unit has a file of its own, and is no alias.
fn has_file(unit: &str) -> bool {
    let file = match unit.split_once('@') {
        Some((template, _)) => format!("{template}@.service"),
        None => unit.to_owned(),
    };
    let is_plain = |path: PathBuf| path.symlink_metadata().is_ok_and(|found| found.is_file());
    is_plain(Path::new(PACKAGED_UNITS).join(&file)) || is_plain(Path::new(UNITS).join(file))
}

/// A unit that is not may run a server of its own.
fn is_barred(unit: &str) -> bool {
    let link = Path::new(UNITS).join(unit).read_link();
    link.is_ok_and(|target| target == Path::new("/dev/null"))
        || Path::new(UNITS)
            .join(format!("{unit}.d/basic-agent.conf"))
            .exists()
}

fn control(arguments: &[&str]) -> io::Result<()> {
    systemctl(arguments)
        .run()
        .map(drop)
        .map_err(io::Error::other)
}
