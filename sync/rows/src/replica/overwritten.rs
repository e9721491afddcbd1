//! The values that a merge on this node has discarded: a private JSON Lines file that only grows,
//! until an operator clears it. A line is durable before the merge commits.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, BufWriter, Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;

use basic_database_types::{Code, Error};
use basic_os::atomic::sync_parent;
use serde::{Deserialize, Serialize};

use super::rows::row_json;
use crate::Config;
use crate::error::Result;
use crate::schema::Table;
use crate::spool::Spool;
use crate::value::{Key, Row};

/// Beyond this size only unacknowledged rows are added. Applications can cause the others forever.
const FILE_BYTES_MAX: u64 = 64 << 20;
/// What one node contributes to a list.
const LISTED_BYTES_MAX: usize = 8 << 20;

/// Values of one row that no database has any more.
#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(as = database::Overwritten)]
pub struct Overwritten {
    /// The node that has saved them.
    pub node: String,
    /// The row's table.
    pub table: String,
    /// The row's key, by column.
    pub key: serde_json::Value,
    /// Why they were discarded.
    pub reason: Loss,
    /// The values by column; null for a deletion.
    pub row: Option<serde_json::Value>,
}

/// Why values were discarded.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, utoipa::ToSchema,
)]
#[serde(rename_all = "kebab-case")]
#[schema(as = database::Loss)]
pub enum Loss {
    /// Another node updated the same column or deleted the row at the same time.
    Concurrent,
    /// The change was made under a deposed writer, and collided with those of its successor.
    Unacknowledged,
}

pub(crate) struct Journal {
    path: PathBuf,
    /// The length up to which `counts` is current.
    counted: u64,
    counts: BTreeMap<(String, Loss), u64>,
}

impl Overwritten {
    pub(super) fn line(
        node: &str,
        table: &Table,
        key: &Key,
        reason: Loss,
        row: Option<&Row>,
    ) -> Result<Vec<u8>> {
        Ok(serde_json::to_vec(&Self {
            node: node.to_owned(),
            table: table.label(),
            key: table.key_json(key),
            reason,
            row: row.map(|row| row_json(table, row)),
        })?)
    }
}

impl Journal {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            path: config.directory.join("overwritten.jsonl"),
            counted: 0,
            counts: BTreeMap::new(),
        }
    }

    pub(super) fn append(&self, lines: Spool, reason: Loss) -> Result<()> {
        if lines.count == 0 || (reason == Loss::Concurrent && self.length() >= FILE_BYTES_MAX) {
            return Ok(());
        }
        let file = OpenOptions::new()
            .append(true)
            .create(true)
            .mode(0o600)
            .open(&self.path)?;
        let (mut writer, mut lines) = (BufWriter::new(&file), lines.pages()?);
        // A crash may have cut off the last line.
        writer.write_all(b"\n")?;
        while let Some(page) = lines.page::<Vec<u8>>()? {
            for line in page {
                writer.write_all(&line)?;
                writer.write_all(b"\n")?;
            }
        }
        writer.flush()?;
        file.sync_all()?;
        Ok(sync_parent(&self.path)?)
    }

    /// The oldest entries, and an error if there are more than fit in a response.
    pub(crate) fn list(&self) -> Result<(Vec<Overwritten>, Option<String>)> {
        let (mut items, mut bytes) = (Vec::new(), 0);
        self.read(0, |item, length| {
            bytes += length;
            items.extend((bytes <= LISTED_BYTES_MAX).then_some(item));
        })?;
        let rest = format!(
            "the list is incomplete and cannot be cleared; read {} there, and then delete it",
            self.path.display()
        );
        Ok((items, (bytes > LISTED_BYTES_MAX).then_some(rest)))
    }

    pub(crate) fn clear(&mut self) -> Result<()> {
        match std::fs::remove_file(&self.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// One for each table and reason. After an override of the voters, a deposed writer's changes may have been acknowledged.
    pub(crate) fn problems(&mut self, follows_override: bool) -> Vec<Error> {
        let (length, mut counts) = (self.length(), std::mem::take(&mut self.counts));
        if length < self.counted {
            (self.counted, counts) = (0, BTreeMap::new());
        }
        if length > self.counted {
            let count =
                |item: Overwritten, _| *counts.entry((item.table, item.reason)).or_default() += 1;
            if let Err(error) = self.read(self.counted, count) {
                self.counted = 0;
                return vec![error];
            }
        }
        (self.counted, self.counts) = (length, counts);
        let more = if length >= FILE_BYTES_MAX {
            " or more; the list is full"
        } else {
            ""
        };
        let problem = |((table, reason), count): (&(String, Loss), &u64)| {
            let message = match reason {
                Loss::Concurrent => format!(
                    "rows whose update was overwritten by a concurrent change: {count}{more}"
                ),
                Loss::Unacknowledged => {
                    format!("rows whose change under a deposed writer was rolled back: {count}")
                }
            };
            let next = "list the lost values with `basic-agent database conflicts overwritten`, and dismiss them with --clear";
            if follows_override && *reason == Loss::Unacknowledged {
                let message = format!(
                    "{message}. An override of the vote may have displaced acknowledged writes; they are saved in {}",
                    self.path.display()
                );
                return Error::new(Code::Displaced, message).table(table).next(next);
            }
            Error::new(Code::Conflicts, message).table(table).next(next)
        };
        self.counts.iter().map(problem).collect()
    }

    fn length(&self) -> u64 {
        self.path.metadata().map_or(0, |metadata| metadata.len())
    }

    fn read(&self, from: u64, mut each: impl FnMut(Overwritten, usize)) -> Result<()> {
        if self.length() == 0 {
            return Ok(());
        }
        let mut file = File::open(&self.path)?;
        file.seek(SeekFrom::Start(from))?;
        for line in BufReader::new(file).split(b'\n') {
            let line = line?;
            if let Ok(item) = serde_json::from_slice(&line) {
                each(item, line.len());
            }
        }
        Ok(())
    }
}
