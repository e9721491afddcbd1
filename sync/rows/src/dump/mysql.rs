//! The dump and client programs of MariaDB and MySQL.
//!
//! A dump does not name its database. Its DDL is not transactional, so a failed load is undone by
//! loading a dump of what was there before.

use std::fs::File;
use std::io::{Seek as _, Write as _};
use std::process::Stdio;

use basic_database_types::{Code, DatabaseUrl, Error, Omission};
use basic_os::program::Program;

use super::{Scope, ask, listed, program};
use crate::engine::{self, Dialect, check_version, joined};
use crate::error::Result;

/// The table and name of each column that a dump rounds to six digits.
pub(crate) const FLOAT_COLUMNS: &str = "SELECT table_name, column_name FROM information_schema.columns \
    JOIN information_schema.tables USING (table_schema, table_name) \
    WHERE table_schema = DATABASE() AND table_type <> 'VIEW' AND data_type = 'float' AND numeric_scale IS NULL";
/// Without one of these privileges, the server hides other accounts' routines and reports no error.
const SEES_ROUTINES: &str = "SELECT 1 FROM information_schema.user_privileges \
    WHERE privilege_type IN ('SELECT', 'EXECUTE', 'SHOW_ROUTINE') \
    UNION SELECT 1 FROM information_schema.schema_privileges \
    WHERE privilege_type IN ('EXECUTE', 'CREATE ROUTINE', 'ALTER ROUTINE') AND DATABASE() LIKE table_schema";
/// How the message of ER_VIEW_INVALID ends.
const INVALID_VIEW: &str = "(error 1356)";
const VERSIONED_TABLES: &str = "SELECT table_name FROM information_schema.tables \
    WHERE table_schema = DATABASE() AND table_type = 'SYSTEM VERSIONED'";

/// Describes the loss of precision in these columns, if there are any.
pub(crate) fn rounding(columns: &[String]) -> Option<Omission> {
    let names = listed(columns);
    (!columns.is_empty()).then(|| {
        Omission::inherent(format!(
            "digits after the sixth in the FLOAT columns {names}"
        ))
    })
}

/// Returns what the dump lacks.
pub(super) fn dump(url: &DatabaseUrl, scope: Scope, mut file: &File) -> Result<Vec<Omission>> {
    let complete = dump_with(url, scope, "--routines", file);
    // One routine that the account cannot read must not cost the tables.
    complete.or_else(|error| {
        file.set_len(0).and_then(|()| file.rewind())?;
        let mut omitted = dump_with(url, scope, "--skip-routines", file)?;
        omitted.push(Omission::failed("routines", error));
        Ok(omitted)
    })
}

fn dump_with(
    url: &DatabaseUrl,
    scope: Scope,
    routines: &str,
    mut file: &File,
) -> Result<Vec<Omission>> {
    let (mut command, is_mariadb) = client(url, "mariadb-dump", "mysqldump")?;
    let (mut db, mut omitted) = (engine::connect(url)?, Vec::new());
    command.args(["--single-transaction", routines, "--hex-blob"]);
    // These need privileges that replication does not.
    command.args(["--no-tablespaces", "--skip-add-locks"]);
    command.args((!is_mariadb).then_some("--set-gtid-purged=OFF"));
    match db.query("SHOW EVENTS", &[]) {
        Ok(_) => drop(command.arg("--events")),
        Err(_) => omitted.push(Omission::failed(
            "events, if any",
            "the account lacks the EVENT privilege",
        )),
    }
    if db.query(SEES_ROUTINES, &[])?.is_empty() {
        omitted.push(Omission::failed(
            "routines, if any",
            "the account has no privilege on them",
        ));
    }
    let versioned = db.query(VERSIONED_TABLES, &[])?;
    let versioned: Vec<_> = versioned.iter().map(|row| row[0].text()).collect();
    if !versioned.is_empty() {
        let names = listed(&versioned);
        omitted.push(Omission::inherent(format!(
            "the history of the system-versioned {names}"
        )));
    }
    // The dump program fails on a view that names a table or a column that is gone.
    for view in db.query("SHOW FULL TABLES WHERE table_type = 'VIEW'", &[])? {
        let view = view[0].text();
        let fields = format!("SHOW FIELDS FROM {}", Dialect::Mysql.quote(&view));
        if (db.query(&fields, &[])).is_err_and(|it| it.message.ends_with(INVALID_VIEW)) {
            command.arg(format!("--ignore-table={}.{view}", url.name));
            omitted.push(Omission::inherent(format!(
                "the view {view}, which is invalid"
            )));
        }
    }
    if scope == Scope::Application {
        let ignore = |name| format!("--ignore-table={}._basic_agent_{name}", url.name);
        command.args(["state", "shadow", "links", "outbox"].map(ignore));
    }
    let collation = db.scalar("SELECT @@collation_database", &[])?.text();
    let collation = Dialect::Mysql.quote(&collation);
    writeln!(file, "ALTER DATABASE DEFAULT COLLATE {collation};")?;
    command.args(["--", &url.name]);
    program::run(&command, Stdio::null(), file.try_clone()?)?;
    Ok(omitted)
}

