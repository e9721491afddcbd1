//! Runs the engines' client programs.

use std::env;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::DatabaseUrl;
use crate::error::{Code, Error, Result};

/// Where distributions keep the system's CA certificates.
const CA_BUNDLES: [&str; 3] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/cert.pem",
];
const MESSAGE_CHARS_MAX: usize = 300;

/// A command without the agent's variables, which may hold the cluster secret.
pub(super) fn command(program: &Path) -> Command {
    let mut command = Command::new(program);
    command.env_clear().env("LC_ALL", "C").stdin(Stdio::null());
    for name in ["PATH", "LD_LIBRARY_PATH"] {
        command.envs(env::var_os(name).map(|value| (name, value)));
    }
    command
}

/// Returns the output, unless it was redirected.
pub(super) fn run(command: &mut Command) -> Result<String> {
    let name = Path::new(command.get_program()).file_name();
    let name = name.unwrap_or_default().display().to_string();
    let failure = |cause: String| {
        Error::new(Code::Server, format!("{name} {cause}")).next(
            "install the database's client programs, or set [database] install_url to an administrator's account",
        )
    };
    let output = command.output().map_err(|error| match error.kind() {
        std::io::ErrorKind::NotFound => failure("was not found".to_owned()),
        _ => failure(format!("cannot be run: {error}")),
    })?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    // Other lines may quote a statement with its rows.
    let is_error = |line: &&str| line.contains("ERROR") || line.contains("error: ");
    let line = errors.lines().find(is_error).or(errors.lines().last());
    let cause = line.map_or_else(
        || output.status.to_string(),
        |line| line.chars().take(MESSAGE_CHARS_MAX).collect(),
    );
    Err(failure(format!("failed: {cause}")))
}

/// The CA certificates that the server's must chain to.
pub(super) fn ca_file(url: &DatabaseUrl) -> Option<PathBuf> {
    let own = env::var_os("SSL_CERT_FILE").map(PathBuf::from);
    let mut system = own.into_iter().chain(CA_BUNDLES.map(PathBuf::from));
    url.ca_file.clone().or(system.find(|path| path.is_file()))
}
