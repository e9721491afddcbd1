//! Backs up all databases of the server as an SQL script, and restores one, through the relay.

use std::collections::BTreeSet;
use std::fs::File;
use std::sync::Arc;

use basic_database_types::{Code, Error, Omission, Restored};
use basic_os::saved;

use super::exact_copy::{obstacle, require_no_newer};
use crate::engine::accounts::Restoration;
use crate::engine::script::{Part, Replacement, SavedCopy, Script, Writer, has_tables, preamble};
use crate::engine::{Engine, Session, whole_server};
use crate::{Primary, Result};

/// What only a copy of the server's files has.
const EXACT_VALUES: &str = "the exact FLOAT values and the history of versioned tables";

impl Primary {
    /// Writes the script to an empty file, and returns what it lacks.
    pub(crate) async fn dump(&self, file: &File) -> Result<Vec<Omission>> {
        let config = &self.0.config;
        let (engine, _) = self.writer_session().await?;
        let server = whole_server(config, &*engine).await?;
        let mut script = Writer::begin(config, &engine.definitions().await?, file)?;
        let mut omitted = Vec::new();
        // The script has the dump too, which other versions of the server can load.
        if !server.inexact_tables().await?.is_empty() {
            let part = Part::Copy {
                engine: engine.version().to_owned(),
            };
            if let Err(error) = script.add_part(&part, |file| self.fetch_copy(file)).await? {
                omitted.push(Omission::failed(EXACT_VALUES, error));
            }
        }
        omitted.extend(server.dump_all(&mut script).await?);
        Ok(omitted)
    }

    pub(crate) async fn load(&self, script: File, delete_newer: bool) -> Result<Restored> {
        let this = self.clone();
        // A client that disconnects must not end the restore halfway.
        let loading = tokio::spawn(async move { this.replace_with(script, delete_newer).await });
        (loading.await).map_err(|error| Error::new(Code::Other, error.to_string()))?
    }

    async fn replace_with(&self, file: File, delete_newer: bool) -> Result<Restored> {
        let mut script = Script::read(&self.0.config, file)?;
        let (engine, session) = self.writer_session().await?;
        let used = session.used_databases().await?;
        let has_data = !session.tables().await?.is_empty()
            || script.others.iter().any(|other| used.contains(&other.name));
        if has_data && !delete_newer {
            return Err(has_tables());
        }
        let mut restored = Restored::default();
        if let Some(copy) = script.copy.take() {
            let Some(cause) = obstacle(&copy, &*engine) else {
                require_no_newer(&script, self.0.config.endpoint().name, &*session).await?;
                session.close().await;
                return self.restore_copy(copy, !used.is_empty()).await;
            };
            restored.omitted.push(format!("{EXACT_VALUES}: {cause}"));
            restored.is_incomplete = true;
        }
        session.create_database().await?;
        let current = engine.definitions().await?;
        let name = format!("before-restore-{}.sql", saved::timestamp());
        let saved = SavedCopy {
            path: self.0.config.directory.join(name),
            preamble: preamble(&self.0.config, &current)?,
        };
        let own = self.0.config.endpoint().user;
        let accounts = script.definitions.as_ref();
        let accounts = accounts.map_or(&[][..], |it| &it.accounts);
        let accounts = Restoration::begin(&*session, accounts, &current.accounts, own).await;
        let others = script.others.iter().enumerate();
        let others = others.map(|(index, other)| saved.of_other(index, &other.name).path);
        restored.also_saved = others.collect();
        let replacement = Replacement {
            script: script.dump,
            wanted: script.definitions.as_ref(),
            others: script.others,
            current: &current,
            saved: &saved,
        };
        restored.omitted.extend(engine.replace(replacement).await?);
        restored.also_saved.retain(|path| path.exists());
        restored.saved = Some(saved.path).filter(|path| path.exists());
        // The replacement may have closed the first session.
        let (_, session) = self.writer_session().await?;
        accounts.finish(&*session, &mut restored).await;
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
