//! Creates the agent's account on a database server, with the server's own client program.

use std::thread::sleep;
use std::time::{Duration, Instant};

use basic_os::host::facts::observe_secret;
use basic_os::host::redact;
use basic_os::program::Program;
use serde::{Deserialize, Serialize};

use super::server::LocalServer;
use super::{Error, Result};

/// The agent creates it for its standbys.
const STANDBY_ACCOUNT: &str = "basic_agent_standby";
/// The server may just have been started again.
const START_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The agent's account on a database server, which is an administrator's.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct AgentAccount {
    /// It needs no quotes. It is empty if the operator has given an account, which is not the agent's to drop.
    pub(crate) name: String,
    #[serde(skip)]
    pub(crate) password: String,
    pub(crate) is_postgres: bool,
    /// A command that runs statements as another administrator. It is empty if none is known.
    pub(crate) client: Vec<String>,
    /// The server's port on this host.
    pub(crate) port: u16,
    /// No administrator's login is known, so the takeover of the project creates it when it starts the server.
    #[serde(default)]
    pub(crate) is_created_at_start: bool,
}

impl std::fmt::Debug for AgentAccount {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.name)
    }
}

impl AgentAccount {
    pub(crate) fn create(&self) -> Result<()> {
        let Self { name, password, .. } = self;
        let statements = if self.is_created_at_start {
            return Ok(());
        } else if self.is_postgres {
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

    /// Its own name and that of the standbys' account, for messages.
    pub(crate) fn names(&self) -> String {
        Vec::from_iter(self.all()).join(" and ")
    }

    /// Drops it and the standbys' account. With `waits`, the server may still be starting.
    pub(crate) fn drop_all(&self, waits: bool) -> Result<()> {
        let failed = |cause: String| {
            Error::Failed(format!(
                "cannot drop the database accounts {}: {cause}",
                self.names()
            ))
        };
        let began = Instant::now();
        let client = loop {
            let known =
                Some(&self.client).filter(|it| !it.is_empty() && run(it, "SELECT 1").is_ok());
            match known
                .cloned()
                .or_else(|| LocalServer::administrator_at(self.port))
            {
                Some(client) => break client,
                None if waits && began.elapsed() < START_TIMEOUT => sleep(POLL_INTERVAL),
                None => {
                    return Err(failed(
                        "the server does not run, or no administrator's login to it is known"
                            .to_owned(),
                    ));
                }
            }
        };
        run(&client, &self.drop_statements())
            .map(drop)
            .map_err(failed)
    }

    fn all(&self) -> impl Iterator<Item = &str> {
        [self.name.as_str(), STANDBY_ACCOUNT]
            .into_iter()
            .filter(|it| !it.is_empty())
    }

    fn drop_statements(&self) -> String {
        if !self.is_postgres {
            let accounts = Vec::from_iter(self.all().map(|name| format!("{name}@'127.0.0.1'")));
            return format!("DROP USER IF EXISTS {}", accounts.join(", "));
        }
        // The standbys' role owns nothing, but has privileges in one of these two databases.
        let revoke = format!(
            "SELECT 'DROP OWNED BY ' || rolname FROM pg_roles WHERE rolname = '{STANDBY_ACCOUNT}' \\gexec\n"
        );
        let mut roles =
            Vec::from_iter(self.all().map(|name| format!("DROP ROLE IF EXISTS {name}")));
        roles.reverse();
        format!("{revoke}\\connect template1\n{revoke}{}", roles.join("; "))
    }
}

/// MySQL replicates only with a password of up to 32 characters.
pub(super) fn new_password() -> Result<String> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|error| Error::Failed(error.to_string()))?;
    Ok(format!("{:032x}", u128::from_ne_bytes(bytes)))
}

/// The statements go to standard input, where other users cannot see a password.
pub(crate) fn run(client: &[String], statements: &str) -> Result<String, String> {
    // An option in pg_hba.conf may be the password of a directory service.
    let line = |line: &str| {
        if line.contains(['=', '#']) {
            redact::commands(line)
        } else {
            line.to_owned()
        }
    };
    let redacted =
        |rows: Result<String, String>| Ok(Vec::from_iter(rows?.lines().map(line)).join("\n"));
    let question = format_args!("sql {client:?} {statements}");
    observe_secret(question, || Ok(execute(client, statements)), redacted)
        .map_err(|it| it.to_string())?
}

fn execute(client: &[String], statements: &str) -> Result<String, String> {
    let mut program = Program::new("timeout");
    program.arg("30").args(client).directory("/");
    match program.feed(format!("{statements};\n").as_bytes()) {
        Ok(output) => Ok(output.trim().to_owned()),
        Err(failure) => Err(failure.to_string()),
    }
}
