//! Verification, backup and restore of SQLite files. A backup is the database file itself.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Seek as _};
use std::path::Path;
use std::sync::Arc;

use basic_database_types::{Code, Error, Outcome, Plan};
use basic_os::saved;
use rusqlite::backup::{Backup, StepResult};

use super::source::{Snapshot, connect, value};
use super::store::{MAIN, Store};
use super::{blocking, reconciler};
use crate::engine::Contents;
use crate::{Config, Primary, Result};

/// Checks the URL's file, while the agent is stopped.
pub(crate) async fn examine(config: &Config) -> Result<Plan> {
    let (mut plan, path) = (
        crate::state::report::empty_plan(config, "SQLite"),
        config.sqlite_file().unwrap_or_default(),
    );
    plan.tables = blocking(move || match reconciler::contents(&path)? {
        Contents::Nothing => Ok(Vec::new()),
        _ => tables(&path),
    })
    .await?;
    Ok(plan)
}

impl Primary {
    /// A hash of each file.
    pub(crate) async fn page_checksums(
        &self,
        store: Arc<Store>,
    ) -> Result<BTreeMap<String, String>> {
        blocking(move || {
            let mut checksums = BTreeMap::new();
            store.read(None, |name, _, snapshot| {
                let mut hasher = blake3::Hasher::new();
                write_pages(snapshot, &mut hasher)?;
                let name = if name == MAIN { "the database" } else { name };
                checksums.insert(name.to_owned(), hasher.finalize().to_string());
                snapshot.is_valid()
            })?;
            Ok(checksums)
        })
        .await
    }

    pub(crate) async fn backup_pages(&self, file: &File) -> Result<()> {
        self.require_ready()?;
        let (store, file) = (self.0.store.clone(), file.try_clone()?);
        blocking(move || copy(&store, MAIN, &file)).await
    }

    /// Copies one committed state of a replicated SQLite file to an unnamed file. `name` is a
    /// directory's name, a slash and a path. Blocks.
    ///
    /// # Errors
    /// If the file is not replicated, or this node is not up to date.
    pub fn copy_sqlite_file(&self, name: &str) -> io::Result<File> {
        self.require_ready().map_err(io::Error::other)?;
        let (is_leading, found) = {
            let view = self.view();
            (view.own.is_leading(), view.found_files.clone())
        };
        if is_leading {
            self.0.store.capture(&found)?;
        }
        let mut file = tempfile::tempfile_in(&self.0.config.directory)?;
        copy(&self.0.store, name, &file)?;
        file.rewind().map(|()| file)
    }

    /// Whether this node reads the commits to a SQLite file in the directories. The call does not block.
    pub fn replicates_sqlite_file(&self, name: &str) -> bool {
        self.0.store.is_open(name)
    }

    /// Reports that a SQLite file in the directories was lost with its storage. If this node is the writer, a standby
    /// takes over, and this node copies its files. Blocks.
    pub fn report_lost_sqlite_file(&self, name: &str) {
        self.0.store.record_loss(name);
    }

    /// Runs `work`, which changes SQLite files as the app does, if this node is the writer. Blocks.
    ///
    /// # Errors
    /// If it is not, or `work` fails.
    pub fn change_sqlite_files(&self, work: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        if !self.view().own.is_leading() {
            return Err(io::Error::other(
                "only the writer can restore a SQLite file",
            ));
        }
        self.0.store.while_leading(work)
    }

    fn require_ready(&self) -> Result<()> {
        match self.view().own.state {
            basic_database_types::State::Ready => Ok(()),
            state => Err(Error::new(
                Code::Busy,
                format!("this node's database is {state}, so a backup would lack rows"),
            )
            .next("back up another node, or see `basic-agent database status`")),
        }
    }

    /// Replaces the writer's database in one transaction, which the standbys get like any other.
    pub(crate) async fn restore_pages(
        &self,
        store: Arc<Store>,
        mut backup: File,
        delete_newer: bool,
    ) -> Result<Outcome> {
        let permit = self.permit().await?;
        if permit.writer() != self.0.config.node {
            return Err(Error::new(
                Code::Invalid,
                "only the writer can restore a SQLite database",
            )
            .next(format!("run the command on {}", permit.writer())));
        }
        let (path, directory) = (store.path(MAIN)?, self.0.config.directory.clone());
        let target = path.clone();
        let has_tables =
            !blocking(move || super::copy::create(&target).and_then(|()| tables(&target)))
                .await?
                .is_empty();
        if has_tables && !delete_newer {
            return Err(crate::engine::script::has_tables());
        }
        let saved = has_tables
            .then(|| directory.join(format!("before-restore-{}.sqlite", saved::timestamp())));
        let before = saved.clone();
        let restore = move || {
            let staging = tempfile::tempdir_in(directory)?;
            let staged = staging.path().join("backup");
            backup
                .rewind()
                .and_then(|()| io::copy(&mut backup, &mut File::create(&staged)?))?;
            let from = connect(&staged)?;
            if backup.stream_position()? == 0
                || !value::<String>(&from, "PRAGMA quick_check(1)")
                    .is_ok_and(|verdict| verdict == "ok")
            {
                return Err(io::Error::other(
                    "the backup's database is damaged, or of another topology or engine",
                ));
            }
            let mut to = connect(&path)?;
            if let Some(before) = before {
                to.execute("VACUUM INTO ?1", [before.to_string_lossy()])
                    .map_err(io::Error::other)?;
            }
            match Backup::new(&from, &mut to).and_then(|backup| backup.step(-1)) {
                Ok(StepResult::Done) => tables(&path),
                Ok(_) => Err(io::Error::other("the app keeps the database locked")),
                Err(error) => Err(io::Error::other(error)),
            }
        };
        let tables = blocking(move || store.while_leading(restore))
            .await
            .map_err(|error| error.next("nothing was changed"))?;
        permit.acknowledged().await?;
        Ok(Outcome {
            tables: BTreeSet::from_iter(tables),
            saved,
        })
    }
}

fn copy(store: &Store, wanted: &str, mut file: &File) -> io::Result<()> {
    let mut is_copied = false;
    let (_, names) = store.read(None, |name, _, snapshot| {
        if name != wanted {
            return Ok(true);
        }
        is_copied = true;
        file.set_len(0).and_then(|()| file.rewind())?;
        write_pages(snapshot, &mut io::BufWriter::new(file))?;
        snapshot.is_valid()
    })?;
    if wanted == MAIN && !names.iter().any(|name| name == MAIN) && !store.awaits_main() {
        // The app has not created its database yet.
        let empty = tempfile::NamedTempFile::new_in(store.directory())?;
        (connect(empty.path())?.execute_batch("VACUUM")).map_err(io::Error::other)?;
        return io::copy(&mut empty.as_file(), &mut file).map(drop);
    }
    match is_copied {
        true => Ok(()),
        false => Err(io::Error::other("it is not replicated")),
    }
}

fn write_pages(snapshot: &Snapshot<'_>, output: &mut impl io::Write) -> io::Result<()> {
    let mut content = vec![0; snapshot.page_size];
    for page in 1..=snapshot.pages {
        snapshot.read(page, &mut content)?;
        output.write_all(&content)?;
    }
    output.flush()
}

fn tables(path: &Path) -> io::Result<Vec<String>> {
    let sql = "SELECT json_group_array(name) FROM sqlite_master WHERE type = 'table' AND name NOT LIKE 'sqlite\\_%' ESCAPE '\\'";
    Ok(serde_json::from_str(&value::<String>(
        &connect(path)?,
        sql,
    )?)?)
}
