//! A PostgreSQL, MySQL or MariaDB server on this host: its settings, its units, and an account on it for the agent.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use basic_agent_mirror::inspect::account::Account;
use basic_agent_mirror::inspect::service::{Server, Service};
use basic_database::logins::{self, Transport};
use basic_database::versions;
use basic_os::host::files::PathFacts as _;
use basic_os::host::names::file_name;
use basic_os::host::process::Process;
use basic_os::host::sockets::Address;
use basic_os::host::system;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use toml_edit::Array;

use super::account::{AgentAccount, run};
use super::configuration::Configuration;
use super::database::Used;
use super::decisions::Plan;
use super::server_variables::ServerVariables;
use super::{Error, Result, launch, listen, refuse, units};

/// The name of `[database] password_file` in the data directory.
pub(crate) const PASSWORD_FILE: &str = "database.password";
const FIRST: &str = "database";
const ACCOUNT: &str = "basic_agent";
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'_').remove(b'-');
/// Options that the agent gives the server itself.
const OWN_OPTIONS: [&str; 6] = [
    "--datadir=",
    "--port=",
    "--socket=",
    "--pid-file=",
    "--bind-address=",
    "--user=",
];
const OWN_POSTGRES_OPTIONS: [&str; 4] = ["-D", "-p", "-h", "-k"];

pub(super) struct LocalServer {
    server: Server,
    /// Where the app connects.
    used: Address,
    /// A command that runs statements as an administrator, once one is known.
    client: Option<Vec<String>>,
    /// Its table in the settings.
    table: String,
}

impl LocalServer {
    pub(super) fn of(used: &Used) -> Result<Self> {
        let Some(server) = used.server.clone() else {
            let what = format!(
                "the app's database, {} at {}, is on another host, behind a pooler, in a container, or hidden from this user",
                used.service, used.address
            );
            let next = "if all nodes can use that server, give --topology shared --database URL, or --database none to leave it alone. For a server of this host, use sudo, and give its own address with --database";
            return Err(refuse(what, next));
        };
        Ok(Self {
            server,
            used: used.address.clone(),
            client: None,
            table: FIRST.to_owned(),
        })
    }

    /// A server in a container, whose relay will be at this port of the host.
    pub(super) fn in_container(
        service: Service,
        process: Process,
        port: u16,
        client: Vec<String>,
    ) -> Self {
        Self {
            server: Server::unreachable(service, process),
            used: Address::Ip(([127, 0, 0, 1], port).into()),
            client: Some(client),
            table: FIRST.to_owned(),
        }
    }

    /// A command that runs statements as an administrator of the server at this port, if one runs and admits that.
    pub(super) fn administrator_at(port: u16) -> Option<Vec<String>> {
        let used = Address::Ip(([127, 0, 0, 1], port).into());
        let servers = Server::all(&basic_os::host::sockets::streams());
        let server = servers
            .into_iter()
            .find(|it| it.service.is_sql() && it.is_at(&used))?;
        let client = None;
        Self {
            server,
            used,
            client,
            table: FIRST.to_owned(),
        }
        .client()
        .ok()
    }

    /// Whether it is the host's usual server, and is not known to be empty.
    pub(super) fn may_be_used(server: &Server) -> bool {
        let usual = Address::Ip(([127, 0, 0, 1], server.service.usual_port()).into());
        let is_usual = server.is_at(&usual) || launch::unit_of(&server.process).is_some();
        let mut local = Self {
            server: server.clone(),
            used: usual,
            client: None,
            table: FIRST.to_owned(),
        };
        server.service.is_sql()
            && is_usual
            && !local.databases().is_ok_and(|names| names.is_empty())
    }

    /// Whether the app's configuration selects one of a server's databases.
    pub(super) fn is_selected(used: &Used, configuration: &Configuration) -> bool {
        let names = Self::of(used).and_then(|mut local| local.databases());
        names.is_ok_and(|names| {
            names
                .iter()
                .any(|name| configuration.selects_database(name))
        })
    }

    /// Whether it copies another server's rows, as a replica or a member of a Galera cluster.
    pub(super) fn follows_another(&mut self) -> Result<bool> {
        let rows = self.query(if self.is_postgres() {
            "SELECT 1 WHERE pg_is_in_recovery()"
        } else {
            "SHOW REPLICA STATUS; SHOW VARIABLES WHERE Variable_name = 'wsrep_on' AND Value = 'ON'"
        })?;
        Ok(!rows.is_empty())
    }

