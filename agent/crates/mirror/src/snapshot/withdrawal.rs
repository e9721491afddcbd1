//! Ends an access on this host as soon as the writer has withdrawn it, also if that snapshot cannot be installed yet.
//!
//! Where the app runs on all nodes, a snapshot with new code waits for an operator's command, and so do all later ones. What
//! those grant waits too: the host's next install compares with its last snapshot, and would never take such a grant back.

use super::{Blob, Index, Retained, Store};
use crate::error::Result;
use crate::system::{Accounts, Logins, shadow};

pub(crate) struct Withdrawal {
    installed: Accounts,
    remaining: Accounts,
    own: Logins,
}

impl Withdrawal {
    /// `None` if the host has no access that the snapshot `index` withdraws. The caller holds the store's lock.
    pub(crate) fn by(store: &Store, index: Blob) -> Result<Option<Self>> {
        let Some(head) = store.state()?.current().cloned() else {
            return Ok(None);
        };
        let installed = Index::scope_of(store, head.index)?.system;
        let Some((installed, later)) = installed.zip(Index::scope_of(store, index)?.system) else {
            return Ok(None);
        };
        let this = Self {
            remaining: installed.accounts.withdrawn_by(&later.accounts),
            installed: installed.accounts,
            own: Retained::of_writer(store)?.logins,
        };
        let is_done = shadow::has_followed(&this.installed, &this.remaining, &this.own)?;
        Ok((!is_done).then_some(this))
    }

    pub(crate) fn carry_out(&self) -> Result<()> {
        shadow::follow(&self.installed, &self.remaining, &self.own)
    }
}
