//! Backs up the URL's database as an SQL script, and restores one, through the relay.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write as _;
use std::sync::Arc;

use basic_os::saved;
use basic_sql::{Code, Error, Restored};

use crate::engine::accounts::Restoration;
use crate::engine::script::{Replacement, SavedCopy, TRAILER, has_tables, preamble, read_preamble};
use crate::engine::{Engine, Session};
use crate::{Primary, Result};

impl Primary {
    /// Writes the script, and returns what it lacks.
    pub(crate) async fn dump(&self, mut file: &File) -> Result<Vec<basic_sql::Omission>> {
        let (engine, session) = self.writer_session().await?;
        let mut others = session.databases().await?;
        others.remove(self.0.config.endpoint().name);
        file.write_all(preamble(&self.0.config, &engine.definitions().await?)?.as_bytes())?;
        let mut omitted = engine.dump(file).await?;
        file.write_all(TRAILER.as_bytes())?;
        omitted.extend(others.iter().map(basic_sql::Omission::other_database));
        Ok(omitted)
    }

    pub(crate) async fn load(&self, script: File, delete_newer: bool) -> Result<Restored> {
        let this = self.clone();
        // A client that disconnects must not end the restore halfway.
        let loading = tokio::spawn(async move { this.replace_with(script, delete_newer).await });
        (loading.await).map_err(|error| Error::new(Code::Other, error.to_string()))?
    }

    async fn replace_with(&self, mut script: File, delete_newer: bool) -> Result<Restored> {
        let wanted = read_preamble(&self.0.config, &mut script)?;
        let (engine, session) = self.writer_session().await?;
        if !delete_newer && !session.tables().await?.is_empty() {
            return Err(has_tables());
        }
        session.create_database().await?;
        let current = engine.definitions().await?;
        let name = format!("before-restore-{}.sql", saved::timestamp());
        let saved = SavedCopy {
            path: self.0.config.directory.join(name),
            preamble: preamble(&self.0.config, &current)?,
        };
        let own = self.0.config.endpoint().user;
        let accounts = wanted.as_ref();
        let accounts = accounts.map_or(&[][..], |it| &it.accounts);
        let mut accounts = Restoration::begin(&*session, accounts, &current.accounts, own).await;
        let replacement = Replacement {
            script,
            wanted: wanted.as_ref(),
            current: &current,
            saved: &saved,
        };
        let mut restored = Restored::default();
        restored.omitted = engine.replace(replacement).await?;
        restored.saved = Some(saved.path).filter(|path| path.exists());
        // The replacement may have closed the first session.
        let (_, session) = self.writer_session().await?;
        restored.accounts = std::mem::take(&mut accounts.created);
        restored.omitted.extend(accounts.finish(&*session).await);
        restored.tables = BTreeSet::from_iter(session.tables().await?);
        Ok(restored)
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
}
