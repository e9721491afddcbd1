//! The logins that relaying changes. The set-up and the running agent ask the server with the same queries.
//!
//! A local client reaches the server over TCP from 127.0.0.1, also if it uses the relay's socket, unless
//! `[database] peer_authentication` is on. A client on another host comes from a *stand-in*:
//! another loopback address, to which the rules for local clients do not apply.

use std::net::{IpAddr, Ipv4Addr};

use basic_database_types::{Code, Error};

use super::advice;
use super::hba::OutsideRules;
use crate::Config;

/// MySQL and MariaDB see every client on another host at this address.
pub const MYSQL_STAND_IN: Ipv4Addr = Ipv4Addr::new(127, 255, 255, 254);
/// The start of a query for the accounts that may be somebody's login. A role has no host or an expired password.
const MYSQL_ACCOUNTS: &str = "SELECT CONCAT(user, '@', host) FROM mysql.user AS own WHERE host <> '' AND password_expired <> 'Y' \
    AND user NOT IN ('mariadb.sys', 'mysql.sys', 'mysql.session', 'mysql.infoschema')";
const MYSQL_PACKAGED: &str = "plugin = 'auth_socket' AND user IN ('root', 'debian-sys-maint')";
const MYSQL_BY_TCP: &str = "('127.0.0.1' LIKE host OR host IN ('127.0.0.0/8', '127.0.0.0/255.0.0.0', '127.0.0.0/255.255.255.0') \
    OR host = 'localhost' AND NOT @@skip_name_resolve)";
const POSTGRES_BY_TCP: &str = "CASE WHEN netmask IS NULL THEN address IN ('all', 'samehost', 'samenet', 'localhost') \
    WHEN netmask LIKE '%:%' THEN false ELSE (inet '127.0.0.1' & netmask::inet) = (address::inet & netmask::inet) END";

/// How a local client reaches the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// The server's own Unix socket.
    Socket,
    /// TCP from 127.0.0.1.
    Tcp,
}

/// A query for the accounts as which any local user can log in without a password.
pub fn passwordless(is_postgres: bool, transport: Transport) -> String {
    if is_postgres {
        let is_trusted = match transport {
            Transport::Socket => format!("{} = 'trust'", socket_method()),
            Transport::Tcp => format!("'trust' IN ({})", tcp_methods()),
        };
        return postgres_roles(&is_trusted);
    }
    let matches = match transport {
        Transport::Socket => "'localhost' LIKE host",
        Transport::Tcp => MYSQL_BY_TCP,
    };
    format!(
        "{MYSQL_ACCOUNTS} AND {matches} AND authentication_string = '' \
        AND plugin IN ('', 'mysql_native_password', 'caching_sha2_password', 'sha256_password') ORDER BY 1"
    )
}

/// A query for the accounts that can log in on the server's own socket, and not at all through the relay's. It leaves
/// out the administrators that the packages create.
pub fn socket_only(is_postgres: bool) -> String {
    if is_postgres {
        let works = "method = 'trust' OR method IN ('md5', 'scram-sha-256', 'password') AND rolpassword IS NOT NULL \
            OR method NOT IN ('md5', 'scram-sha-256', 'password', 'ident', 'reject')";
        return postgres_roles(&format!(
            "own.oid >= 16384 AND {} <> 'reject' AND NOT EXISTS (SELECT FROM unnest(ARRAY[{}]) AS method WHERE {works})",
            socket_method(),
            tcp_methods()
        ));
    }
    format!(
        "{MYSQL_ACCOUNTS} AND 'localhost' LIKE host AND NOT ({MYSQL_PACKAGED}) AND (plugin IN ('unix_socket', 'auth_socket') \
        OR NOT (authentication_string = 'invalid' AND user IN ('root', 'mysql')) AND (authentication_string = 'invalid' \
        OR NOT EXISTS (SELECT 1 FROM mysql.user WHERE user = own.user AND {MYSQL_BY_TCP}))) ORDER BY 1"
    )
}

