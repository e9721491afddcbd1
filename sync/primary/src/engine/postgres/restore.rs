//! Loads a dump into a new database, and swaps that with the URL's in one transaction.
//!
//! The old database is saved after the swap, when no client can reach it, so that copy has every commit.

use std::fs::File;
use std::process::Stdio;
use std::time::Duration;

use basic_sql::{Code, Error};
use tokio::time::sleep;
use tokio_postgres::Client;

use super::session::{OPTIONS, TABLES, column, connect};
use super::{Postgres, identifier};
use crate::Result;
use crate::engine::script::Replacement;
use crate::process::tool::Tool;

/// The database that is being loaded.
const STAGING: &str = "basic_agent_restore";
/// The key of the advisory lock that allows one restore at a time.
const LOCK: i64 = 0x4241_7265_7374_6f72;
const TERMINATE_INTERVAL: Duration = Duration::from_millis(20);

impl Postgres {
    pub(super) async fn dump_database(&self, name: &str, file: File) -> Result<()> {
        let dump = self.relay_client("pg_dump")?.args(["--encoding=UTF8"]);
        let dump = dump.variable("PGDATABASE", Some(name.to_owned()));
        dump.spawn(Stdio::null(), file)?.finish().await.map(drop)
    }

    pub(super) async fn replace_database(&self, new: Replacement<'_>) -> Result<Vec<String>> {
        let (admin, saved) = (self.administer().await?, new.saved);
        if column(&admin, &format!("SELECT pg_try_advisory_lock({LOCK})")).await? != ["t"] {
            return Err(Error::new(Code::Busy, "another restore is running").next("wait for it"));
        }
        if self.config.endpoint().name == "postgres" {
            return self.replace_in_place(new).await;
        }
        let old = format!(
            "basic_agent_replaced_{}",
            jiff::Timestamp::now().as_millisecond()
        );
        // An interrupted restore may have left one.
        drop_database(&admin, STAGING).await?;
        if let Err(error) = self.stage(&admin, new).await {
            // The next restore drops it otherwise.
            let _ = drop_database(&admin, STAGING).await;
            return Err(
                error.next("correct that, and repeat the restore; the database is as it was")
            );
        }
        if let Err(error) = self.swap(&admin, &old).await {
            let _ = drop_database(&admin, STAGING).await;
            return Err(error.next("correct that, and repeat the restore"));
        }
        let saving = async {
            let url = self.config.endpoint();
            let client = connect(&self.config, url.host, url.port, &old).await?;
            if !column(&client, &format!("{TABLES} ANY ('{{p,u}}') LIMIT 1"))
                .await?
                .is_empty()
            {
                saved.write(|file| self.dump_database(&old, file)).await?;
            }
            drop_database(&admin, &old).await
        };
        let kept = |error| {
            format!(
                "free space: the replaced database remains on the server as {old}, because {error}"
            )
        };
        Ok(saving.await.err().map(kept).into_iter().collect())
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

    async fn stage(&self, admin: &Client, new: Replacement<'_>) -> Result<()> {
        for (before, after) in &new.wanted.unwrap_or(new.current).database {
            column(admin, &format!("{before} {STAGING} {after}")).await?;
        }
        let load = self.loader(STAGING)?.args(["--single-transaction"]);
        load.spawn(new.script, Stdio::null())?.finish().await?;
        // A dump has no statistics, and the app's first queries would be planned without them.
        let url = self.config.endpoint();
        let client = connect(&self.config, url.host, url.port, STAGING).await?;
        if let Err(error) = column(&client, "ANALYZE").await {
            tracing::warn!(%error, "the restored database has no statistics yet");
        }
        Ok(())
    }

    /// A rename keeps new clients waiting, and needs those that are connected to leave within five seconds.
    async fn swap(&self, admin: &Client, old: &str) -> Result<()> {
        let (name, other) = (self.config.endpoint().name, self.administer().await?);
        let terminate = async {
            let sql = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname::text IN ($1, $2)";
            loop {
                if let Err(error) = other.execute(sql, &[&name, &STAGING]).await {
                    return error;
                }
                sleep(TERMINATE_INTERVAL).await;
            }
        };
        // Several statements in one query are one transaction.
        let sql = format!(
            "SET LOCAL synchronous_commit = on; SET LOCAL lock_timeout = '30s'; \
            ALTER DATABASE {name} RENAME TO {old}; ALTER DATABASE {STAGING} RENAME TO {name}",
            name = identifier(name)
        );
        let mut renaming = std::pin::pin!(column(admin, &sql));
        tokio::select! {
            biased;
            renamed = &mut renaming => renamed.map(drop),
            _ = terminate => renaming.await.map(drop),
        }
    }
}

async fn drop_database(admin: &Client, name: &str) -> Result<()> {
    let sql = format!("DROP DATABASE IF EXISTS {name} WITH (FORCE)");
    column(admin, &sql).await.map(drop)
}
