//! Reads the server's settings, users and scripts, brings them to the wanted ones, and stores them.

use std::collections::BTreeSet;

use basic_database::data::directory::Directory;
use basic_database_types::{Code, Error};

use super::profile::{Memory, PATTERNS, Profile, Settings, count_acl_file_commands};
use super::session::Session;
use super::stored::read_stored;
use super::{blocking, files};
use crate::Result;

const MEMORY_FILE: &str = "basic-agent-settings.json";

/// The settings of one run of the server.
pub(super) struct Keeper {
    directory: Directory,
    own_user: String,
    memory: Memory,
    stored: Memory,
    /// The scripts that the server has got from the writer.
    scripts: BTreeSet<String>,
    /// The names whose wanted value the server has refused.
    refused: Vec<String>,
    is_cache: bool,
    /// The edits have been compared with a writer's values.
    has_followed: bool,
    /// How often the server had saved or loaded its ACL file at the last check.
    acl_file_commands: u64,
}

impl Keeper {
    /// `configured` is what the node's own configuration says. Blocks.
    pub(super) fn open(
        directory: Directory,
        user: Option<&str>,
        configured: Settings,
    ) -> Result<Self> {
        let json = directory.read(MEMORY_FILE)?.unwrap_or_default();
        // Without the file, the node has its own configuration until it follows a writer.
        let stored: Memory = serde_json::from_slice(&json).unwrap_or_default();
        let mut memory = stored.clone();
        memory.restart(configured.with_log());
        // An earlier release stored no settings and let the nodes differ, and which one is right is not known.
        if json.is_empty() && read_stored(&directory)?.is_some_and(|stored| stored.term.is_some()) {
            memory.keep_all();
        }
        Ok(Self {
            directory,
            own_user: user.unwrap_or("default").to_owned(),
            memory,
            stored,
            scripts: BTreeSet::new(),
            refused: Vec::new(),
            is_cache: false,
            has_followed: false,
            acl_file_commands: 0,
        })
    }

    pub(super) fn is_cache(&self) -> bool {
        self.is_cache
    }

    /// The most databases that a source has had.
    pub(super) fn databases(&self) -> u64 {
        self.memory.databases
    }

    pub(super) async fn raise_databases(&mut self, count: u64) -> Result<()> {
        self.memory.databases = count;
        self.store().await
    }

    /// Gives a server that has just started the values that it had before.
    pub(super) async fn restore(&mut self, session: &mut Session) -> Result<()> {
        let wanted = self.memory.effective.clone().with_log();
        self.apply(session, Some(&wanted)).await
    }

    /// Returns the values of the writer's server, which clients may have changed.
    pub(super) async fn lead(&mut self, session: &mut Session) -> Result<Settings> {
        self.memory.edited.clear();
        let count = count_acl_file_commands(&session.call(&["INFO", "commandstats"]).await?);
        self.apply(session, None).await?;
        // `CONFIG RESETSTAT` lowers the count.
        if std::mem::replace(&mut self.acl_file_commands, count) != count && count > 0 {
            self.memory.note_acl_file();
            self.store().await?;
        }
        Ok(self.memory.effective.clone())
    }

    pub(super) async fn follow(&mut self, session: &mut Session, writer: &Profile) -> Result<()> {
        let wanted = self.memory.follow(&writer.settings);
        self.has_followed = true;
        self.apply(session, Some(&wanted)).await?;
        self.scripts
            .retain(|script| writer.scripts.contains(script));
        for script in &writer.scripts {
            if !self.scripts.contains(script) {
                // A client of a server that cannot compile it gets the usual NOSCRIPT error.
                let _ = session.attempt(&["SCRIPT", "LOAD", script]).await?;
                self.scripts.insert(script.clone());
            }
        }
        Ok(())
    }

    pub(super) fn warnings(&self) -> Vec<Error> {
        let mut warnings = Vec::new();
        if self.has_followed && !self.memory.edited.is_empty() {
            let names = Vec::from_iter(self.memory.edited.iter().map(String::as_str)).join(", ");
            let message = format!(
                "its configuration was edited or predates the upgrade, and differs from the writer's in {names}"
            );
            let next = "make the hosts' configurations agree and restart their agents; the values apply to all nodes once this one is the writer";
            warnings.push(Error::new(Code::Advice, message).next(next));
        }
        if !self.refused.is_empty() {
            let message = format!(
                "its server refuses the cluster's value of {}",
                self.refused.join(", ")
            );
            let next = "give all hosts the same server, modules and limits";
            warnings.push(Error::new(Code::Advice, message).next(next));
        }
        warnings
    }

    async fn apply(&mut self, session: &mut Session, wanted: Option<&Settings>) -> Result<()> {
        let mut current = read(session).await?;
        let changes = wanted.map(|wanted| current.changes(wanted, &self.own_user));
        let changes = changes.unwrap_or_default();
        self.refused.clear();
        for change in &changes {
            // The refusal may quote a password's hash.
            if session.attempt(&change.words).await?.is_err() {
                self.refused.push(change.name.to_owned());
            }
        }
        if !changes.is_empty() {
            current = read(session).await?;
        }
        let is_cache = current.is_cache() && wanted.is_none_or(Settings::is_cache);
        // The files would bring outdated entries back at the next start.
        if is_cache && !self.is_cache {
            let snapshot = session.setting("dbfilename").await?;
            let directory = self.directory.clone();
            blocking(move || files::set_aside(&directory, &snapshot)).await??;
        }
        self.is_cache = is_cache;
        self.memory.effective = current.with_log();
        self.store().await
    }

    async fn store(&mut self) -> Result<()> {
        if self.memory != self.stored {
            let json = serde_json::to_vec(&self.memory)?;
            let directory = self.directory.clone();
            match blocking(move || directory.write(MEMORY_FILE, &json)).await? {
                Ok(()) => self.stored = self.memory.clone(),
                // A full disk is reported, and the next check tries again.
                Err(error) if error.code == Code::Full => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

pub(super) async fn read(session: &mut Session) -> Result<Settings> {
    let words = Vec::from_iter(
        ["CONFIG", "GET"]
            .into_iter()
            .chain(PATTERNS.split_whitespace()),
    );
    let config = session.call(&words).await?;
    Ok(Settings::parse(
        &config,
        &session.call(&["ACL", "LIST"]).await?,
    ))
}