/// A query for the administrators of MySQL's package, which the socket admits by their system account. Every host has
/// them, so the set-up names them once, and they are no lasting warning.
pub fn mysql_peers() -> String {
    format!("{MYSQL_ACCOUNTS} AND {MYSQL_PACKAGED}")
}

/// A query for PostgreSQL's roles that the socket admits by their system account, and TCP only with a password.
pub fn postgres_peers() -> String {
    postgres_roles(&format!(
        "{} = 'peer' AND ('trust' IN ({})) IS NOT TRUE",
        socket_method(),
        tcp_methods()
    ))
}

/// A query for the MySQL accounts that are limited to certain other hosts, which the server cannot tell apart any more.
pub fn mysql_host_bound() -> String {
    format!(
        "{MYSQL_ACCOUNTS} AND host NOT IN ('localhost', '::1') AND host NOT LIKE '127.%' AND BINARY host <> LOWER(@@hostname) \
        AND NOT EXISTS (SELECT 1 FROM mysql.user WHERE user = own.user AND '{MYSQL_STAND_IN}' LIKE host) ORDER BY 1"
    )
}

/// The warning about the result of [`mysql_host_bound`].
pub fn host_bound_advice(accounts: &[String]) -> Option<Error> {
    let message = format!(
        "the server sees every client on another host at {MYSQL_STAND_IN}, so these accounts cannot log in"
    );
    let next = format!(
        "limit the port to their hosts with a firewall, give each a password, and run RENAME USER ... TO NAME@'{MYSQL_STAND_IN}'"
    );
    advice(accounts, &message, &next)
}

/// The warning about the lines of a `pg_hba.conf` that do not apply to relayed clients as they are written.
pub fn hba_advice(text: &str) -> Option<Error> {
    lost_rules_advice(&OutsideRules::parse(text))
}

pub(super) fn lost_rules_advice(rules: &OutsideRules) -> Option<Error> {
    let message = "for clients on other hosts, these lines of pg_hba.conf ask for a password in place of trust and ident, or reject";
    let next = "write each rule in that file itself, with an IP address range and a method such as scram-sha-256";
    advice(&rules.lost, message, next)
}

/// A query for the MySQL accounts that would match the stand-in, but not the client.
pub(super) fn mysql_gained(client: IpAddr) -> String {
    format!(
        "SELECT 1 FROM mysql.user WHERE host <> '{MYSQL_STAND_IN}' AND '{client}' NOT LIKE host \
        AND ('{MYSQL_STAND_IN}' LIKE host OR host IN ('127.0.0.0/8', '127.0.0.0/255.0.0.0'))"
    )
}

/// The warning about the result of [`socket_only`].
pub(super) fn socket_advice(config: &Config, accounts: &[String]) -> Option<Error> {
    let message = "[database] socket leads to the server over TCP from 127.0.0.1, where peer authentication and rules for the socket alone do not apply, so these accounts cannot log in";
    let next = "run `sudo basic-agent configure --set database.peer_authentication=true`; or let each account that is in use log in from 127.0.0.1 with a password, and put that in the app's settings";
    advice(accounts, message, next).filter(|_| config.socket.is_some() && !config.passes_accounts())
}

/// Reports the result of [`passwordless`] over TCP. With `is_new`, the server's own settings have no TCP port on
/// 127.0.0.1, so only the agent has opened these logins.
pub(super) fn passwordless_advice(
    config: &Config,
    accounts: &[String],
    is_new: bool,
) -> Option<Error> {
    let message = "the server trusts 127.0.0.1, so every local user of every node can log in without a password as";
    let next = match config.endpoint().is_postgres {
        true => {
            "give each role that is in use a password, also the one of [database] url; then replace trust by scram-sha-256 in pg_hba.conf"
        }
        false => "give each a password with ALTER USER, and put it in the settings of its clients",
    };
    let advice = advice(accounts, message, next)?;
    // The agent cannot close such a login by itself, because the app may be using it.
    let code = if is_new { advice.code } else { Code::Hint };
    Some(Error { code, ..advice })
}

