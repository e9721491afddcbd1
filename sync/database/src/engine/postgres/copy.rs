//! Makes a PostgreSQL data directory a standby of another server: by a new copy, or by a rewind.

use basic_database_types::{Code, Error};
use basic_os::paths;
use basic_os::saved;

use super::{OWN_SETTINGS, Postgres, SETTINGS_FILE, STANDBY_SIGNAL};
use crate::Result;
use crate::data::directory::{Directory, OWN_LOG};
use crate::engine::LOOPBACK;
use crate::process::tool::{self, Tool};

impl Postgres {
    pub(super) async fn base_backup(&self, port: u16, target: &Directory) -> Result<()> {
        let backup = self.client("pg_basebackup", LOOPBACK, port)?;
        let mut backup = (backup.option("pgdata", target.path.display())).args([
            "--checkpoint=fast",
            "--wal-method=stream",
            // The server may have no free slot, and `wal_keep_size` keeps the log.
            "--no-slot",
            "--no-manifest",
        ]);
        // The old directory keeps its log until it is deleted, so the new one goes inside or beside that.
        let link = self.directory.join("pg_wal");
        if let Some(mut disk) = link.canonicalize().ok().filter(|_| link.is_symlink()) {
            if disk
                .file_name()
                .is_some_and(|name| name.to_string_lossy().starts_with(OWN_LOG))
            {
                disk.pop();
            }
            backup = backup.option(
                "waldir",
                disk.join(format!("{OWN_LOG}{}", saved::timestamp()))
                    .display(),
            );
        }
        backup.run().await?;
        // The source may keep its settings elsewhere.
        for name in OWN_SETTINGS
            .into_iter()
            .filter(|name| !target.join(name).exists())
        {
            if let Some(own) = self.directory.read(name)? {
                target.write(name, &own)?;
            }
        }
        target.write(STANDBY_SIGNAL, b"")
    }

    /// Saves the log from `fork` to `end`, and undoes it with `pg_rewind`.
    pub(super) async fn rewind_to(&self, port: u16, fork: u64, end: u64) -> Result<()> {
        self.save_log(fork, end).await?;
        let path = self.directory.path.display();
        // A standby's control file names only the last record that changed a page, and pg_rewind would
        // leave later ones in place. A recovery without clients ends the log with a checkpoint.
        self.directory.remove(STANDBY_SIGNAL)?;
        let recovery = Tool::new(&self.program, self.directory.owner)
            .args(["--single"])
            .configured(&self.config)
            .args(["-D", &path.to_string()])
            .option("config_file", self.directory.join(SETTINGS_FILE).display())
            .option("data_directory", &path)
            .args([
                "--wal_log_hints=on",
                "--wal_keep_size=1TB",
                "--fsync=on",
                "postgres",
            ]);
        recovery.run().await?;
        // The source's control file names its new timeline only after a checkpoint.
        let checkpoint = self.client("psql", LOOPBACK, port)?;
        let statements = [
            "-Xq",
            "-c",
            "SET statement_timeout = 0",
            "-c",
            "CHECKPOINT",
            "postgres",
        ];
        checkpoint.args(statements).run().await?;
        let mut settings = Vec::new();
        for name in OWN_SETTINGS {
            settings.push((name, self.directory.read(name)?));
        }
        let database = self.rewind_database();
        let source = format!("host={LOOPBACK} port={port} dbname={database} sslmode=disable");
        let rewind = self.tool("pg_rewind")?.option("target-pgdata", &path);
        let (user, password) = self.replication_login()?;
        rewind
            .option("source-server", source)
            .variable("PGUSER", Some(user))
            .variable("PGPASSWORD", password)
            .run()
            .await?;
        if !self.directory.join("backup_label").exists() {
            return Err(Error::new(
                Code::Server,
                "pg_rewind has found no divergence",
            ));
        }
        // pg_rewind has replaced the settings files with the source's.
        for (name, own) in settings {
            match own {
                Some(own) => self.directory.write(name, &own)?,
                None => self.directory.remove(name)?,
            }
        }
        self.directory.write(STANDBY_SIGNAL, b"")
    }

    async fn save_log(&self, fork: u64, end: u64) -> Result<()> {
        let (log, saved) = (
            self.directory.child("pg_wal"),
            self.directory.diverged_log(),
        );
        let overlaps = |name: &String| {
            let size = log.join(name).metadata().ok()?.len();
            let number = |digits| u64::from_str_radix(name.get(digits)?, 16).ok();
            let start = (number(8..16)? << 32) + number(16..24)? * size;
            Some(name.len() == 24 && start < end && start + size > fork)
        };
        let names = log
            .names()?
            .into_iter()
            .filter(|name| overlaps(name) == Some(true));
        saved.delete()?;
        saved.create()?;
        // The server's own messages about the crash would be replaced by the source's.
        let messages = self.directory.join("log");
        if messages.symlink_metadata().is_ok_and(|it| it.is_dir()) {
            paths::rename(messages, saved.join("log"))?;
        }
        let copy = Tool::new(
            &tool::utility("cp", &self.config.command)?,
            self.directory.owner,
        );
        let copy = copy.in_directory(&log.path).args(names);
        copy.args([saved.path.display().to_string()])
            .run()
            .await
            .map(drop)
    }
}
