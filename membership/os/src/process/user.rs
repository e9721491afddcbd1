//! `[app] user`: the account under which an agent that is root runs the app and the jobs.

use std::io;

use crate::account::Account;

/// An account of this host.
#[derive(Clone, Debug)]
pub struct User(pub(super) Account);

impl User {
    /// Looks up a name or a number. `None` is the agent's own account.
    ///
    /// # Errors
    /// If there is no such account, or the agent is not root.
    pub fn find(name: &str) -> io::Result<Option<Self>> {
        let Some(account) = Account::find(name)? else {
            return Err(io::Error::other(format!(
                "[app] user {name:?} does not exist on this host"
            )));
        };
        let own = rustix::process::geteuid();
        if account.user == own.as_raw() {
            return Ok(None);
        } else if !own.is_root() {
            return Err(io::Error::other(format!(
                "only root can run the app as {}; run the agent as root, or remove [app] user",
                account.name
            )));
        }
        Ok(Some(Self(account)))
    }
}
