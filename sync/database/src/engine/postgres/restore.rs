//! Dumps each database. A restore loads each dump into a new database, and swaps all of those in one transaction.
//!
//! An old database is saved after the swap, when no client can reach it, so that copy has every commit.

use std::fs::File;
use std::process::Stdio;
use std::time::Duration;

use async_trait::async_trait;
use basic_database_types::{Code, Error, Omission};
use tokio::time::sleep;
use tokio_postgres::Client;

use super::session::{OPTIONS, connect};
use super::{Postgres, USER_OBJECTS, column, identifier};
use crate::Result;
use crate::engine::script::{Part, Replacement, SavedCopy, WholeServer, Writer};
use crate::process::tool::Tool;

/// The start of the names of the databases that are being loaded.
const STAGING: &str = "basic_agent_restore";
/// Whether a row of `pg_database` is such a database.
const IS_STAGING: &str = "datname ~ '^basic_agent_restore(_[0-9]+)?$'";
/// The key of the advisory lock that allows one restore at a time.
const LOCK: i64 = 0x4241_7265_7374_6f72;
const TERMINATE_INTERVAL: Duration = Duration::from_millis(20);
/// Every server has these databases. A backup has them only if they have [`USER_OBJECTS`].
const BUILT_IN: [&str; 2] = ["postgres", "template1"];

/// A database that a restore replaces or creates.
pub(super) struct Target {
    name: String,
    /// See [`crate::engine::script::Definitions::database`].
    pub(super) statements: Vec<(String, String)>,
    pub(super) dump: File,
    pub(super) saved: SavedCopy,
}

/// A database that has been loaded under another name.
struct Staged {
    name: String,
    staging: String,
    /// The name that the present database gets, if there is one.
    old: Option<String>,
    saved: SavedCopy,
}

#[async_trait]
impl WholeServer for Postgres {
    async fn dump_all(&self, script: &mut Writer<'_>) -> Result<Vec<Omission>> {
        let own = self.config.endpoint().name;
        let sql = format!(
            "SELECT datname FROM pg_database WHERE datname <> 'template0' AND NOT {IS_STAGING} ORDER BY 1"
        );
        let names = column(&self.administer().await?, &sql).await?;
        let mut omitted = Vec::new();
        for name in names.iter().filter(|name| *name != own) {
            // A database that cannot be read must not cost the others.
            if let Err(error) = self.dump_other(name, script).await? {
                omitted.push(Omission::failed(format!("the database {name}"), error));
            }
        }
        script
            .add_dump(|file| self.dump_database(own, file))
            .await?;
        Ok(omitted)
    }
}

impl Postgres {
    pub(super) async fn dump_database(&self, name: &str, file: File) -> Result<()> {
        let dump = self.relay_client("pg_dump")?.args(["--encoding=UTF8"]);
        let dump = dump.variable("PGDATABASE", Some(name.to_owned()));
        dump.spawn(Stdio::null(), file)?.finish().await.map(drop)
    }

    /// The outer error is the script's, and the inner one the database's.
    async fn dump_other(&self, name: &str, script: &mut Writer<'_>) -> Result<Result<()>> {
        let statements = async {
            if BUILT_IN.contains(&name) && !self.has_any(name, USER_OBJECTS).await? {
                return Ok(None);
            }
            self.read_statements(name).await.map(Some)
        };
        let statements = match statements.await {
            Ok(Some(statements)) => statements,
            outcome => return Ok(outcome.map(drop)),
        };
        let part = Part::Database {
            name: name.to_owned(),
            statements,
        };
        let adding = script.add_part(&part, |file| self.dump_database(name, file));
        Ok(adding.await?)
    }

    pub(super) async fn replace_database(&self, new: Replacement<'_>) -> Result<Vec<String>> {
        let admin = self.administer().await?;
        if column(&admin, &format!("SELECT pg_try_advisory_lock({LOCK})")).await? != ["t"] {
            return Err(Error::new(Code::Busy, "another restore is running").next("wait for it"));
        }
        // An interrupted restore may have left some.
        drop_staged(&admin).await?;
        let replaced = self.stage_and_swap(&admin, new).await;
        if replaced.is_err() {
            // The next restore drops them otherwise.
            let _ = drop_staged(&admin).await;
        }
        replaced
    }

    async fn stage_and_swap(&self, admin: &Client, new: Replacement<'_>) -> Result<Vec<String>> {
        let present = column(admin, "SELECT datname FROM pg_database").await?;
        let time = jiff::Timestamp::now().as_millisecond();
        let mut in_place = None;
        let mut staged = Vec::new();
        for (index, target) in self.targets(new).await?.into_iter().enumerate() {
            if target.name == "postgres" {
                in_place = Some(target);
                continue;
            }
            let staging = format!("{STAGING}_{index}");
            let loading = self.stage(admin, &staging, &target.statements, target.dump);
            loading.await.map_err(|error| {
                let message = format!("the database {}: {}", target.name, error.message);
                Error::new(error.code, message)
                    .next("correct that, and repeat the restore; the database is as it was")
            })?;
            let old = format!("basic_agent_replaced_{time}_{index}");
            staged.push(Staged {
                old: present.contains(&target.name).then_some(old),
                name: target.name,
                staging,
                saved: target.saved,
            });
        }
        let is_partial = in_place.is_some();
        let mut omitted = match in_place {
            Some(target) => self.replace_in_place(target).await?,
            None => Vec::new(),
        };
        self.swap(admin, &staged).await.map_err(|error| {
            // This code says that the restore is unfinished.
            let code = if is_partial {
                Code::MissingObjects
            } else {
                error.code
            };
            Error::new(code, error.message).next("correct that, and repeat the restore")
        })?;
        for Staged { old, saved, .. } in &staged {
            if let Some(old) = old
                && let Err(error) = self.save_and_drop(admin, old, saved).await
            {
                omitted.push(format!(
                    "free space: the replaced database remains on the server as {old}, because {error}"
                ));
            }
        }
        Ok(omitted)
    }

