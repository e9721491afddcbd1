//! Creates the agent's account on a database server, with the server's own client program.

use std::io::Write as _;
use std::process::{Command, Stdio};

use super::undo::{self, Undo};
use super::{DetectError, Result, refuse};

/// An administrator's account to create for the agent.
pub(super) struct NewAccount {
    pub(super) name: String,
    pub(super) password: String,
    pub(super) is_postgres: bool,
    pub(super) client: Vec<String>,
    /// The arguments with which `psql` logs in as a standby would, if the server is to have standbys.
    pub(super) standby_client: Option<Vec<String>>,
}

impl NewAccount {
    pub(super) fn create(&self, undo: &mut Undo) -> Result<()> {
        let Self { name, password, .. } = self;
        let (create, drop) = match self.is_postgres {
            true => (
                format!(
                    "SET log_statement = none; SET log_min_error_statement = panic; CREATE ROLE {name} SUPERUSER LOGIN PASSWORD '{password}'"
                ),
                format!("DROP ROLE IF EXISTS {name}"),
            ),
            false => (
                format!(
                    "CREATE USER {name}@'127.0.0.1' IDENTIFIED BY '{password}'; GRANT ALL ON *.* TO {name}@'127.0.0.1' WITH GRANT OPTION"
                ),
                format!("DROP USER IF EXISTS {name}@'127.0.0.1'"),
            ),
        };
        // The server may just have been started again.
        let dropping = format!(
            "{} | {}",
            undo::line(&["echo", &drop]),
            undo::line(&self.client)
        );
        undo.push(format!(
            "for attempt in $(seq 30); do {dropping} && break; sleep 1; done"
        ))?;
        run(&self.client, None, &create).map_err(|error| {
            DetectError::Failed(format!(
                "cannot create the account {name}: {}",
                error.replace(password, "***")
            ))
        })?;
        let as_standby = self
            .standby_client
            .as_ref()
            .map(|client| run(client, Some(password), "IDENTIFY_SYSTEM"));
        as_standby.transpose().map(|_| ()).map_err(|error| {
            let next = "allow `host replication all 127.0.0.1/32 scram-sha-256` in pg_hba.conf, and reload the server";
            refuse(format!("standbys could not copy the database: {error}"), next)
        })
    }
}

/// The statements go to standard input, where other users cannot see a password.
pub(super) fn run(
    client: &[String],
    password: Option<&str>,
    statements: &str,
) -> Result<String, String> {
    let mut command = Command::new("timeout");
    command.arg("30").args(client).current_dir("/");
    command.envs(password.map(|password| ("PGPASSWORD", password)));
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = command.spawn().map_err(|error| error.to_string())?;
    // If it has already exited, its error is reported.
    let _ = child
        .stdin
        .take()
        .map(|mut input| writeln!(input, "{statements};"));
    let output = child
        .wait_with_output()
        .map_err(|error| error.to_string())?;
    let text = |bytes| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() {
        Ok(text(&output.stdout))
    } else {
        Err(text(&output.stderr))
    }
}