    /// Plans its settings in this table, and not in `[database]`.
    pub(super) fn set_table(&mut self, table: String) {
        self.table = table;
    }

    pub(super) fn table(&self) -> &str {
        &self.table
    }

    fn is_postgres(&self) -> bool {
        self.server.service == Service::Postgres
    }

    /// The app's port, or else the lowest. MySQL has a second one for another protocol.
    fn port(&self) -> Option<u16> {
        let port = |address: &Address| match address {
            Address::Ip(address) => Some(address.port()),
            Address::Unix(path) => file_name(path).strip_prefix(".s.PGSQL.")?.parse().ok(),
        };
        port(&self.used).or_else(|| self.server.addresses.iter().filter_map(port).min())
    }

    fn socket(&self) -> Option<&Path> {
        let mut addresses = [&self.used].into_iter().chain(&self.server.addresses);
        addresses.find_map(|address| match address {
            Address::Unix(path) if path.is_absolute() && !file_name(path).contains("mysqlx") => {
                Some(&**path)
            }
            _ => None,
        })
    }

    /// The name of the app's database.
    pub(super) fn database_of(&mut self, configuration: Option<&Configuration>) -> Result<String> {
        let all = self.databases()?;
        let in_use = self.query(if self.is_postgres() { "SELECT datname FROM pg_stat_activity WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()" } else { "SELECT db FROM information_schema.processlist" })?;
        let only =
            |test: &dyn Fn(&String) -> bool| match Vec::from_iter(all.iter().filter(|it| test(it)))
                [..]
            {
                [name] => Some(name.clone()),
                _ => None,
            };
        let found = only(&|_| true)
            .or_else(|| only(&|name| configuration.is_some_and(|it| it.names_database(name))))
            .or_else(|| only(&|name| in_use.contains(name)))
            .or_else(|| (all.is_empty() && self.is_postgres()).then(|| "postgres".to_owned()));
        found.ok_or_else(|| {
            let what = format!(
                "it is unknown which of the server's databases is the app's: {}",
                all.join(", ")
            );
            refuse(what, format!("give --database {}", self.url("", "NAME")))
        })
    }

    /// Like [`Self::database_of`], or else the first. The whole server is replicated either way.
    pub(super) fn any_database_of(
        &mut self,
        configuration: Option<&Configuration>,
    ) -> Result<String> {
        let first = self.databases()?.into_iter().min();
        self.database_of(configuration)
            .or_else(|error| first.ok_or(error))
    }

