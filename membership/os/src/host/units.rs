//! Finds the units of the app and of its servers.

use std::path::{Path, PathBuf};

use crate::host::facts::{Fact, Unknown, observe, observe_secret};
use crate::host::process::Process;
use crate::host::redact;
use crate::program::{Failure, Program};

/// The agent's own unit.
pub const AGENT: &str = "basic-agent.service";
pub const MYSQL_UNITS: [&str; 5] = [
    "mariadb.socket",
    "mariadb-extra.socket",
    "mariadb.service",
    "mysql.service",
    "mysqld.service",
];

/// The properties that hold commands or variables.
const SECRET_PROPERTIES: [&str; 2] = ["Environment", "ExecStart"];

/// A unit's property. It is empty if there is no systemd, or if it is unknown, which the snapshot lists.
pub fn property(unit: &str, name: &str) -> String {
    let look = || query(unit, &["show", "--value", "--property", name, "--", unit]);
    observe_secret(format_args!("property {unit} {name}"), look, |text| {
        redacted(name, &text)
    })
    .unwrap_or_default()
}

/// The `NAME=value` lines of several units, with an empty line after each unit. `names` are separated by commas.
pub fn show(units: &[&str], names: &str) -> Fact<String> {
    if units.is_empty() {
        return Ok(String::new());
    }
    let look = || {
        query(
            "systemd",
            &[&["show", "--property", names, "--"][..], units].concat(),
        )
    };
    let line = |line: &str| match line.split_once('=') {
        Some((name, value)) => format!("{name}={}\n", redacted(name, value)),
        None => "\n".to_owned(),
    };
    observe_secret(
        format_args!("properties {} {names}", units.join(" ")),
        look,
        |text| text.lines().map(line).collect(),
    )
}

/// The services and timers that are active or starting. `None` without systemd.
pub fn active() -> Fact<Option<Vec<String>>> {
    let list = || {
        let words = [
            "list-units",
            "--plain",
            "--no-legend",
            "--full",
            "--type=service,timer",
            "--state=active,activating",
        ];
        let listed = query("systemd", &words)?;
        Ok(listed
            .lines()
            .filter_map(|line| Some(line.split_whitespace().next()?.to_owned()))
            .collect())
    };
    observe("units", || has_systemd().then(list).transpose())
}

fn has_systemd() -> bool {
    Path::new("/run/systemd/system").exists()
}

fn query(subject: &str, words: &[&str]) -> Fact<String> {
    match run(&[&["systemctl", "--no-ask-password"][..], words].concat()) {
        Err(_) if !has_systemd() => Ok(String::new()),
        outcome => outcome.map_err(|error| Unknown {
            subject: subject.to_owned(),
            cause: format!("`systemctl {}` has failed: {}", words[0], error.failure),
            // Without a D-Bus daemon, only root reaches systemd.
            is_denied: !crate::host::system::is_root(),
        }),
    }
}

fn redacted(name: &str, value: &str) -> String {
    if SECRET_PROPERTIES.contains(&name) {
        redact::commands(value)
    } else {
        value.to_owned()
    }
}

pub fn exists(unit: &str) -> bool {
    property(unit, "LoadState") == "loaded"
}

/// The name under which a service's processes run, for a short name or an alias.
pub fn full_name(given: &str) -> String {
    let name = format!("{}.service", given.trim_end_matches(".service"));
    Some(property(&name, "Id"))
        .filter(|id| !id.is_empty())
        .unwrap_or(name)
}

/// The service that has launched a process, unless that cannot be started again or also runs this command.
pub fn unit_of(process: &Process) -> Option<String> {
    let own = Process::current().and_then(|own| own.unit());
    let unit = process.unit().filter(|unit| Some(unit) != own.as_ref())?;
    // What cron or a login has left in the background stays in their unit.
    let has_launched = match property(&unit, "MainPID").parse().ok()? {
        0 => property(&unit, "Type") == "forking" && unit != "rc-local.service",
        main => process.pid == main || process.ancestors().any(|ancestor| ancestor.pid == main),
    };
    (has_launched && property(&unit, "Transient") == "no").then_some(unit)
}

/// Whether a unit runs a user's own systemd.
pub fn is_user_manager(unit: &str) -> bool {
    unit.starts_with("user@")
}

/// Whether a package or a generator has made the unit with this file, rather than an administrator.
pub fn is_packaged(fragment: &str) -> bool {
    ["/lib/", "/usr/lib/", "/run/"]
        .iter()
        .any(|tree| fragment.starts_with(tree))
}

pub fn environment_files(unit: &str) -> Vec<PathBuf> {
    let files = property(unit, "EnvironmentFiles");
    files
        .lines()
        .filter_map(|line| Some(line.rsplit_once(" (")?.0.into()))
        .collect()
}

/// A service, after the sockets that would start it.
pub fn with_sockets(unit: &str) -> Vec<String> {
    let triggers = property(unit, "TriggeredBy");
    let sockets = triggers
        .split_whitespace()
        .filter(|name| name.ends_with(".socket"));
    sockets.chain([unit]).map(str::to_owned).collect()
}

/// The units that can start a server on a data directory: the one that runs it, and the distribution's.
pub fn of_server(data_dir: &Path, running: Option<String>) -> Vec<String> {
    let mut units = packaged_for(data_dir);
    units.extend(running.as_deref().map(with_sockets).unwrap_or_default());
    let mut found = Vec::new();
    for id in units
        .iter()
        .filter(|unit| exists(unit))
        .map(|unit| property(unit, "Id"))
    {
        if !found.contains(&id) {
            found.push(id);
        }
    }
    found
}

/// Where a running agent keeps the stand-ins for those units. systemd prefers this directory to `/etc`.
pub const STAND_INS: &str = "/run/systemd/system.control";

/// The units with which the distributions run a server on this data directory. The host need not have them.
pub fn packaged_for(data_dir: &Path) -> Vec<String> {
    let Ok(below) = data_dir.strip_prefix("/var/lib") else {
        return Vec::new();
    };
    match Vec::from_iter(below.iter().map(|part| part.to_str().unwrap_or_default()))[..] {
        ["mysql"] => MYSQL_UNITS.map(str::to_owned).into(),
        ["postgresql", version, name] => vec![format!("postgresql@{version}-{name}.service")],
        [name @ ("redis" | "valkey")] => vec![format!("{name}-server.service")],
        _ => Vec::new(),
    }
}

#[derive(Debug, thiserror::Error)]
#[error("`{command}` has failed: {failure}")]
pub struct CommandError {
    command: String,
    failure: Failure,
}

/// Runs one of systemd's programs, and returns its output. It blocks.
pub fn run(words: &[&str]) -> Result<String, CommandError> {
    match Program::new(words[0]).args(&words[1..]).run() {
        Ok(output) => Ok(output.trim().to_owned()),
        Err(failure) => Err(CommandError {
            command: words.join(" "),
            failure,
        }),
    }
}

/// Replaces a unit's file, or one that it reads. All may read it whatever the umask, because systemd complains otherwise.
pub fn write_file(path: &Path, text: &str) -> std::io::Result<()> {
    crate::atomic::replace(path, text.as_bytes())?;
    std::fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(0o644))
}
