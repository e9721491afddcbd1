//! Replaces the contents of the database `postgres`, which cannot be renamed because the agents are connected to it.
//!
//! One transaction locks the tables against writes, waits until they are saved, and loads the dump.

use std::io;
use std::process::Stdio;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::restore::Target;
use super::{Postgres, USER_OBJECTS};
use crate::Result;

/// Without a COMMIT, the end of the input undoes everything.
const LOCK: &str = r"BEGIN; SET synchronous_commit = on; SET client_min_messages = error; SET standard_conforming_strings = on;
    SET lock_timeout = '30s';
    SELECT 'LOCK ' || string_agg(oid::regclass::text, ', ') || ' IN EXCLUSIVE MODE' FROM pg_class
        WHERE relkind IN ('r', 'p') AND relpersistence <> 't' AND oid >= 16384 \gexec
";
/// Leaves what a new database has. Clients that wait for a table while they hold another would deadlock.
const EMPTY: &str = r"\o /dev/null
    SELECT pg_terminate_backend(pid) FROM pg_locks JOIN pg_database ON oid = database
        WHERE datname = current_database() AND relation >= 16384 AND pid <> pg_backend_pid();
    SELECT format('DROP PUBLICATION %I', pubname) FROM pg_publication \gexec
    SELECT format('DROP SCHEMA IF EXISTS %I CASCADE', nspname) FROM pg_namespace
        WHERE nspname !~ '^pg_' AND nspname <> 'information_schema' \gexec
    SELECT lo_unlink(oid) FROM pg_largeobject_metadata;
    CREATE SCHEMA public; COMMENT ON SCHEMA public IS 'standard public schema';
    SELECT CASE WHEN current_setting('server_version_num')::int < 150000 THEN 'GRANT ALL ON SCHEMA public TO PUBLIC'
        ELSE 'ALTER SCHEMA public OWNER TO pg_database_owner; GRANT USAGE ON SCHEMA public TO PUBLIC' END \gexec
    ALTER DATABASE postgres RESET ALL;
";

impl Postgres {
    pub(super) async fn replace_in_place(&self, new: Target) -> Result<Vec<String>> {
        let wanted = &new.statements;
        let current = self.read_statements("postgres").await?;
        let settings = wanted
            .iter()
            .filter(|(before, _)| before != "CREATE DATABASE");
        let settings = String::from_iter(
            settings.map(|(before, after)| format!("{before} postgres {after};\n")),
        );
        let mut psql = self
            .loader("postgres")?
            .args(["-At"])
            .spawn(Stdio::piped(), Stdio::piped())?;
        let pipes = psql
            .process
            .child
            .stdin
            .take()
            .zip(psql.process.child.stdout.take());
        let (mut input, mut output) = pipes.ok_or_else(|| io::Error::other("psql has no pipes"))?;
        let (saved, mut script, output) =
            (&new.saved, tokio::fs::File::from_std(new.dump), &mut output);
        let feeding = async move {
            let asking = format!("{LOCK}SELECT EXISTS ({USER_OBJECTS});\n");
            input.write_all(asking.as_bytes()).await?;
            if output.read_u8().await? == b't' {
                saved
                    .write(|file| self.dump_database("postgres", file))
                    .await?;
            }
            input
                .write_all(format!("{EMPTY}{settings}").as_bytes())
                .await?;
            tokio::io::copy(&mut script, &mut input).await?;
            Ok(input.write_all(b"\nCOMMIT;\n").await?)
        };
        let (fed, loaded): (Result<()>, _) = tokio::join!(feeding, psql.finish());
        (loaded.and(fed)).map_err(|error| error.next("correct that, and repeat the restore"))?;
        let locale = "the encoding, locale and tablespace of the database postgres, which keeps this server's";
        let differs = wanted.first() != current.first();
        Ok(differs.then(|| locale.to_owned()).into_iter().collect())
    }
}
