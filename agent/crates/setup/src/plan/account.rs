//! Creates the agent's account on a database server, with the server's own client program.

use std::thread::sleep;
use std::time::{Duration, Instant};

use basic_os::program::Program;
use serde::{Deserialize, Serialize};

use super::{Error, Result};

/// The server may just have been started again.
const START_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The agent's account on a database server, which is an administrator's.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct AgentAccount {
    /// It needs no quotes.
    pub(crate) name: String,
    #[serde(skip)]
    pub(crate) password: String,
    pub(crate) is_postgres: bool,
    /// A command that runs statements as another administrator.
    pub(crate) client: Vec<String>,
}

impl std::fmt::Debug for AgentAccount {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.name)
    }
}

impl AgentAccount {
    pub(crate) fn create(&self) -> Result<()> {
        let Self { name, password, .. } = self;
        let statements = if self.is_postgres {
            format!(
                "SET log_statement = none; SET log_min_error_statement = panic; CREATE ROLE {name} SUPERUSER LOGIN PASSWORD '{password}'"
            )
        } else {
            format!(
                "CREATE USER {name}@'127.0.0.1' IDENTIFIED BY '{password}'; GRANT ALL ON *.* TO {name}@'127.0.0.1' WITH GRANT OPTION"
            )
        };
        run(&self.client, &statements).map_err(|error| {
            Error::Failed(format!(
                "cannot create the account {name}: {}",
                error.replace(password, "***")
            ))
        })?;
        Ok(())
    }

    pub(crate) fn drop_all(&self) -> Result<()> {
        let name = &self.name;
        let statements = if self.is_postgres {
            format!("DROP ROLE IF EXISTS {name}")
        } else {
            format!("DROP USER IF EXISTS {name}@'127.0.0.1'")
        };
        let began = Instant::now();
        while run(&self.client, "SELECT 1").is_err() && began.elapsed() < START_TIMEOUT {
            sleep(POLL_INTERVAL);
        }
        let failed =
            |error| Error::Failed(format!("cannot drop the database account {name}: {error}"));
        run(&self.client, &statements).map(drop).map_err(failed)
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
