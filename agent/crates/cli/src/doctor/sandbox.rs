//! Tests the configured paths from inside the service's sandbox.
//!
//! A transient unit with the service's user and restrictions runs `test` on each. That also works while the agent cannot
//! start, and shows what the next start will find.

use std::path::{Path, PathBuf};
use std::{fs, io};

use basic_os::atomic::directory_of;
use basic_os::paths::Intent;
use basic_os::program::Program;
use basic_os::unit::systemctl;

use super::paths::Configured;
use super::report::Check;
use super::service::UNIT;

const NAME: &str = "sandbox";
/// The properties that decide a unit's access to files.
const COPIED: &str = "User,Group,SupplementaryGroups,CapabilityBoundingSet,AmbientCapabilities,ProtectSystem,ProtectHome,\
    PrivateTmp,ReadWritePaths,ReadOnlyPaths,InaccessiblePaths,BindPaths,BindReadOnlyPaths,TemporaryFileSystem";
/// systemd would change or delete these directories for the transient unit, so it only gets access to them.
const MANAGED: [(&str, &str); 4] = [
    ("StateDirectory", "/var/lib"),
    ("LogsDirectory", "/var/log"),
    ("CacheDirectory", "/var/cache"),
    ("RuntimeDirectory", "/run"),
];

/// An existing path that the service needs.
struct Probe {
    path: PathBuf,
    intent: Intent,
}

/// Needs root. It blocks.
pub(super) fn examine(configured: &[Configured]) -> Vec<Check> {
    if !Path::new("/run/systemd/system").exists() {
        return Vec::new();
    }
    let mut probes = Vec::from_iter(configured.iter().filter_map(Probe::of));
    probes.sort_by_key(|it| (it.intent == Intent::Write, it.path.clone()));
    probes.dedup_by(|a, b| a.path == b.path && a.intent == b.intent);
    match failing(&probes) {
        Ok(failed) if failed.is_empty() => {
            let fact = format!("the service can use all {} configured paths", probes.len());
            vec![Check::ok(NAME, fact)]
        }
        Ok(failed) => failed.into_iter().map(Probe::failure).collect(),
        Err(error) => vec![
            Check::unknown(
                NAME,
                "cannot test the paths with the service's restrictions",
            )
            .seen(error.to_string()),
        ],
    }
}

impl Probe {
    fn of(configured: &Configured) -> Option<Self> {
        let Configured { path, intent, .. } = configured;
        let path = path.canonicalize().unwrap_or_else(|_| path.clone());
        let needed = if configured.needs_parent {
            directory_of(&path)
        } else {
            &path
        };
        // The agent creates what it writes.
        let reach = if *intent == Intent::Write {
            usize::MAX
        } else {
            1
        };
        let path = needed.ancestors().take(reach).find(|path| path.exists())?;
        Some(Self {
            path: path.to_owned(),
            intent: *intent,
        })
    }

    /// The shell command that prints `number` if the service lacks the access.
    fn command(&self, number: usize) -> String {
        let flag = match self.intent {
            Intent::Look => "-e",
            Intent::Read => "-r",
            Intent::Write => "-w",
        };
        let path = self.path.to_string_lossy().replace('\'', r"'\''");
        format!("test {flag} '{path}' || echo {number}\n")
    }

    fn failure(&self) -> Check {
        let path = self.path.display();
        let verb = if self.intent == Intent::Write {
            "write to"
        } else {
            "read"
        };
        let next = if ["/tmp", "/var/tmp"]
            .iter()
            .any(|it| self.path.starts_with(it))
        {
            "move it, because the service has a private /tmp and /var/tmp".to_owned()
        } else if self.intent == Intent::Write {
            format!(
                "run `systemctl edit basic-agent`, add ReadWritePaths=\"{path}\" below [Service], and restart the agent; the service's user also needs write access"
            )
        } else {
            "give the service's user access to it; `systemctl cat basic-agent` shows the user and the restrictions".to_owned()
        };
        Check::failure(NAME, format!("the service cannot {verb} {path}"), next)
    }
}

fn failing(probes: &[Probe]) -> io::Result<Vec<&Probe>> {
    let names = MANAGED.map(|(name, _)| name).join(",");
    let shown = systemctl(&["show", "--property", COPIED, "--property", &names, UNIT]).run()?;
    // systemd opens these files itself, outside the sandbox. Unlike `--pipe`, that needs no D-Bus.
    let scratch = tempfile::tempdir_in("/run")?;
    let input = scratch.path().join("script");
    let output = scratch.path().join("output");
    let commands = probes
        .iter()
        .enumerate()
        .map(|(number, it)| it.command(number));
    fs::write(&input, String::from_iter(commands))?;
    let mut run = Program::new("systemd-run");
    run.args(["--quiet", "--collect", "--service-type=oneshot"]);
    let streams = [
        format!("StandardInput=file:{}", input.display()),
        format!("StandardOutput=file:{}", output.display()),
        "TimeoutStartSec=10".to_owned(),
    ];
    for property in properties(&shown).into_iter().chain(streams) {
        run.args(["--property", &property]);
    }
    run.arg("/bin/sh").run()?;
    let numbers = fs::read_to_string(output)?;
    let failed = numbers
        .lines()
        .filter_map(|number| probes.get(number.parse::<usize>().ok()?));
    Ok(failed.collect())
}

/// The transient unit's properties, from the output of `systemctl show`.
fn properties(shown: &str) -> Vec<String> {
    let mut properties = Vec::new();
    for (name, value) in shown.lines().filter_map(|line| line.split_once('=')) {
        if let Some((_, top)) = MANAGED.iter().find(|(managed, _)| *managed == name) {
            let directories = value.split_whitespace();
            properties.extend(directories.map(|it| format!("ReadWritePaths=-{top}/{it}")));
        } else if !value.is_empty() {
            properties.push(format!("{name}={value}"));
        }
    }
    properties
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_transient_unit_gets_access_to_managed_directories_without_managing_them() {
        let shown = "User=root\nGroup=\nReadWritePaths=/srv -/run/mysqld\nRuntimeDirectory=redis\nLogsDirectory=\n";
        let expected = [
            "User=root",
            "ReadWritePaths=/srv -/run/mysqld",
            "ReadWritePaths=-/run/redis",
        ];
        assert_eq!(properties(shown), expected);
    }
}
