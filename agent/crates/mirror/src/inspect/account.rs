//! The accounts as which an app may run.

use std::path::PathBuf;

use basic_os::host::facts::{Unknown, observe};
use basic_os::host::files::Stat;
use serde::{Deserialize, Serialize};

const FIRST_PERSON: u32 = 1000;

/// An account of this host.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Account {
    /// Its name.
    pub name: String,
    /// Its number.
    pub user: u32,
    /// The number of its group.
    pub group: u32,
    pub home: PathBuf,
    /// It is neither root nor a person's.
    pub is_for_service: bool,
}

impl Account {
    /// Looks up a name or a number.
    pub fn find(key: &str) -> Option<Self> {
        let look = || match basic_os::account::Account::find(key) {
            Ok(found) => Ok(found.map(Self::of)),
            Err(error) => Err(Unknown::new(key, &error)),
        };
        observe(format_args!("account {key}"), look).ok()?
    }

    fn of(account: basic_os::account::Account) -> Self {
        let user = account.user;
        let has_no_shell = account.shell.ends_with("nologin") || account.shell.ends_with("false");
        Self {
            is_for_service: user != 0
                && account.name != "nobody"
                && (user < FIRST_PERSON || has_no_shell),
            name: account.name,
            user,
            group: account.group,
            home: account.home,
        }
    }

    /// Whether a file is its own, or writable for its group.
    pub fn may_own_file(&self, file: &Stat) -> bool {
        file.user == self.user || file.group == self.group && file.mode & 0o020 != 0
    }
}
