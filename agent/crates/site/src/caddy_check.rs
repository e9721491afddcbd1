//! Has Caddy check its files as its unit would read them.
//!
//! A Caddyfile can use the unit's variables, and a validation opens the keys and creates the logs. So the check runs in
//! a transient unit with the same program, account and variables.

use std::io;

use basic_agent_config::Printable;
use basic_os::paths;
use basic_os::program::{Failure, Program, last_lines};
use basic_os::unit::systemctl;

const PROPERTIES: &str = "User,Group,SupplementaryGroups,WorkingDirectory,LogsDirectory,Environment,EnvironmentFiles,ExecStart";
/// systemd creates this directory in /run, and deletes it with the authority that `tls internal` generates there.
const SCRATCH: &str = "basic-agent-caddy-check";

#[derive(Debug, thiserror::Error)]
pub enum CheckError {
    #[error("cannot read the unit of Caddy: {0}")]
    Unit(Failure),
    #[error("cannot keep the output of Caddy's check in /run: {0}")]
    Output(io::Error),
    #[error(
        "Caddy cannot use its files on this host: {}\n  next: correct that; {unit} needs the same variables, modules and directories on every host",
        Printable::plain(.cause)
    )]
    Rejected { unit: String, cause: String },
}

/// `words` begin with the name of Caddy's program.
pub fn run(unit: &str, words: &[String]) -> Result<(), CheckError> {
    let shown = systemctl(&["show", "--property", PROPERTIES, "--", unit])
        .run()
        .map_err(CheckError::Unit)?;
    // `--pipe` would need a D-Bus daemon.
    let log = tempfile::NamedTempFile::new_in("/run").map_err(CheckError::Output)?;
    let mut run = Program::new("systemd-run");
    run.args([
        "--quiet",
        "--collect",
        "--service-type=oneshot",
        "--property=TimeoutStartSec=60",
        "--property=StandardOutput=null",
    ]);
    run.arg(format!(
        "--property=StandardError=file:{}",
        log.path().display()
    ));
    run.arg(format!("--property=RuntimeDirectory={SCRATCH}"));
    run.args(
        properties(&shown)
            .iter()
            .map(|property| format!("--property={property}")),
    );
    run.args([
        "env",
        &format!("XDG_DATA_HOME=/run/{SCRATCH}"),
        program(&shown).unwrap_or(&words[0]),
    ]);
    run.args(words[1..].iter().map(|word| word.replace('$', "$$")));
    let Err(failure) = run.run() else {
        return Ok(());
    };
    let output = paths::read_to_string(log.path()).map_err(CheckError::Output)?;
    let cause = last_lines(&output, 1)
        .first()
        .map_or_else(|| failure.to_string(), ToString::to_string);
    Err(CheckError::Rejected {
        unit: unit.to_owned(),
        cause,
    })
}

/// A build with more modules is often installed beside the package's.
fn program(shown: &str) -> Option<&str> {
    let command = shown
        .lines()
        .find_map(|line| line.strip_prefix("ExecStart={ path="))?;
    command
        .split(" ;")
        .next()
        .filter(|path| path.ends_with("/caddy"))
}

/// Turns the output of `systemctl show` into the settings of a unit.
fn properties(shown: &str) -> Vec<String> {
    let setting = |line: &str| match line.split_once('=')? {
        (_, "") => None,
        ("EnvironmentFiles", file) => {
            let (path, flag) = file.rsplit_once(" (ignore_errors=")?;
            let optional = if flag.starts_with("yes") { "-" } else { "" };
            Some(format!("EnvironmentFile={optional}{path}"))
        }
        // Older versions of Caddy have this flag only for `run`.
        ("ExecStart", command) => {
            let path = command
                .split([' ', '='])
                .skip_while(|word| *word != "--envfile")
                .nth(1)?;
            path.starts_with('/')
                .then(|| format!("EnvironmentFile={path}"))
        }
        // `systemctl show` marks an optional directory in another way than a unit's file does.
        ("WorkingDirectory", path) if path.starts_with('!') => Some(line.replacen('!', "-", 1)),
        _ => Some(line.to_owned()),
    };
    shown.lines().filter_map(setting).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_check_has_the_program_the_account_and_the_variables_of_the_unit() {
        let shown = [
            "ExecStart={ path=/opt/caddy ; argv[]=/opt/caddy run --envfile /etc/a ; pid=0 }",
            "Environment=MAIL=a@b.test",
            "EnvironmentFiles=/etc/b (ignore_errors=yes)",
            "User=caddy",
            "Group=",
        ]
        .join("\n");
        assert_eq!(program(&shown), Some("/opt/caddy"));
        assert_eq!(
            properties(&shown),
            [
                "EnvironmentFile=/etc/a",
                "Environment=MAIL=a@b.test",
                "EnvironmentFile=-/etc/b",
                "User=caddy"
            ]
        );
    }
}