/// Refuses to create a server whose administrator has no password. The agent logs in over TCP, where the server cannot
/// tell it from any other local user of any node.
pub(crate) fn require_password(config: &Config) -> crate::Result<()> {
    let has_password = (config.url.password()?).is_some_and(|password| !password.is_empty());
    if has_password || config.is_recovering {
        return Ok(());
    }
    let message = format!(
        "no database server is created in {}, because its administrator {} would have no password, so every local user could log in as it",
        config.data_dir.display(),
        config.endpoint().user
    );
    let next = "set password_file beside the database's url on every node, to a file of mode 0600 that holds one password, and restart the agents";
    Err(Error::new(Code::Authentication, message).next(next))
}

/// The roles that meet `condition` for a database to which they may connect.
fn postgres_roles(condition: &str) -> String {
    format!(
        "WITH rules AS MATERIALIZED (SELECT * FROM pg_hba_file_rules() WITH ORDINALITY WHERE error IS NULL) \
        SELECT rolname FROM pg_authid AS own WHERE rolcanlogin AND rolname <> '{}' AND EXISTS (SELECT FROM pg_database AS db \
        WHERE datallowconn AND has_database_privilege(own.oid, db.oid, 'CONNECT') AND {condition}) ORDER BY 1",
        super::STANDBY_ACCOUNT
    )
}

fn socket_method() -> String {
    first_method("type = 'local'")
}

/// Two expressions, because the client chooses whether to use TLS.
fn tcp_methods() -> String {
    let plain = format!("type IN ('host', 'hostnossl', 'hostnogssenc') AND {POSTGRES_BY_TCP}");
    let tls = format!(
        "current_setting('ssl')::bool AND type IN ('host', 'hostssl', 'hostnogssenc') AND {POSTGRES_BY_TCP}"
    );
    format!("{}, {}", first_method(&plain), first_method(&tls))
}

/// The method of the first rule for the role `own` and the database `db`.
fn first_method(condition: &str) -> String {
    format!(
        "(SELECT auth_method FROM rules WHERE {condition} \
        AND EXISTS (SELECT FROM unnest(database) AS name WHERE CASE WHEN name LIKE '/%' THEN datname ~ substr(name, 2) \
        ELSE name IN ('all', 'samerole', datname::text) OR name = 'sameuser' AND datname = rolname END) \
        AND EXISTS (SELECT FROM unnest(user_name) AS name WHERE CASE WHEN name LIKE '/%' THEN own.rolname ~ substr(name, 2) \
        ELSE name IN ('all', own.rolname::text) OR EXISTS (SELECT FROM pg_roles AS parent WHERE '+' || parent.rolname = name \
        AND NOT own.rolsuper AND pg_has_role(own.oid, parent.oid, 'MEMBER')) END) ORDER BY ordinality LIMIT 1)"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(url: &str) -> Config {
        Config::new("a", Some(url.parse().unwrap()), "/".into())
    }

    #[test]
    fn a_new_server_needs_a_password_unless_it_receives_a_backup() {
        for scheme in ["postgres", "mysql"] {
            require_password(&config(&format!("{scheme}://agent:secret@127.0.0.1/app"))).unwrap();
            for login in ["agent", "agent:"] {
                let mut open = config(&format!("{scheme}://{login}@127.0.0.1/app"));
                let refusal = require_password(&open).unwrap_err();
                assert_eq!(refusal.code, Code::Authentication);
                open.is_recovering = true;
                require_password(&open).unwrap();
            }
        }
    }

    #[test]
    fn an_empty_file_is_no_password() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut config = config("postgres://agent@127.0.0.1/app");
        config.url = config.url.with_password_file(Some(file.path().to_owned()));
        std::fs::write(file.path(), "\n").unwrap();
        assert!(require_password(&config).is_err());
        std::fs::write(file.path(), "secret\n").unwrap();
        require_password(&config).unwrap();
    }
}
