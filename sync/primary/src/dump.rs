//! Backups of the URL's database, as the output of the engine's own dump program between two marker lines.

use std::collections::BTreeSet;
use std::fs::{DirBuilder, File};
use std::io::{Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::process::Stdio;
use std::sync::Arc;

use basic_sql::{Code, Error, Outcome};

use crate::engine::{Engine, Session};
use crate::{Primary, Result};

const TRAILER: &str = "\n-- End of the Basic Agent dump\n";

impl Primary {
    /// Returns what the dump lacks.
    pub(crate) async fn dump(&self, mut file: &File) -> Result<Vec<String>> {
        let (engine, session) = self.writer_session().await?;
        let mut others = session.databases().await?;
        others.remove(self.0.config.endpoint().name);
        file.write_all(self.header().as_bytes())?;
        for tool in engine.dump()? {
            tool.spawn(Stdio::null(), file.try_clone()?)?
                .finish()
                .await?;
        }
        file.write_all(TRAILER.as_bytes())?;
        let omitted = |name| format!("the database {name} on the same server");
        Ok(others.iter().map(omitted).collect())
    }

    pub(crate) async fn load(&self, mut dump: File, delete_newer: bool) -> Result<Outcome> {
        self.check(&mut dump)?;
        let (engine, session) = self.writer_session().await?;
        let has_tables = !session.tables().await?.is_empty();
        if has_tables && !delete_newer {
            return Err(self::has_tables());
        }
        session.create_database().await?;
        let directory = &self.0.config.directory;
        let saved = directory.join(format!(
            "before-restore-{}.sql",
            crate::directory::timestamp()
        ));
        if has_tables {
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(directory)?;
            let file = File::options()
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(&saved)?;
            self.dump(&file).await?;
            file.sync_all()?;
        }
        let saved = has_tables.then_some(saved);
        // A client that disconnects must not end it halfway.
        let loading = tokio::spawn(engine.load()?.spawn(dump, Stdio::null())?.finish());
        let loaded = loading
            .await
            .map_err(|error| Error::new(Code::Other, error.to_string()))?;
        loaded.map_err(|error| match &saved {
            Some(path) => error.next(format!(
                "repeat the restore; the database as it was before is in {}",
                path.display()
            )),
            None => error.next("repeat the restore with --all --force"),
        })?;
        let tables = BTreeSet::from_iter(session.tables().await?);
        Ok(Outcome { tables, saved })
    }

    /// A session through this node's relay.
    pub(crate) async fn writer_session(&self) -> Result<(Arc<dyn Engine>, Arc<dyn Session>)> {
        self.admit().await?;
        let engine = {
            let view = self.view();
            view.listening.clone().transpose()?;
            let starting = || Error::new(Code::Busy, "this node's database is starting");
            (view.local.engine.clone())
                .ok_or_else(|| view.local.failure.clone().unwrap_or_else(starting))?
        };
        let url = self.0.config.endpoint();
        let session = engine.connect_to(url.host, url.port).await?;
        Ok((engine, session))
    }

    fn header(&self) -> String {
        let url = self.0.config.endpoint();
        match url.is_postgres {
            true => "-- Basic Agent dump 1 of PostgreSQL\n".to_owned(),
            // MySQL's dump names the database.
            false => format!(
                "-- Basic Agent dump 1 of the MySQL database {:?}\n",
                url.name
            ),
        }
    }

    fn check(&self, dump: &mut File) -> Result<()> {
        let mut has = |at, text: &str| {
            let mut found = vec![0; text.len()];
            dump.seek(at)
                .and_then(|_| dump.read_exact(&mut found))
                .is_ok()
                && found == text.as_bytes()
        };
        if !has(SeekFrom::Start(0), &self.header()) {
            return Err(Error::new(
                Code::Invalid,
                "the backup is of another topology, engine or database name",
            )
            .next("restore it with the [database] settings that it was made with"));
        } else if !has(SeekFrom::End(-(TRAILER.len() as i64)), TRAILER) {
            return Err(
                Error::new(Code::Invalid, "the backup's database is truncated")
                    .next("use another backup"),
            );
        }
        Ok(dump.rewind()?)
    }
}

pub(crate) fn has_tables() -> Error {
    Error::new(
        Code::Invalid,
        "a restore replaces the whole database, and this one has tables",
    )
    .next("use --all --force, or --as-new --delete-newer; the current database is saved to a file first")
}
