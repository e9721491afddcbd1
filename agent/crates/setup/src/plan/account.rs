//! Creates the agent's account on a database server, with the server's own client program.

use basic_os::program::Program;

use super::{Error, Result};
use crate::undo::{self, Undo};

/// An administrator's account to create for the agent.
pub(crate) struct NewAccount {
    pub(crate) name: String,
    pub(crate) password: String,
    pub(crate) is_postgres: bool,
    pub(crate) client: Vec<String>,
}

impl NewAccount {
    pub(crate) fn create(&self, undo: &mut Undo) -> Result<()> {
        let Self { name, password, .. } = self;
        let (create, drop) = if self.is_postgres {
            (
                format!(
                    "SET log_statement = none; SET log_min_error_statement = panic; CREATE ROLE {name} SUPERUSER LOGIN PASSWORD '{password}'"
                ),
                format!("DROP ROLE IF EXISTS {name}"),
            )
        } else {
            (
                format!(
                    "CREATE USER {name}@'127.0.0.1' IDENTIFIED BY '{password}'; GRANT ALL ON *.* TO {name}@'127.0.0.1' WITH GRANT OPTION"
                ),
                format!("DROP USER IF EXISTS {name}@'127.0.0.1'"),
            )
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
        run(&self.client, &create).map_err(|error| {
            Error::Failed(format!(
                "cannot create the account {name}: {}",
                error.replace(password, "***")
            ))
        })?;
        Ok(())
    }
}

/// The statements go to standard input, where other users cannot see a password.
pub(crate) fn run(client: &[String], statements: &str) -> Result<String, String> {
    let mut program = Program::new("timeout");
    program.arg("30").args(client).directory("/");
    match program.feed(format!("{statements};\n").as_bytes()) {
        Ok(output) => Ok(output.trim().to_owned()),
        Err(failure) => Err(failure.to_string()),
    }
}