/// Saves the database to `before`, and replaces it.
pub(super) fn load(url: &DatabaseUrl, dump: &mut File, before: &mut File) -> Result<()> {
    self::dump(url, Scope::Everything, before)?;
    before.sync_all()?;
    drop_tables(url)?;
    let Err(error) = feed(url, dump) else {
        return Ok(());
    };
    Err(match drop_tables(url).and_then(|()| feed(url, before)) {
        Ok(()) => error,
        Err(undoing) => Error::new(
            Code::Other,
            format!("{error}; the database is incomplete, because undoing it failed too: {undoing}"),
        )
        .next("repeat the restore with --all --force; any former data is in database/before-restore-*.sql in the agent's data directory"),
    })
}

/// Routines and events stay, because the account may be unable to save them. A dump replaces those that it has.
fn drop_tables(url: &DatabaseUrl) -> Result<()> {
    let mut db = engine::connect(url)?;
    db.batch("SET lock_wait_timeout = 30")?;
    let all = db.query("SHOW FULL TABLES", &[])?;
    let (views, tables): (Vec<_>, Vec<_>) = all.iter().partition(|row| row[1].text() == "VIEW");
    // One statement gets all its locks before it drops anything.
    for (kind, rows) in [("TABLE", tables), ("VIEW", views)] {
        if !rows.is_empty() {
            let names = joined(rows, ", ", |row| Dialect::Mysql.quote(&row[0].text()));
            db.batch(&format!("DROP {kind} {names}"))?;
        }
    }
    Ok(())
}

fn feed(url: &DatabaseUrl, dump: &mut File) -> Result<()> {
    dump.rewind()?;
    let (mut command, is_mariadb) = client(url, "mariadb", "mysql")?;
    command.args(["--binary-mode", "--comments"]);
    command.args(is_mariadb.then_some("--loose-skip-print-query-on-error"));
    command.arg(format!("--database={}", url.name));
    program::run(&command, dump.try_clone()?, Stdio::null()).map(drop)
}

/// Also returns whether the server is MariaDB. A program for the other product or for an older
/// version would silently skip what it does not know.
fn client(url: &DatabaseUrl, mariadb: &str, mysql: &str) -> Result<(Program, bool)> {
    let server = ask(url, "SELECT VERSION()")?;
    let is_mariadb = server.contains("MariaDB");
    let name = if is_mariadb { mariadb } else { mysql };
    let own = program::run(
        program::command(name.as_ref()).arg("--version"),
        Stdio::null(),
        Stdio::piped(),
    )?;
    if !suits(&own, &server) {
        let message = format!("{name} is older than the server, {server}, or of another product");
        let error = Error::new(Code::Server, message);
        return Err(error.next("install the server's own client programs"));
    }
    let mut command = program::command(name.as_ref());
    command
        .args(["--no-defaults", "--default-character-set=utf8mb4"])
        .args(["--max-allowed-packet=1G", &format!("--user={}", url.user)])
        .envs(url.password()?.map(|password| ("MYSQL_PWD", password)));
    match url.host.starts_with('/') {
        true => command.arg(format!("--socket={}", url.host)),
        false => command
            .args(["--protocol=tcp", &format!("--host={}", url.host)])
            .arg(format!("--port={}", url.port)),
    };
    command.args(match (url.tls, is_mariadb) {
        (true, true) => &["--ssl", "--ssl-verify-server-cert"][..],
        (true, false) => &["--ssl-mode=VERIFY_IDENTITY"],
        (false, true) => &["--skip-ssl"],
        (false, false) => &[],
    });
    let ca_file = program::ca_file(url).filter(|_| url.tls);
    command.args(ca_file.map(|path| format!("--ssl-ca={}", path.display())));
    Ok((command, is_mariadb))
}

/// Whether the program with this `--version` text knows all features of the server.
fn suits(program: &str, server: &str) -> bool {
    let mut numbers = server.split('.').map(|part| part.parse().unwrap_or(0));
    let needed = [(); 2].map(|()| numbers.next().unwrap_or(0));
    let mut words = program.split_whitespace();
    let version = words.find(|word| word.matches('.').count() >= 2);
    program.contains("MariaDB") == server.contains("MariaDB")
        && version.is_some_and(|version| check_version("", version, needed).is_ok())
}

#[cfg(test)]
mod tests {
    use super::suits;

    #[test]
    fn a_program_must_be_of_the_servers_product_and_no_older() {
        let debian = "mariadb-dump  Ver 10.19 Distrib 10.11.6-MariaDB, for debian-linux-gnu";
        let newer = "mariadb-dump from 11.4.2-MariaDB, client 10.19 for Linux";
        let oracle = "mysqldump  Ver 8.4.0 for Linux on x86_64";
        for program in [debian, newer] {
            assert!(suits(program, "10.11.9-MariaDB-0+deb12u1"));
            assert!(!suits(program, "8.0.36"));
        }
        assert!(!suits(debian, "11.4.2-MariaDB"));
        assert!(suits(oracle, "8.0.36") && !suits(oracle, "9.1.0"));
    }
}
