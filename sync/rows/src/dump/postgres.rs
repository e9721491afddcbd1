//! `pg_dump` and `psql`.
//!
//! `pg_dump` cannot leave out single triggers. So a dump defines the agent's schema without its rows,
//! and the transaction that loads the dump drops that schema together with the capture triggers.

use std::fs::File;
use std::path::PathBuf;
use std::process::Stdio;

use basic_database_types::DatabaseUrl;
use basic_os::program::Program;

use super::{Scope, ask, program};
use crate::error::Result;

const UNINSTALL: &str =
    "SET client_min_messages = error; DROP SCHEMA IF EXISTS _basic_agent CASCADE";
/// A dump expects the schema `public` of a new database.
const EMPTY: &str = "DO $$ DECLARE name text; \
    owner text := (SELECT nspowner::regrole::text FROM pg_namespace WHERE nspname = 'public'); BEGIN \
    FOR name IN SELECT nspname FROM pg_namespace WHERE nspname !~ '^pg_' AND nspname <> 'information_schema' LOOP \
    EXECUTE format('DROP SCHEMA IF EXISTS %I CASCADE', name); END LOOP; \
    PERFORM lo_unlink(oid) FROM pg_largeobject_metadata; \
    EXECUTE format('CREATE SCHEMA public AUTHORIZATION %s; GRANT %s ON SCHEMA public TO PUBLIC', \
    coalesce(owner, 'CURRENT_USER'), \
    CASE WHEN current_setting('server_version_num')::int < 150000 THEN 'ALL' ELSE 'USAGE' END); END $$";

pub(super) fn dump(url: &DatabaseUrl, scope: Scope, file: &File) -> Result<()> {
    let mut command = client("pg_dump", url)?;
    command.args(["--encoding=UTF8", "--lock-wait-timeout=60s"]);
    if scope == Scope::Application {
        command.arg("--exclude-table-data=_basic_agent.*");
    }
    command.args(["--no-publications", "--no-subscriptions"]);
    program::run(&command, Stdio::null(), file.try_clone()?).map(drop)
}

/// With `before`, the database is saved there and emptied first.
pub(super) fn load(url: &DatabaseUrl, dump: &File, before: Option<&File>) -> Result<()> {
    let mut command = client("psql", url)?;
    command.args(["-Xq", "--single-transaction", "--set=ON_ERROR_STOP=1"]);
    command.args(["--set=VERBOSITY=terse", "-c", "SET lock_timeout = '30s'"]);
    command.args(["-c", UNINSTALL]);
    if let Some(before) = before {
        self::dump(url, Scope::Everything, before)?;
        before.sync_all()?;
        command.args(["-c", EMPTY]);
    }
    command.args(["--file=-", "-c", UNINSTALL]);
    program::run(&command, dump.try_clone()?, Stdio::null()).map(drop)
}

/// Prefers the server's own version: an older `pg_dump` refuses, and a newer one may write SQL that it rejects.
fn client(name: &str, url: &DatabaseUrl) -> Result<Program> {
    let major = ask(
        url,
        "SELECT (current_setting('server_version_num')::int / 10000)::text",
    )?;
    let packaged = ["/usr/lib/postgresql/", "/usr/pgsql-"]
        .map(|prefix| PathBuf::from(format!("{prefix}{major}/bin/{name}")));
    let found = packaged.into_iter().find(|path| path.is_file());
    let mut command = program::command(&found.unwrap_or_else(|| name.into()));
    command
        .arg("--no-password")
        .envs([("PGHOST", &url.host), ("PGPORT", &url.port.to_string())])
        .envs([("PGUSER", &url.user), ("PGDATABASE", &url.name)])
        .envs(url.password()?.map(|password| ("PGPASSWORD", password)))
        .env("PGCONNECT_TIMEOUT", "10")
        .env("PGSSLMODE", if url.tls { "verify-full" } else { "disable" })
        .envs(program::ca_file(url).map(|path| ("PGSSLROOTCERT", path)));
    Ok(command)
}
