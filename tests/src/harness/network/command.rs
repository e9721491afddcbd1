//! Runs `ip` and `nft` with a batch of commands on standard input.
//!
//! Both stop at a batch's first error, and nft applies a batch atomically. A failed command's
//! standard error is included in the returned error.

use std::io::{self, Write};
use std::process::{Command, Output, Stdio};

use serde_json::Value;

/// A command could not be run, or failed.
#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    /// The command could not be run.
    #[error("cannot run {program} (on Debian: apt-get install {package})")]
    Run {
        /// The program's name.
        program: &'static str,
        /// The Debian package that provides it.
        package: &'static str,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// The command exited with an error.
    #[error("{program} failed: {said}")]
    Failed {
        /// The command line.
        program: String,
        /// Its standard error.
        said: String,
    },
    /// The command's output is not valid JSON.
    #[error("what {program} says is no JSON")]
    Answer {
        /// The command line.
        program: String,
        /// The parse error.
        #[source]
        source: serde_json::Error,
    },
}

/// Runs `ip` and returns its standard output.
pub(super) fn ip(arguments: &[&str]) -> Result<String, CommandError> {
    run("ip", "iproute2", arguments, "")
}

/// Runs a batch of `ip` commands, optionally in a namespace.
pub(super) fn ip_batch(namespace: Option<&str>, lines: &str) -> Result<(), CommandError> {
    let within = namespace.map(|name| ["-n", name]);
    let arguments: Vec<&str> = within
        .into_iter()
        .flatten()
        .chain(["-batch", "-"])
        .collect();
    run("ip", "iproute2", &arguments, lines).map(drop)
}

/// Runs an `nft` script.
pub(super) fn nft(script: &str) -> Result<(), CommandError> {
    run("nft", "nftables", &["-f", "-"], script).map(drop)
}

/// Runs `nft -j` and parses its output.
pub(super) fn nft_json(arguments: &[&str]) -> Result<Value, CommandError> {
    let arguments = [&["-j"], arguments].concat();
    let answer = run("nft", "nftables", &arguments, "")?;
    serde_json::from_str(&answer).map_err(|source| CommandError::Answer {
        program: described("nft", &arguments),
        source,
    })
}

fn run(
    program: &'static str,
    package: &'static str,
    arguments: &[&str],
    input: &str,
) -> Result<String, CommandError> {
    let output = communicate(program, arguments, input).map_err(|source| CommandError::Run {
        program,
        package,
        source,
    })?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    Err(CommandError::Failed {
        program: described(program, arguments),
        said: String::from_utf8_lossy(&output.stderr).trim().to_owned(),
    })
}

fn communicate(program: &str, arguments: &[&str], input: &str) -> io::Result<Output> {
    let mut child = Command::new(program)
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    if let Some(mut stdin) = child.stdin.take() {
        match stdin.write_all(input.as_bytes()) {
            // The child exited without reading all its input. The caller checks its exit status.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {}
            result => result?,
        }
    }
    child.wait_with_output()
}

fn described(program: &str, arguments: &[&str]) -> String {
    format!("{program} {}", arguments.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_command_names_its_package_and_a_failed_one_its_cause() {
        let missing = run("no-such-command", "some-package", &[], "").unwrap_err();
        assert!(missing.to_string().contains("apt-get install some-package"));
        let failed = run("ls", "coreutils", &["/no/such/file"], "").unwrap_err();
        assert!(failed.to_string().contains("/no/such/file"), "{failed}");
    }
}
