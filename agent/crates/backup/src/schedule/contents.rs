//! Joins the parts of a backup into one stream.

use std::fs::File;
use std::io;
use std::time::SystemTime;

use basic_agent_cluster::records::Records;
use basic_agent_cluster::settings::choices;
use basic_agent_cluster::stores::databases::Databases;
use basic_agent_config::Loaded;
use basic_agent_types::millis;
use basic_agent_types::restore::BackupNotes;
use basic_database_types::{Omission, OmissionKind};
use basic_directories::Archive;
use basic_directories::Gap;
use basic_sync::backup::{Backup, Frame, Reader};
use tokio_util::bytes::Bytes;

/// The omissions that a backup lists.
const OMITTED_MAX: usize = 200;
/// The notes are one frame.
const SETTINGS_BYTES_MAX: usize = 1 << 20;
pub(crate) const REDIS: &str = "the data in Redis";

/// The snapshot of Redis, or why there is none. `None` on a node without `[redis]`.
pub(super) type Snapshot = Option<Result<File, basic_database_types::Error>>;

/// The dump of each further database, or why there is none.
#[derive(Default)]
pub struct FurtherDumps(
    Vec<(
        String,
        Result<basic_rows::Backup, basic_database_types::Error>,
    )>,
);

impl FurtherDumps {
    /// A server that is down does not keep the others from being backed up.
    pub async fn take(databases: &Databases) -> Self {
        let mut dumps = Vec::new();
        for (name, server) in databases.iter() {
            dumps.push((name.to_owned(), server.database.backup().await));
        }
        Self(dumps)
    }
}

/// An unencrypted backup in progress: the databases, the files, Redis, the notes, and then the documents.
pub struct Contents {
    documents: Backup,
    database: Option<basic_rows::Backup>,
    /// In the order of their names in the notes.
    further: Vec<basic_rows::Backup>,
    files: Option<Archive>,
    redis: Option<File>,
    notes: BackupNotes,
    omissions: Vec<Omission>,
    needs_notes: bool,
}

impl Contents {
    /// A witness has neither the database nor the files, and its backup says so.
    pub fn new(
        documents: Backup,
        database: Option<basic_rows::Backup>,
        files: Option<Archive>,
        is_witness: bool,
    ) -> Self {
        let witness = Omission {
            kind: OmissionKind::Failed,
            what: "the app's database and files, which a witness does not have".to_owned(),
            cause: None,
        };

        Self {
            needs_notes: is_witness || database.is_some() || files.is_some(),
            documents,
            database,
            further: Vec::new(),
            files,
            redis: None,
            notes: BackupNotes::default(),
            omissions: Vec::from_iter(is_witness.then_some(witness)),
        }
    }

    /// Adds the node's settings, with its secrets, so the backup must be encrypted.
    pub(super) fn add_settings(&mut self, loaded: &Loaded) {
        let read = choices::for_recovery(loaded).and_then(|mut choices| {
            // A recovery needs the settings more than it needs these files.
            if serde_json::to_string(&choices)?.len() > SETTINGS_BYTES_MAX
                && choices.site.take().is_some()
            {
                let cause = "with the settings, they exceed 1 MiB".to_owned();
                self.omissions
                    .push(Omission::failed("the web server's files", cause));
            }
            Ok(serde_json::to_string(&choices)?)
        });
        let omission = match read {
            Ok(settings) if settings.len() <= SETTINGS_BYTES_MAX => {
                self.notes.settings = Some(settings);
                None
            }
            Ok(_) => Some("with the files that they name, they exceed 1 MiB".to_owned()),
            Err(error) => Some(error.to_string()),
        };
        self.omissions
            .extend(omission.map(|cause| Omission::failed("the settings", cause)));
        self.needs_notes = true;
    }

    /// Names the app's state that no setting covers among the omissions.
    pub fn name_unreplicated(&mut self, records: &Records) {
        let omissions = basic_agent_cluster::backups::unreplicated::omissions(records);
        self.needs_notes |= !omissions.is_empty();
        self.omissions.extend(omissions);
    }

