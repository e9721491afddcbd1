//! The settings that `backup setup` has given a node. They are in its data directory, because an agent may be unable to
//! write to its configuration file.
//!
//! They replace the place that the configuration file had at that time. Once someone changes that place, the file
//! applies again: the later decision wins.

use std::fs;
use std::path::PathBuf;

use super::Loaded;
use super::reader::Reader;
use crate::file;
use crate::layer::{Assignment, Layer};
use crate::schema::{backup, node};

const FILE_NAME: &str = "backup.toml";
/// The keys of `[backup]` that are replaced together.
const KEYS: [&str; 7] = [
    "dir",
    "url",
    "endpoint",
    "region",
    "key_file",
    "credentials_file",
    "continuous",
];

impl Loaded {
    /// The path of the file with the settings of `backup setup`.
    pub fn backup_setup_file(&self) -> PathBuf {
        self.config.node.data_dir.join(FILE_NAME)
    }

    /// The text with which that file must begin. Blocks.
    pub fn backup_setup_header(&self) -> String {
        self.origins.sources.read_file().header()
    }
}

impl Layer {
    /// This is the configuration file's layer, and `overrides` that of the environment and the flags.
    pub(crate) fn with_backup_setup(mut self, overrides: &Self) -> Self {
        let mut reader = Reader::new(self.clone().then(overrides.clone()));
        // The reduced settings of a replaced node have no database, and the place is the other site's now.
        if reader
            .optional(&node::LABELS)
            .is_some_and(|it| it.contains_key(crate::REPLACED_LABEL))
        {
            return self;
        }
        let path = reader.required(&node::DATA_DIR).join(FILE_NAME);
        // Another account's command cannot enter the data directory.
        let text = fs::read_to_string(&path).unwrap_or_default();
        if !text.starts_with(&self.header()) {
            return self;
        }
        let mut setup = Self::default();
        file::parse(&path, text.as_bytes(), &mut setup);
        // The agent's account can write the file, so it must not name a program.
        setup.assignments.retain(is_replaced);
        setup.named.clear();
        self.assignments.retain(|it| !is_replaced(it));
        self.then(setup)
    }

    fn header(&self) -> String {
        let mut reader = Reader::new(self.clone());
        let url = reader.optional(&backup::URL).map(|url| url.to_string());
        let directory = reader.optional(&backup::DIR);
        let place = url.or(directory.map(|path| path.display().to_string()));
        format!(
            "# Written by `basic-agent backup setup`. It applies while the configuration file's own place is {:?}.\n",
            place.unwrap_or_default()
        )
    }
}

fn is_replaced(assignment: &Assignment) -> bool {
    let id = assignment.key.id();
    id.table == "backup" && KEYS.contains(&id.name)
}
