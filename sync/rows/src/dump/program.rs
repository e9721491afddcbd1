//! Runs the engines' client programs.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use basic_database_types::{Code, DatabaseUrl, Error};
use basic_os::program::{Failure, Program};

use crate::error::Result;

/// Where distributions keep the system's CA certificates.
const CA_BUNDLES: [&str; 3] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/cert.pem",
];
const MESSAGE_CHARS_MAX: usize = 300;

/// A program without the agent's variables, which may hold the cluster secret.
pub(super) fn command(path: &Path) -> Program {
    let mut program = Program::new(path);
    program
        .inherit(|name| name == "PATH" || name == "LD_LIBRARY_PATH")
        .env("LC_ALL", "C");
    program
}

/// Returns the output, if that is piped.
pub(super) fn run(
    program: &Program,
    input: impl Into<Stdio>,
    output: impl Into<Stdio>,
) -> Result<String> {
    program.run_with(input, output).map_err(|failure| {
        let message = format!("{} {}", program.name(), describe(failure));
        Error::new(Code::Server, message).next(
            "install the database's client programs, or set [database] install_url to an administrator's account",
        )
    })
}

fn describe(failure: Failure) -> String {
    match failure {
        Failure::Start(error) if error.kind() == std::io::ErrorKind::NotFound => {
            "was not found".to_owned()
        }
        Failure::Exit { status, errors, .. } => {
            // Other lines may quote a statement with its rows.
            let is_error = |line: &&str| line.contains("ERROR") || line.contains("error: ");
            let line = errors.lines().find(is_error).or(errors.lines().last());
            let cause = line.map_or_else(
                || status.to_string(),
                |line| line.chars().take(MESSAGE_CHARS_MAX).collect(),
            );
            format!("failed: {cause}")
        }
        failure => format!("cannot be run: {failure}"),
    }
}

/// The CA certificates that the server's must chain to.
pub(super) fn ca_file(url: &DatabaseUrl) -> Option<PathBuf> {
    let own = env::var_os("SSL_CERT_FILE").map(PathBuf::from);
    let mut system = own.into_iter().chain(CA_BUNDLES.map(PathBuf::from));
    url.ca_file.clone().or(system.find(|path| path.is_file()))
}
