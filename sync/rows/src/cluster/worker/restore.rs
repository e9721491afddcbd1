//! Makes a dump the cluster's database.

use std::fs::File;

use basic_database_types::{Code, Error, Outcome, State};

use super::Worker;
use crate::cluster::lifecycle::Event;
use crate::error::Result;

impl Worker {
    /// Whether this node's database has tables, or another node's.
    pub(in crate::cluster) fn has_tables(&mut self) -> Result<bool> {
        let elsewhere = (self.database.view().peers.values()).any(|peer| peer.tables > 0);
        Ok(self.replica()?.has_tables()? || (elsewhere && !self.database.0.config.shared))
    }

    /// Loads the dump, and founds a lineage that outranks the other nodes'.
    pub(in crate::cluster) fn load(&mut self, dump: &mut File) -> Result<Outcome> {
        let is_shared = self.database.0.config.shared;
        if is_shared && !self.captures_shared() {
            let message = "only the node that captures a shared database can replace it";
            let error = Error::new(Code::Invalid, message);
            return Err(error.next("run the command on the first node by name"));
        }
        self.advance(Event::BootstrapBegan);
        let saved = self.replica()?.load(dump)?;
        if is_shared {
            self.bootstrap(|replica, _| replica.found(0))?;
        } else {
            self.adopt(true)?;
        }
        let tables = self.replica()?.catalog.tables.keys().cloned().collect();
        Ok(Outcome { tables, saved })
    }

    /// Catches up with a restore on another node. `adopt` allows saving and replacing this node's rows.
    pub(in crate::cluster) fn follow_restore(&mut self, adopt: bool) -> Result<()> {
        if adopt && self.stage.state() == State::Blocked {
            self.adopt(false)?;
        }
        self.member()?.follow_ids(0)
    }
}