    /// Adds the snapshot of Redis, or names the omission.
    pub fn with_redis(mut self, snapshot: Snapshot) -> Self {
        self.needs_notes |= snapshot.is_some();
        match snapshot.transpose() {
            Ok(file) => self.redis = file,
            Err(error) => self.omissions.push(Omission::failed(REDIS, error)),
        }
        self
    }

    /// Adds the dumps of the further databases, or names the omissions.
    pub fn with_databases(mut self, dumps: FurtherDumps) -> Self {
        for (name, dump) in dumps.0 {
            self.needs_notes = true;
            match dump {
                Ok(mut dump) => {
                    self.omissions.append(&mut dump.omissions);
                    self.further.push(dump);
                    self.notes.databases.push(name);
                }
                Err(error) => {
                    let what = format!("the server of [databases.{name}]");
                    self.omissions.push(Omission::failed(what, error));
                }
            }
        }
        self
    }

    /// The next bytes, or `None` after the end. Blocks.
    ///
    /// # Errors
    /// A part cannot be read. The bytes so far are not a complete backup.
    pub fn next_bytes(&mut self) -> io::Result<Option<Bytes>> {
        if let Some(database) = &mut self.database
            && let Some(bytes) = self.documents.attach(database)?
        {
            return Ok(Some(bytes));
        }
        for (index, dump) in self.further.iter_mut().enumerate() {
            if let Some(bytes) = self.documents.attach_further_dump(index, dump)? {
                return Ok(Some(bytes));
            }
        }
        self.further.clear();
        let omitted = &mut self.omissions;
        omitted.extend(self.database.take().into_iter().flat_map(|it| it.omissions));
        if let Some(files) = &mut self.files
            && let Some(bytes) = self.documents.attach_files(files)?
        {
            return Ok(Some(bytes));
        }
        if let Some(files) = self.files.take() {
            omitted.extend(files.gaps.into_iter().map(|gap| match gap {
                Gap::Ignored(what) => Omission::inherent(what),
                Gap::Unreadable { what, cause } => Omission::failed(what, cause),
            }));
            self.notes.directories = files.directories;
        }
        if let Some(snapshot) = &mut self.redis
            && let Some(bytes) = self.documents.attach_redis(snapshot)?
        {
            return Ok(Some(bytes));
        }
        self.redis = None;
        if std::mem::take(&mut self.needs_notes) {
            if omitted.len() > OMITTED_MAX {
                // The limit must not hide a failure.
                omitted.sort_by_key(|it| it.kind != OmissionKind::Failed);
                let more = omitted.split_off(OMITTED_MAX).len();
                omitted.push(Omission::inherent(format!("{more} more items")));
            }
            self.notes.omitted = Omission::sentences(omitted);
            self.notes.omissions = Some(omitted.clone());
            let notes = serde_json::to_vec(&self.notes)?;
            (self.documents.attach_notes(&notes)).map_err(io::Error::other)?;
        }
        (self.documents.next_bytes(millis(SystemTime::now()))).map_err(io::Error::other)
    }

    /// Reads the backup to its end, and verifies it. Blocks.
    pub(crate) fn for_each_frame(
        &mut self,
        mut consume: impl FnMut(&Frame) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut reader = Reader::new(None);
        while let Some(bytes) = self.next_bytes()? {
            reader.push(&bytes);
            while let Some(piece) = reader.next_piece().map_err(io::Error::other)? {
                consume(&piece.frame)?;
            }
        }
        reader.finish().map_err(io::Error::other)
    }

    /// The number of document writes so far.
    pub fn writes(&self) -> u64 {
        self.documents.totals().writes
    }

    /// Like [`Self::omitted`], with the reasons.
    pub(crate) fn omissions(&self) -> &[Omission] {
        &self.omissions
    }

    /// What the backup lacks, once it has been read to its end.
    pub fn omitted(&self) -> &[String] {
        &self.notes.omitted
    }
}
