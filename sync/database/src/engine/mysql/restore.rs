//! Dumps all databases in one snapshot. A restore saves the databases that the dump has, and loads it in their place.
//!
//! No lock lasts from a dump's snapshot to `DROP DATABASE`. So the tables are first renamed in one statement, which
//! waits for open transactions and makes later ones fail. The saved script gives them their names back.

use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::process::Stdio;

use async_trait::async_trait;
use basic_database_types::{Code, Error, Omission};

use super::continuous::size;
use super::session::Connection;
use super::{Mysql, identifier, literal};
use crate::Result;
use crate::data::directory::Directory;
use crate::engine::log_stream::Sink;
use crate::engine::script::{Part, Replacement, SavedCopy, WholeServer, Writer};
use crate::engine::{LOOPBACK, Session as _};
use crate::process::tool::Tool;

/// Leaves room for the suffix of a foreign key's generated name, within 64 characters.
const NAME_CHARS_MAX: usize = 50;
/// MariaDB lists a directory such as `lost+found` as a database, with this prefix.
const NO_DATABASE: &str = "#mysql50#";
const VIEWS: &str = "'VIEW'";
const TABLES: &str = "'BASE TABLE', 'SYSTEM VERSIONED'";
/// A dump rounds a FLOAT without a scale to six digits, and lacks the history of a versioned table.
const INEXACT_TABLES: &str = "SELECT table_schema, table_name FROM information_schema.columns \
    WHERE data_type = 'float' AND numeric_scale IS NULL \
    UNION SELECT table_schema, table_name FROM information_schema.tables WHERE table_type = 'SYSTEM VERSIONED'";

/// The names of a database and of a table or a view in it.
type Qualified = [String; 2];

#[async_trait]
impl WholeServer for Mysql {
    async fn inexact_tables(&self) -> Result<Vec<Qualified>> {
        let session = self.through_relay().await?;
        let databases = Vec::from_iter(session.databases().await?);
        let inexact = session.table(INEXACT_TABLES).await?;
        let mut tables = list(&session, &databases, TABLES).await?;
        tables.retain(|table| inexact.contains(table));
        Ok(tables)
    }

    async fn write_copy(&self, port: u16, to: Sink<'_>) -> Result<()> {
        self.require_space_for_second_copy()?;
        let session = Connection::open(self, LOOPBACK, port).await?;
        self.write_base_copy(&session, port, to).await
    }

    async fn dump_all(&self, script: &mut Writer<'_>) -> Result<Vec<Omission>> {
        let mut others = self.through_relay().await?.databases().await?;
        others.retain(|name| name != self.config.endpoint().name && !name.starts_with(NO_DATABASE));
        let others = Vec::from_iter(others);
        let mark = script.mark()?;
        let error = match self.dump_with(&others, script).await {
            Err(error) if !others.is_empty() => error,
            outcome => return outcome,
        };
        // A database that cannot be read must not cost the app's.
        script.discard_since(mark)?;
        let mut omitted = self.dump_with(&[], script).await?;
        let failed = |name| Omission::failed(format!("the database {name}"), &error);
        omitted.extend(others.iter().map(failed));
        Ok(omitted)
    }
}

impl Mysql {
    /// The base copy is copied into a temporary file in the agent's directory, which may be on the server's disk.
    fn require_space_for_second_copy(&self) -> Result<()> {
        let (place, data) = (&self.config.directory, &self.directory.path);
        let is_same_disk = place.metadata()?.dev() == data.metadata()?.dev();
        let bytes = size(data) * if is_same_disk { 2 } else { 1 };
        if Directory::open(place)?.has_space(bytes + bytes / 10) {
            return Ok(());
        }
        let (megabytes, place) = (bytes >> 20, place.display());
        let message = format!("an exact copy needs more than {megabytes} MiB in {place}");
        Err(Error::new(Code::Full, message).next("free space on that disk"))
    }