    fn databases(&mut self) -> Result<Vec<String>> {
        self.query(if self.is_postgres() { "SELECT datname FROM pg_database WHERE NOT datistemplate AND datname <> 'postgres'" } else { "SELECT schema_name FROM information_schema.schemata
                      WHERE schema_name NOT IN ('mysql', 'information_schema', 'performance_schema', 'sys')" })
    }

    /// The relay passes a socket's clients on by TCP, where the server cannot see their user.
    pub(super) fn check_socket_login(&mut self, account: Option<&Account>) -> Result<()> {
        let logins = self.query(if self.is_postgres() { "SELECT rolname FROM pg_authid WHERE rolcanlogin AND rolpassword IS NULL
                     AND NOT EXISTS (SELECT FROM pg_hba_file_rules WHERE auth_method = 'trust' AND address = '127.0.0.1' AND 'all' = ANY (database))" } else { "SELECT user FROM mysql.user WHERE host = 'localhost'
                      AND (plugin IN ('unix_socket', 'auth_socket') OR authentication_string = 'invalid' OR @@skip_name_resolve)" })?;
        let sessions = self.query(if self.is_postgres() { "SELECT usename FROM pg_stat_activity WHERE client_port = -1 AND pid <> pg_backend_pid()" } else { "SELECT user FROM information_schema.processlist WHERE host = 'localhost' AND db IS NOT NULL" })?;
        let is_apps = |login: &&String| {
            if sessions.is_empty() {
                account.is_some_and(|it| it.name == **login && it.user != 0)
            } else {
                sessions.contains(login)
            }
        };
        match logins.iter().find(is_apps) {
            Some(login) => Err(refuse(
                format!(
                    "the app logs in to its database as {login} in a way that works only on the server's own socket"
                ),
                "give that account a password for 127.0.0.1, and set it in the app; or give --topology per-node",
            )),
            None => Ok(()),
        }
    }

    /// The address at which the relay listens in any case.
    fn relay(&self) -> SocketAddr {
        let port = self.port().unwrap_or(self.server.service.usual_port());
        SocketAddr::from(([127, 0, 0, 1], port))
    }

    /// The agent's server always has a TCP port on 127.0.0.1, which would bring unused rules for that address to life.
    fn check_closed_logins(&mut self) -> Result<()> {
        let is_open = self.server.is_at(&Address::Ip(self.relay()));
        // Without a login, the running agent reports them.
        if is_open || self.client().is_err() {
            return Ok(());
        }
        let mut opened = self.query(&logins::passwordless(self.is_postgres(), Transport::Tcp))?;
        if self.socket().is_some_and(is_open_to_all) {
            let before =
                self.query(&logins::passwordless(self.is_postgres(), Transport::Socket))?;
            opened.retain(|account| !before.contains(account));
        }
        if opened.is_empty() {
            return Ok(());
        }
        let what = format!(
            "the database server has no TCP port on 127.0.0.1, but trusts that address. The agent needs such a port, where every local user could then log in without a password as {}",
            opened.join(", ")
        );
        let next = match self.is_postgres() {
            true => {
                "replace trust by scram-sha-256 in the host lines of pg_hba.conf, and reload the server; the app then needs its password"
            }
            false => "give those accounts a password, or drop them",
        };
        Err(refuse(what, next))
    }

    /// Names the logins that do not work through the relay as they do now.
    pub(super) fn note_changed_logins(
        &mut self,
        plan: &mut Plan,
        passes_accounts: bool,
    ) -> Result<()> {
        // Without a login, the running agent reports them.
        if self.client().is_err() {
            return Ok(());
        }
        if self.socket().is_some() && !passes_accounts {
            let mut accounts = self.query(&logins::socket_only(self.is_postgres()))?;
            if self.is_postgres() {
                let peers = self.query(&logins::postgres_peers())?;
                accounts.extend(peers.into_iter().filter(|it| Account::find(it).is_some()));
            } else {
                accounts.extend(self.query(&logins::mysql_peers())?);
            }
            accounts.sort();
            accounts.dedup();
            if !accounts.is_empty() {
                plan.note(format!(
                    "the database's socket will lead to the server over TCP, so these accounts need a password that is valid from 127.0.0.1: {}. Until then they cannot log in, and a dump that a crontab makes as one of them is empty. `basic-agent database shell` logs in as an administrator",
                    accounts.join(", ")
                ));
            }
        }
        let is_outside = |it: &Address| matches!(it, Address::Ip(at) if !at.ip().is_loopback() && at.port() == self.relay().port());
        if !self.server.addresses.iter().any(is_outside) {
            return Ok(());
        }
        let advice = if self.is_postgres() {
            // The client's output is trimmed, which must not change the numbers of the lines.
            let lines =
                self.query("SELECT '#' || chr(10) || pg_read_file(current_setting('hba_file'))")?;
            logins::hba_advice(&lines.get(1..).unwrap_or_default().join("\n"))
        } else {
            logins::host_bound_advice(&self.query(&logins::mysql_host_bound())?)
        };
        if let Some(advice) = advice {
            plan.note(format!(
                "after the set-up, {advice}. To keep them, {}",
                advice.next
            ));
        }
        Ok(())
    }

    /// Refuses a server that the agent could not run.
    pub(super) fn check_version(&mut self) -> Result<()> {
        // Without a login, the check of the server's program refuses it, also before the site stops.
        if self.client().is_err() {
            return Ok(());
        }
        let checked = if self.is_postgres() {
            versions::require_postgres(&self.query("SHOW server_version")?.concat())
        } else {
            versions::require_mysql(&self.query("SELECT VERSION()")?.concat())
        };
        checked.map_err(|error| refuse(error.message, error.next))
    }

    /// Plans for the agent to run this server.
    pub(super) fn take_over(&mut self, plan: &mut Plan) -> Result<()> {
        self.check_version()?;
        self.check_closed_logins()?;
        let process = &self.server.process;
        if matches!(self.used, Address::Ip(address) if !address.ip().is_loopback()) {
            let what = format!(
                "the app reaches its database at {}, so on every node it would depend on this host",
                self.used
            );
            return Err(refuse(
                what,
                "point the app to 127.0.0.1, or give --topology per-node",
            ));
        }
        // Both engines work in their data directory.
        let (Some(data_dir), Some(words)) = (process.directory(), launch::command_of(process))
        else {
            return Err(refuse(
                format!("the data directory of {process} is unknown"),
                "use sudo",
            ));
        };
        plan.set_path(&self.table, "data_dir", &data_dir)?;
        plan.found("data", data_dir.display(), format!("{process} works in it"));
        if data_dir.join("mysqld-auto.cnf").is_present() {
            plan.note("settings made with SET PERSIST stay this host's own, and a later SET PERSIST reaches only the writer. Put those that the app needs in my.cnf on every host");
        }
        if let Some(socket) = self.socket() {
            plan.set_path(&self.table, "socket", socket)?;
            plan.found("socket", socket.display(), "the server listens there");
        }
        listen::keep(plan, &self.table, &self.server, self.relay());
        if process.name == "mariadbd" && !system::has_program("mariadb-backup") {
            plan.note("install mariadb-backup on every host; without it, copies are slow and some tables are refused");
        }
        let unit = launch::unit_of(process);
        let variables = ServerVariables::of(&process.environment());
        // A server that was started by hand has all variables of somebody's shell.
        if unit.is_some() && !variables.others.is_empty() {
            plan.note(format!(
                "the database server does not get these variables of its unit: {}. If it needs one, put NAME=value first in [{}] command",
                variables.others.join(", "),
                self.table
            ));
        }
        let words = without_own_options(words, self.is_postgres());
        let command = variables.kept.into_iter().chain(words);
        plan.set(&self.table, "command", Array::from_iter(command));
        plan.processes
            .extend(unit.is_none().then(|| process.clone()));
        plan.server_units.extend(units::of_server(&data_dir, unit));
        Ok(())
    }

    /// Plans an account with a new name and password.
    pub(super) fn plan_account(&mut self, plan: &mut Plan, database: &str) -> Result<()> {
        self.plan_named_account(plan, database, ACCOUNT)
    }

    /// The account gets the `wanted` name, if that is free and needs no quotes.
    pub(super) fn plan_named_account(
        &mut self,
        plan: &mut Plan,
        database: &str,
        wanted: &str,
    ) -> Result<()> {
        let taken = self.query(if self.is_postgres() {
            "SELECT rolname FROM pg_roles"
        } else {
            "SELECT user FROM mysql.user"
        })?;
        let is_plain = |name: &&str| {
            name.starts_with(|c: char| c.is_ascii_lowercase())
                && name
                    .chars()
                    .all(|c| matches!(c, 'a'..='z' | '0'..='9' | '_'))
        };
        let mut names = [wanted, ACCOUNT]
            .into_iter()
            .filter(is_plain)
            .map(str::to_owned)
            .chain((2..).map(|number| format!("{ACCOUNT}_{number}")));
        let name = names.find(|name| !taken.contains(name)).unwrap_or_default();
        let password = super::account::new_password()?;
        plan.set(&self.table, "url", self.url(&name, database));
        let file = format!("{}.password", self.table);
        plan.keep_secret(&self.table, "password_file", &file, password.clone())?;
        plan.accounts.push(AgentAccount {
            name,
            password,
            is_postgres: self.is_postgres(),
            client: self.client()?,
            port: self.relay().port(),
            is_created_at_start: false,
        });
        Ok(())
    }

    pub(super) fn url(&self, user: &str, database: &str) -> String {
        let scheme = if self.is_postgres() {
            "postgres"
        } else {
            "mysql"
        };
        // The relay then listens on both loopback addresses.
        let host = if matches!(self.used, Address::Ip(SocketAddr::V6(_))) {
            "localhost"
        } else {
            "127.0.0.1"
        };
        let port = self.port().unwrap_or(self.server.service.usual_port());
        let encoded = |text| utf8_percent_encode(text, ESCAPED).to_string();
        let at = if user.is_empty() { "" } else { "@" };
        format!(
            "{scheme}://{}{at}{host}:{port}/{}",
            encoded(user),
            encoded(database)
        )
    }

    fn query(&mut self, statement: &str) -> Result<Vec<String>> {
        let rows = run(&self.client()?, statement).map_err(Error::Failed)?;
        Ok(rows.lines().map(str::to_owned).collect())
    }

    fn client(&mut self) -> Result<Vec<String>> {
        let works = |client: &Vec<String>| run(client, "SELECT 1").is_ok();
        self.client = self
            .client
            .take()
            .or_else(|| self.clients().into_iter().find(works));
        self.client.clone().ok_or_else(|| {
            let what = format!(
                "no administrator's login to {} is known",
                self.server.process
            );
            refuse(
                what,
                format!(
                    "use sudo, or give one with --database {}",
                    self.url("USER", "NAME").replace('@', ":PASSWORD@")
                ),
            )
        })
    }

    /// The first of the programs that is beside the server, or else in the search path.
    fn program(&self, names: &[&str]) -> String {
        let own = self.server.process.program().unwrap_or_default();
        // Any user can run a program under a server's name, and root must not execute that user's files.
        let owners = [0, system::own_user()];
        let is_trusted = |path: &Path| path.lstat().is_some_and(|it| owners.contains(&it.user));
        let beside = names.iter().map(|name| own.with_file_name(name));
        let beside = beside.filter(|path| path.ancestors().all(is_trusted));
        let mut candidates = beside
            .chain(names.iter().map(PathBuf::from))
            .map(|it| it.display().to_string());
        candidates
            .find(|it| system::has_program(it))
            .unwrap_or_default()
    }

    /// The ways in which an administrator logs in without a password on a stock installation.
    fn clients(&self) -> Vec<Vec<String>> {
        let port = format!(
            "--port={}",
            self.port().unwrap_or(self.server.service.usual_port())
        );
        let words = |parts: &[&[&str]]| parts.concat().into_iter().map(str::to_owned).collect();
        if self.is_postgres() {
            let directory = self
                .socket()
                .and_then(Path::parent)
                .unwrap_or("127.0.0.1".as_ref());
            let psql = self.program(&["psql"]);
            let host = format!("--host={}", directory.display());
            let owner = format!("--reuid={}", self.server.process.user().unwrap_or(0));
            let client = [
                "setpriv",
                &owner,
                &psql,
                "-XqAtw",
                "-vON_ERROR_STOP=1",
                "-vVERBOSITY=terse",
                &host,
                &port,
                "--dbname=postgres",
            ];
            return vec![
                words(&[&client]),
                words(&[&client, &["--username=postgres"]]),
            ];
        }
        let place = match self.socket() {
            Some(socket) => [
                "--protocol=socket".to_owned(),
                format!("--socket={}", socket.display()),
            ],
            None => ["--host=127.0.0.1".to_owned(), port],
        };
        let client = self.program(&["mariadb", "mysql"]);
        let options = ["-NBr", &place[0], &place[1]];
        let logins: [&[&str]; 3] = [
            &["--no-defaults", "--user=root"],
            &[],
            &["--defaults-file=/etc/mysql/debian.cnf"],
        ];
        logins
            .iter()
            .map(|login| words(&[&[&client], login, &options]))
            .collect()
    }
}

/// Whether every local user can connect to a socket.
fn is_open_to_all(socket: &Path) -> bool {
    let allows = |path: &Path, bit: u32| path.stat().is_some_and(|it| it.mode & bit != 0);
    allows(socket, 0o002) && socket.ancestors().skip(1).all(|it| allows(it, 0o001))
}

fn without_own_options(words: Vec<String>, is_postgres: bool) -> Vec<String> {
    let own: &[&str] = if is_postgres {
        &OWN_POSTGRES_OPTIONS
    } else {
        &OWN_OPTIONS
    };
    let mut kept = Vec::new();
    let mut words = words.into_iter();
    while let Some(word) = words.next() {
        if OWN_POSTGRES_OPTIONS.contains(&&*word) && is_postgres {
            words.next();
        } else if !own.iter().any(|option| word.starts_with(option)) {
            kept.push(word);
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_keeps_only_the_options_that_the_agent_does_not_set() {
        let kept = |line: &str, is_postgres| {
            without_own_options(line.split(' ').map(str::to_owned).collect(), is_postgres).join(" ")
        };
        assert_eq!(
            kept("postgres -D /d -p5432 -k  -c config_file=/f", true),
            "postgres -c config_file=/f"
        );
        assert_eq!(
            kept(
                "mariadbd --no-defaults --datadir=/d --port=1 --port-open-timeout=2",
                false
            ),
            "mariadbd --no-defaults --port-open-timeout=2"
        );
    }
}
