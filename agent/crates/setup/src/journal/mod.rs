//! The record of what a set-up has changed on this host.
//!
//! Each step is written down before it is applied, so the file always covers whatever has happened. Undoing reads it
//! backwards, and removes each step that it has undone, so that another process can go on after an interruption.
//! `transaction` makes sure that one does.

mod interrupt;
#[cfg(test)]
pub(crate) mod tests;
mod transaction;

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use tracing::debug;

use crate::error::{Error, Result};
use crate::host::{Access, Host};
use crate::steps::{Entry, Reason, Stage};

pub use interrupt::await_undo;
pub use transaction::{Transaction, undo_interrupted};

/// The journal of `--service`. It holds commands, so it is in a directory that only root can write to.
pub(crate) const SERVICE_JOURNAL: &str = "/var/lib/basic-agent.journal";
const FORMAT: u32 = 1;
/// How often the undo of a step is tried.
const UNDO_ATTEMPTS: usize = 2;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Journal {
    format: u32,
    pub(crate) pending: Option<Pending>,
    pub(crate) entries: Vec<Entry>,
    /// The id and the first entry of the last command, if that was a change of the settings. It can be taken back.
    #[serde(default)]
    pub(crate) change: Option<(String, usize)>,
    #[serde(skip)]
    path: PathBuf,
}

/// A command has begun, and has not ended.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Pending {
    /// The index of its first entry.
    pub(crate) since: usize,
    /// Why its entries are undone, unless it ends well.
    pub(crate) reason: Reason,
}

/// The result of an undo.
#[derive(Debug, Default)]
pub(crate) struct Undone {
    /// The lines that the undone steps had in the plan, in the order of the undo.
    pub(crate) steps: Vec<String>,
    /// What the operator should know.
    pub(crate) notes: Vec<String>,
    /// Why some steps are not undone. They stay in the journal.
    pub(crate) failures: Vec<Error>,
}

impl Journal {
    /// A missing file is an empty journal.
    pub(crate) fn load(host: &mut dyn Host, path: &Path) -> Result<Self> {
        let empty = Self {
            format: FORMAT,
            pending: None,
            entries: Vec::new(),
            change: None,
            path: path.to_owned(),
        };
        let Some((content, _)) = host.read(path)? else {
            return Ok(empty);
        };
        let invalid = |cause: String| {
            Error::Failed(format!(
                "cannot read {}: {cause}\n  next: use the version that has written it, or move it away",
                path.display()
            ))
        };
        let read: Self = serde_json::from_slice(&content).map_err(|it| invalid(it.to_string()))?;
        if read.format != FORMAT {
            return Err(invalid(format!("it has the format {}", read.format)));
        }
        Ok(Self {
            path: empty.path,
            ..read
        })
    }

    /// Forgets what only an earlier command's failure would have undone. Call it before a new command's first step.
    pub(crate) fn prune(&mut self) {
        self.entries.retain(|it| it.step.is_lasting());
        self.change = None;
    }

    /// Makes the entries from `since` on pending, so that this process or the next undoes them.
    pub(crate) fn reopen(
        &mut self,
        host: &mut dyn Host,
        since: usize,
        reason: Reason,
    ) -> Result<()> {
        self.pending = Some(Pending { since, reason });
        self.change = None;
        self.save(host).inspect_err(|_| self.pending = None)
    }

    /// Applies the steps in order. After an error, call [`Journal::undo`].
    pub(crate) fn run(&mut self, host: &mut dyn Host, entries: &[Entry]) -> Result<()> {
        for entry in entries {
            debug!(stage = ?entry.stage, plan = ?entry.step.action().describe(), "applying a step");
            if entry.stage == Stage::Member {
                self.commit(host)?;
            } else {
                self.record(host, entry)?;
            }
            entry.step.action().apply(host)?;
        }
        Ok(())
    }

    /// Keeps the changes.
    pub(crate) fn commit(&mut self, host: &mut dyn Host) -> Result<()> {
        let Some(pending) = self.pending.take() else {
            return Ok(());
        };
        // Without the service, the operator runs the agent, and has changed the units by hand.
        let forgotten = if self.path == Path::new(SERVICE_JOURNAL) {
            Vec::new()
        } else {
            std::mem::take(&mut self.entries)
        };
        self.save(host).inspect_err(|_| {
            self.pending = Some(pending);
            self.entries.extend(forgotten);
        })
    }

    /// Undoes the steps of the pending command, the last one first.
    pub(crate) fn undo(&mut self, host: &mut dyn Host) -> Undone {
        let mut undone = Undone::default();
        let Some(Pending { since, reason }) = self.pending else {
            return undone;
        };
        for index in (since..self.entries.len()).rev() {
            let step = &self.entries[index].step;
            debug!(plan = ?step.action().describe(), "undoing a step");
            let mut outcome = step.action().undo(host, reason);
            for _ in 1..UNDO_ATTEMPTS {
                outcome = outcome.or_else(|_| step.action().undo(host, reason));
            }
            match outcome {
                Ok(notes) => {
                    undone.steps.extend(step.action().describe());
                    undone.notes.extend(notes);
                    if !step.stays(reason) {
                        self.entries.remove(index);
                    }
                    // A full disk must not keep the site down. If this fails, the step is undone twice at worst.
                    let _ = self.save(host);
                }
                Err(error) => {
                    undone.failures.push(error);
                    if !step.is_barrier(reason) {
                        continue;
                    }
                    // The host is still the agent's, so another `uninstall` begins anew, with its checks.
                    if reason != Reason::Failure {
                        self.pending = None;
                        undone.failures.extend(self.save(host).err());
                    }
                    return undone;
                }
            }
        }
        if undone.failures.is_empty() {
            self.pending = None;
            self.change = None;
            let saved = self.save(host).or_else(|_| self.save(host));
            undone.failures.extend(saved.err());
        }
        undone
    }

    fn record(&mut self, host: &mut dyn Host, entry: &Entry) -> Result<()> {
        self.pending.get_or_insert(Pending {
            since: self.entries.len(),
            reason: Reason::Failure,
        });
        self.entries.push(entry.clone());
        self.save(host).inspect_err(|_| drop(self.entries.pop()))
    }

    fn save(&self, host: &mut dyn Host) -> Result<()> {
        if self.entries.is_empty() {
            return host.remove(&self.path);
        }
        let text = serde_json::to_vec_pretty(self).map_err(|it| Error::Other(Box::new(it)))?;
        host.write(&self.path, &text, Access::PRIVATE)
    }
}
