//! What the app keeps in this node's server beside the database's schema and rows, and other nodes lack.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use basic_database_types::{Code, Error};

use super::Replica;
use crate::dump::listed;
use crate::error::Result;

const INTERVAL: Duration = Duration::from_secs(10);
const DATABASES_MAX: usize = 100;

#[derive(Default)]
pub(super) struct LeftOut {
    due: Option<Instant>,
    events: Vec<String>,
    /// A connection may last for one request, so a database that was seen once is remembered.
    databases: BTreeSet<String>,
}

impl Replica {
    /// Looks for scheduled events, and for the app's connections to other databases, unless it has just done so.
    pub(crate) fn find_left_out(&mut self, now: Instant) -> Result<()> {
        let known = &mut self.upkeep.left_out;
        if self.config.shared || known.due.is_some_and(|due| now < due) {
            return Ok(());
        }
        known.due = Some(now + INTERVAL);
        known.events = self.db.events()?;
        let capacity = DATABASES_MAX - known.databases.len();
        let databases = self.db.neighbouring_databases()?;
        known.databases.extend(databases.into_iter().take(capacity));
        Ok(())
    }

    pub(super) fn left_out_problems(&self) -> impl Iterator<Item = Error> {
        let known = &self.upkeep.left_out;
        let advice = |names: Vec<String>, message: &str, next: &str| {
            let message = format!("{message}: {}", listed(&names));
            (!names.is_empty()).then(|| Error::new(Code::Advice, message).next(next))
        };
        let events = known.events.iter().filter(|name| !self.excludes(name));
        let events = advice(
            events.cloned().collect(),
            "scheduled events run only on this node, and stop if it is lost",
            "move them to [jobs], or set [database] topology = \"primary\"; to accept that, add their names to [database] exclude on all nodes",
        );
        let databases = known.databases.iter();
        let databases = databases.filter(|name| !self.excludes(&format!("{name}.*")));
        let databases = advice(
            databases.cloned().collect(),
            "the app's account also uses databases on this server that are not replicated",
            "set [database] topology = \"primary\", which replicates the whole server; to accept that, add NAME.* to [database] exclude on all nodes",
        );
        events.into_iter().chain(databases)
    }
}