    /// Ends the script with a dump of the URL's database and of `others`.
    async fn dump_with(&self, others: &[String], script: &mut Writer<'_>) -> Result<Vec<Omission>> {
        let mut databases = vec![self.config.endpoint().name.to_owned()];
        for name in others {
            let part = Part::Database {
                name: name.clone(),
                statements: Vec::new(),
            };
            script.add_part(&part, |_| async { Ok(()) }).await??;
            databases.push(name.clone());
        }
        let invalid = invalid_views(&self.through_relay().await?, &databases).await?;
        let dumping = script.add_dump(|file| self.dump_databases(&databases, &invalid, file));
        dumping.await?;
        let describe = |[database, view]: &Qualified| {
            Omission::inherent(format!("the view {database}.{view}, which is invalid"))
        };
        Ok(invalid.iter().map(describe).collect())
    }

    /// Appends a dump of the URL's database, without the views in `ignored`.
    pub(super) async fn dump_database(&self, ignored: &[String], file: File) -> Result<()> {
        let own = self.config.endpoint().name.to_owned();
        let ignored = Vec::from_iter(ignored.iter().map(|view| [own.clone(), view.clone()]));
        self.dump_databases(&[own], &ignored, file).await
    }

    /// The [`invalid_views`] of the URL's database.
    pub(super) async fn invalid_views(&self) -> Result<Vec<String>> {
        let own = [self.config.endpoint().name.to_owned()];
        let invalid = invalid_views(&self.through_relay().await?, &own).await?;
        Ok(invalid.into_iter().map(|[_, view]| view).collect())
    }

    async fn dump_databases(
        &self,
        names: &[String],
        ignored: &[Qualified],
        file: File,
    ) -> Result<()> {
        let ignored = ignored
            .iter()
            .map(|[database, view]| format!("--ignore-table={database}.{view}"));
        let dump = self.relay_dumper()?.args(ignored);
        let dump = dump
            .args(["--add-drop-database", "--databases", "--"])
            .args(names);
        dump.spawn(Stdio::null(), file)?.finish().await.map(drop)
    }

    pub(super) async fn replace_database(&self, new: Replacement<'_>) -> Result<()> {
        let url = self.config.endpoint();
        let session = self.through_relay().await?;
        if session
            .column("SELECT GET_LOCK('basic_agent_restore', 0)")
            .await?
            != ["1"]
        {
            return Err(Error::new(Code::Busy, "another restore is running").next("wait for it"));
        }
        let mut databases = Vec::from_iter(session.databases().await?);
        databases
            .retain(|name| name == url.name || new.others.iter().any(|other| other.name == *name));
        let tables = list(&session, &databases, TABLES).await?;
        let used = session.used_databases().await?;
        let is_saved = databases.iter().any(|name| used.contains(name));
        if !tables.is_empty() {
            self.save(&session, &databases, &tables, new.saved).await?;
        } else if is_saved {
            let invalid = invalid_views(&session, &databases).await?;
            let dump = |file| self.dump_databases(&databases, &invalid, file);
            new.saved.write(dump).await?;
        }
        let load = self.log_in(self.client()?, url.host, url.port)?;
        let loaded = load.spawn(new.script, Stdio::null())?.finish().await;
        // Unlike all errors before it, this one leaves a part of the tables.
        let loaded = loaded.map_err(|error| Error::new(Code::MissingObjects, error.message));
        loaded.map(drop).map_err(|error| match is_saved {
            false => error.next("repeat the restore with --all --force"),
            true => error.next(format!(
                "repeat the restore; the database as it was before is in {}",
                new.saved.path.display()
            )),
        })
    }

