//! `uninstall`: gives the host back, by reading its journal backwards.
//!
//! - `role`: decides whether the host becomes the plain server, or is a standby that must start nothing.
//! - `installed`, `traces`: what the settings and the host show of a set-up, for what the journal lacks.
//! - `cron_jobs`: the crontabs for the jobs whose lines only another host had.
//! - `departure`: tells the cluster that a standby is gone for good.
//! - `kept`: the settings that a later `init` takes up again.
//! - `outcome`: checks that the plain server's units keep running.

mod cron_jobs;
pub mod departure;
mod installed;
mod kept;
mod outcome;
pub mod role;
#[cfg(test)]
mod tests;
mod traces;

use std::path::Path;

use basic_agent_config::Loaded;

use self::installed::Installed;
use crate::error::{Error, Result, about, refuse};
use crate::host::Host;
use crate::host::real::RealHost;
use crate::journal::{Journal, SERVICE_JOURNAL, Transaction, Undone};
use crate::node::{self, NewNode};
use crate::steps::{Entry, Reason};
use crate::systemd::service::{CONFIG, Service};
use crate::{Operator, shown};

pub use crate::steps::Role;
pub use kept::Kept;

/// The settings of a writer from which the agent was uninstalled.
pub(crate) const KEPT_SETTINGS: &str = "/etc/basic-agent/uninstalled.toml";

/// Whether `uninstall` has run on this host, and no set-up since.
pub fn has_left_settings() -> bool {
    let exists = |path: &str| std::path::Path::new(path).exists();
    !exists(CONFIG) && (exists(KEPT_SETTINGS) || exists(installed::STANDBY_SETTINGS))
}

/// The journal of this host, and its node. No other set-up runs while this exists.
pub struct Uninstall {
    transaction: Transaction,
    /// `None` after an earlier `uninstall`.
    node: Option<NewNode>,
}

/// What `uninstall` is going to do.
#[derive(Debug)]
pub struct Removal {
    role: Role,
    /// They are undone from the last to the first.
    entries: Vec<Entry>,
    /// What stays, and what the command cannot know.
    pub notes: Vec<String>,
}

impl Uninstall {
    /// Needs root. It changes nothing.
    pub fn open() -> Result<Self> {
        Service::enter("uninstall")?;
        let mut transaction = Transaction::open_any(CONFIG.as_ref(), true)?;
        let file = Path::new(CONFIG);
        let loaded = file
            .try_exists()
            .map_err(about(file))?
            .then(|| node::existing(file));
        let node = loaded
            .transpose()?
            .map(|it| NewNode::new(file.to_owned(), it));
        if interrupted(&transaction.journal).is_none() {
            transaction.require_complete()?;
            transaction.journal.prune();
        }
        if node.is_none() && transaction.journal.entries.is_empty() {
            return Err(refuse(
                format!("no agent is set up on this host, which has no {CONFIG}"),
                "for an agent that you run by hand, stop it, and run `basic-agent database uninstall` with its --config",
            ));
        }
        Ok(Self { transaction, node })
    }

    pub fn settings(&self) -> Option<&Loaded> {
        self.node.as_ref().map(|it| &it.loaded)
    }

    /// The role in which an earlier `uninstall` has begun, if that has not finished.
    pub fn interrupted(&self) -> Option<Role> {
        interrupted(&self.transaction.journal)
    }

    /// It only reads.
    pub fn plan(&self, role: Role) -> Result<Removal> {
        let node = self.node.as_ref().filter(|_| self.interrupted().is_none());
        let installed = node.map(|it| Installed::of(it, role)).transpose()?;
        plan(
            &mut RealHost::default(),
            &self.transaction.journal,
            installed.as_ref(),
            role,
        )
    }

    pub fn finish(mut self, removal: Removal, output: &mut dyn Operator) -> Result<()> {
        let started = outcome::started_by(&removal.entries);
        self.transaction.journal.entries = removal.entries;
        let Undone {
            notes, failures, ..
        } = self
            .transaction
            .undo_from(0, Reason::Uninstall(removal.role))?;
        for note in notes {
            output.remark(&shown(&note).to_string());
        }
        if failures.is_empty() {
            return match removal.role {
                Role::Writer => {
                    outcome::await_running(&mut RealHost::default(), &started, std::thread::sleep)
                }
                Role::Standby => Ok(()),
            };
        }
        let failures = String::from_iter(
            failures
                .iter()
                .map(|it| format!("\n- {}", it.with_causes())),
        );
        let next = if self.interrupted().is_some() {
            "correct that, and repeat the command"
        } else {
            "the site may be down. `sudo systemctl enable --now basic-agent` brings it back; then correct that, and repeat the command"
        };
        Err(Error::Failed(format!(
            "the host has not been given back in full:{failures}\n  next: {next}"
        )))
    }
}

impl Removal {
    /// The lines of the plan.
    pub fn describe(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for line in self
            .entries
            .iter()
            .rev()
            .flat_map(|it| it.step.action().describe_undo(self.role))
        {
            if !lines.contains(&line) {
                lines.push(line);
            }
        }
        lines
    }
}

/// The lines of the plan for a writer. It takes no lock, because `uninstall` itself runs the command that shows them.
pub fn preview() -> Result<Vec<String>> {
    let mut host = RealHost::default();
    let journal = Journal::load(&mut host, SERVICE_JOURNAL.as_ref())?;
    let node = NewNode::new(CONFIG.into(), node::existing(CONFIG.as_ref())?);
    let installed = Installed::of(&node, Role::Writer)?;
    Ok(plan(&mut host, &journal, Some(&installed), Role::Writer)?.describe())
}

fn interrupted(journal: &Journal) -> Option<Role> {
    match journal.pending?.reason {
        Reason::Uninstall(role) => Some(role),
        Reason::Failure => None,
    }
}

fn plan(
    host: &mut dyn Host,
    journal: &Journal,
    installed: Option<&Installed>,
    role: Role,
) -> Result<Removal> {
    let found = installed.map(|it| traces::find(host, it, &journal.entries, role));
    let (mut entries, notes) = found.transpose()?.unwrap_or_default();
    entries.extend(journal.entries.iter().cloned());
    // A later change may have taken over another unit, which must start with the app and not before the servers.
    entries.sort_by_key(|it| it.stage);
    Ok(Removal {
        role,
        entries,
        notes,
    })
}