    async fn targets(&self, new: Replacement<'_>) -> Result<Vec<Target>> {
        let mut targets = vec![Target {
            name: self.config.endpoint().name.to_owned(),
            statements: new.wanted.unwrap_or(new.current).database.clone(),
            dump: new.script,
            saved: new.saved.clone(),
        }];
        for (index, other) in new.others.into_iter().enumerate() {
            targets.push(Target {
                saved: new.saved.of_other(index, &other.name),
                dump: other.dump.extract(&self.config.directory).await?,
                name: other.name,
                statements: other.statements,
            });
        }
        Ok(targets)
    }

    async fn save_and_drop(&self, admin: &Client, old: &str, saved: &SavedCopy) -> Result<()> {
        if self.has_any(old, USER_OBJECTS).await? {
            saved.write(|file| self.dump_database(old, file)).await?;
        }
        drop_database(admin, old).await
    }

    /// Whether the query returns a row in that database.
    async fn has_any(&self, database: &str, sql: &str) -> Result<bool> {
        let url = self.config.endpoint();
        let client = connect(&self.config, url.host, url.port, database).await?;
        Ok(!column(&client, sql).await?.is_empty())
    }

    /// Runs its input. The database's own settings, such as a read-only default, do not affect it.
    pub(super) fn loader(&self, database: &str) -> Result<Tool> {
        let options = [
            "-Xq",
            "--set=ON_ERROR_STOP=1",
            "--set=VERBOSITY=terse",
            "--file=-",
        ];
        Ok((self.relay_client("psql")?.args(options))
            .variable("PGDATABASE", Some(database.to_owned()))
            .variable("PGOPTIONS", Some(OPTIONS.to_owned())))
    }

    async fn administer(&self) -> Result<Client> {
        let url = self.config.endpoint();
        let client = connect(&self.config, url.host, url.port, "postgres").await?;
        column(&client, "SET standard_conforming_strings = on").await?;
        Ok(client)
    }

    async fn stage(
        &self,
        admin: &Client,
        staging: &str,
        statements: &[(String, String)],
        dump: File,
    ) -> Result<()> {
        for (before, after) in statements {
            column(admin, &format!("{before} {staging} {after}")).await?;
        }
        let load = self.loader(staging)?.args(["--single-transaction"]);
        load.spawn(dump, Stdio::null())?.finish().await?;
        // A dump has no statistics, and the app's first queries would be planned without them.
        let url = self.config.endpoint();
        let client = connect(&self.config, url.host, url.port, staging).await?;
        if let Err(error) = column(&client, "ANALYZE").await {
            tracing::warn!(%error, "the restored database has no statistics yet");
        }
        Ok(())
    }

    /// A rename keeps new clients waiting, and needs those that are connected to leave within five seconds.
    async fn swap(&self, admin: &Client, staged: &[Staged]) -> Result<()> {
        // Several statements in one query are one transaction.
        let mut sql =
            "SET LOCAL synchronous_commit = on; SET LOCAL lock_timeout = '30s';".to_owned();
        let mut names = Vec::new();
        for database in staged {
            let name = identifier(&database.name);
            let aside = database.old.iter();
            sql.extend(aside.map(|old| format!("ALTER DATABASE {name} RENAME TO {old};")));
            sql.extend([
                "ALTER DATABASE ",
                &database.staging,
                " RENAME TO ",
                &name,
                ";",
            ]);
            names.extend([&database.name, &database.staging]);
        }
        let other = self.administer().await?;
        let terminate = async {
            let sql = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname::text = ANY ($1)";
            loop {
                if let Err(error) = other.execute(sql, &[&names]).await {
                    return error;
                }
                sleep(TERMINATE_INTERVAL).await;
            }
        };
        let mut renaming = std::pin::pin!(column(admin, &sql));
        tokio::select! {
            biased;
            renamed = &mut renaming => renamed.map(drop),
            _ = terminate => renaming.await.map(drop),
        }
    }
}

async fn drop_staged(admin: &Client) -> Result<()> {
    let sql = format!("SELECT datname FROM pg_database WHERE {IS_STAGING}");
    for name in column(admin, &sql).await? {
        drop_database(admin, &name).await?;
    }
    Ok(())
}

/// The name is one of this module's, which need no quotes.
async fn drop_database(admin: &Client, name: &str) -> Result<()> {
    // A template cannot be dropped. A drop that was interrupted has left a database that cannot be altered.
    let _ = column(admin, &format!("ALTER DATABASE {name} IS_TEMPLATE false")).await;
    let sql = format!("DROP DATABASE IF EXISTS {name} WITH (FORCE)");
    column(admin, &sql).await.map(drop)
}