    async fn save(
        &self,
        session: &Connection,
        databases: &[String],
        tables: &[Qualified],
        saved: &SavedCopy,
    ) -> Result<()> {
        let views = list(session, databases, VIEWS).await?;
        // A view cannot be dumped without its tables. One that is invalid already must not prevent the restore.
        let options = [
            "--force",
            "--no-data",
            "--skip-routines",
            "--skip-events",
            "--",
        ];
        let mut definitions = String::new();
        for group in views.chunk_by(|first, second| first[0] == second[0]) {
            let database = &group[0][0];
            let dump = self.relay_dumper()?.args(options).args([database]);
            let dump = dump.args(group.iter().map(|[_, view]| view));
            definitions.extend(["USE ", &identifier(database), ";\n", &dump.output().await?]);
        }
        let (away, back) = renames(tables, jiff::Timestamp::now().as_second());
        session.run("SET lock_wait_timeout = 30").await?;
        (session.change(&away).await).map_err(|error| {
            error.next("end the transactions that use the tables, and repeat the restore")
        })?;
        let (views, script) = (&views, format!("\n{back};\n{definitions}"));
        let saving = saved.write(|mut file| async move {
            self.dump_databases(databases, views, file.try_clone()?)
                .await?;
            Ok(file.write_all(script.as_bytes())?)
        });
        let Err(error) = saving.await else {
            return Ok(());
        };
        Err(match session.change(&back).await {
            Ok(()) => error.next("correct that, and repeat the restore; the database is as it was"),
            Err(_) => error.next(format!("repeat the restore, or undo it with: {back}")),
        })
    }

    async fn through_relay(&self) -> Result<Connection> {
        let url = self.config.endpoint();
        Connection::open(self, url.host, url.port).await
    }

    fn relay_dumper(&self) -> Result<Tool> {
        let url = self.config.endpoint();
        let dump = self.dumper(url.host, url.port)?;
        let dump = dump.args(["--single-transaction"]);
        Ok(dump.args((!self.is_mariadb).then_some("--set-gtid-purged=OFF")))
    }
}

/// The tables or views of these databases, grouped by database. `kinds` is a list in SQL.
async fn list(session: &Connection, databases: &[String], kinds: &str) -> Result<Vec<Qualified>> {
    let mut found = Vec::new();
    for database in databases {
        let sql = format!(
            "SELECT table_name FROM information_schema.tables WHERE table_schema = {} AND table_type IN ({kinds}) ORDER BY 1",
            literal(database)
        );
        let names = session.column(&sql).await?.into_iter();
        found.extend(names.map(|name| [database.clone(), name]));
    }
    Ok(found)
}

/// The views that name a table, a column or a function that is gone. The dump program would fail on each.
async fn invalid_views(session: &Connection, databases: &[String]) -> Result<Vec<Qualified>> {
    let mut invalid = Vec::new();
    for [database, view] in list(session, databases, VIEWS).await? {
        let sql = format!(
            "SHOW FIELDS FROM {}.{}",
            identifier(&database),
            identifier(&view)
        );
        match session.rows(&sql).await {
            Ok(_) => {}
            Err(error) if matches!(error.code, Code::Connection | Code::Busy) => return Err(error),
            Err(_) => invalid.push([database, view]),
        }
    }
    Ok(invalid)
}

/// The statements that set the tables aside, and that put them back.
fn renames(tables: &[Qualified], time: i64) -> (String, String) {
    let pairs = tables.iter().enumerate().map(|(index, [database, table])| {
        let aside = format!("replaced_{time:x}_{index}_{table}");
        let aside = String::from_iter(aside.chars().take(NAME_CHARS_MAX));
        let database = identifier(database);
        let table = format!("{database}.{}", identifier(table));
        let aside = format!("{database}.{}", identifier(aside.trim_end()));
        (format!("{table} TO {aside}"), format!("{aside} TO {table}"))
    });
    let (away, back): (Vec<_>, Vec<_>) = pairs.unzip();
    let statement = |pairs: Vec<String>| format!("RENAME TABLE {}", pairs.join(", "));
    (statement(away), statement(back))
}
