//! Saves the URL's database and loads a dump in its place.
//!
//! No lock lasts from a dump's snapshot to `DROP DATABASE`. So the tables are first renamed in one statement, which
//! waits for open transactions and makes later ones fail. The saved script gives them their names back.

use std::fs::File;
use std::io::Write as _;
use std::process::Stdio;

use basic_sql::{Code, Error};

use super::session::Connection;
use super::{Mysql, identifier, literal};
use crate::Result;
use crate::engine::Session as _;
use crate::engine::script::Replacement;
use crate::process::tool::Tool;

/// Leaves room for the suffix of a foreign key's generated name, within 64 characters.
const NAME_CHARS_MAX: usize = 50;
const VIEWS: &str = "SELECT table_name FROM information_schema.views WHERE table_schema =";

impl Mysql {
    /// Appends a dump without the views in `ignored`.
    pub(super) async fn dump_database(&self, ignored: &[String], file: File) -> Result<()> {
        let name = self.config.endpoint().name;
        let ignored = ignored
            .iter()
            .map(|view| format!("--ignore-table={name}.{view}"));
        let dump = self.relay_dumper()?.args(ignored);
        let dump = dump.args(["--add-drop-database", "--databases", "--", name]);
        dump.spawn(Stdio::null(), file)?.finish().await.map(drop)
    }

    /// The views that name a table, a column or a function that is gone. The dump program would fail on each.
    pub(super) async fn invalid_views(&self) -> Result<Vec<String>> {
        let url = self.config.endpoint();
        let session = Connection::open(self, url.host, url.port).await?;
        let mut invalid = Vec::new();
        for view in session
            .column(&format!("{VIEWS} {}", literal(url.name)))
            .await?
        {
            let sql = format!(
                "SHOW FIELDS FROM {}.{}",
                identifier(url.name),
                identifier(&view)
            );
            match session.rows(&sql).await {
                Ok(_) => {}
                Err(error) if matches!(error.code, Code::Connection | Code::Busy) => {
                    return Err(error);
                }
                Err(_) => invalid.push(view),
            }
        }
        Ok(invalid)
    }

    pub(super) async fn replace_database(&self, new: Replacement<'_>) -> Result<()> {
        let url = self.config.endpoint();
        let session = Connection::open(self, url.host, url.port).await?;
        if session
            .column("SELECT GET_LOCK('basic_agent_restore', 0)")
            .await?
            != ["1"]
        {
            return Err(Error::new(Code::Busy, "another restore is running").next("wait for it"));
        }
        let tables = session.tables().await?;
        if !tables.is_empty() {
            self.save(&session, &tables, &new).await?;
        }
        let load = self.log_in(self.client()?, url.host, url.port)?;
        let loaded = load.spawn(new.script, Stdio::null())?.finish().await;
        // Unlike all errors before it, this one leaves a part of the tables.
        let loaded = loaded.map_err(|error| Error::new(Code::MissingObjects, error.message));
        loaded.map(drop).map_err(|error| match tables.is_empty() {
            true => error.next("repeat the restore with --all --force"),
            false => error.next(format!(
                "repeat the restore; the database as it was before is in {}",
                new.saved.path.display()
            )),
        })
    }

    async fn save(
        &self,
        session: &Connection,
        tables: &[String],
        new: &Replacement<'_>,
    ) -> Result<()> {
        let name = self.config.endpoint().name;
        let views = session
            .column(&format!("{VIEWS} {}", literal(name)))
            .await?;
        // A view cannot be dumped without its tables. One that is invalid already must not prevent the restore.
        let options = [
            "--force",
            "--no-data",
            "--skip-routines",
            "--skip-events",
            "--",
            name,
        ];
        let definitions = match views.is_empty() {
            true => String::new(),
            false => {
                self.relay_dumper()?
                    .args(options)
                    .args(&views)
                    .output()
                    .await?
            }
        };
        let (away, back) = renames(tables, jiff::Timestamp::now().as_second());
        let prepare = format!("USE {}; SET lock_wait_timeout = 30", identifier(name));
        session.run(&prepare).await?;
        (session.change(&away).await).map_err(|error| {
            error.next("end the transactions that use the tables, and repeat the restore")
        })?;
        let (views, script) = (&views, format!("\n{back};\n{definitions}"));
        let saving = new.saved.write(|mut file| async move {
            self.dump_database(views, file.try_clone()?).await?;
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

    fn relay_dumper(&self) -> Result<Tool> {
        let url = self.config.endpoint();
        let dump = self.dumper(url.host, url.port)?;
        let dump = dump.args(["--single-transaction"]);
        Ok(dump.args((!self.is_mariadb).then_some("--set-gtid-purged=OFF")))
    }
}

/// The statements that set the tables aside, and that put them back.
fn renames(tables: &[String], time: i64) -> (String, String) {
    let pairs = tables.iter().enumerate().map(|(index, table)| {
        let aside = format!("replaced_{time:x}_{index}_{table}");
        let aside = String::from_iter(aside.chars().take(NAME_CHARS_MAX));
        let (table, aside) = (identifier(table), identifier(aside.trim_end()));
        (format!("{table} TO {aside}"), format!("{aside} TO {table}"))
    });
    let (away, back): (Vec<_>, Vec<_>) = pairs.unzip();
    let statement = |pairs: Vec<String>| format!("RENAME TABLE {}", pairs.join(", "));
    (statement(away), statement(back))
}
