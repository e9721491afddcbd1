//! The users and groups of this host.

use std::ops::Range;
use std::os::fd::AsRawFd as _;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::{fs, io};

use crate::credentials::Credentials;
use crate::program::{Failure, Program};

/// Neither the distributions nor systemd give these numbers to accounts.
const NAMELESS_USERS: Range<u32> = 65520..65534;

/// An entry of the user database, which includes directory services such as LDAP.
#[derive(Clone, Debug)]
pub struct Account {
    /// Its name.
    pub name: String,
    /// Its number.
    pub user: u32,
    /// The number of its primary group.
    pub group: u32,
    /// Its home directory.
    pub home: PathBuf,
    /// Its login shell.
    pub shell: PathBuf,
}

/// A snapshot of the local users or groups, for look-ups that must never wait for a directory service.
#[derive(Debug)]
pub struct Names(Vec<(String, u32)>);

impl Account {
    /// Looks up a name or a number. It blocks.
    pub fn find(key: &str) -> io::Result<Option<Self>> {
        match Program::new("getent").args(["passwd", "--", key]).run() {
            Ok(entry) => Ok(Self::parse(&entry)),
            // getent(1) has this code for a key that it has not found.
            Err(Failure::Exit { status, .. }) if status.code() == Some(2) => Ok(None),
            Err(failure) => Err(failure.into()),
        }
    }

    /// The numbers of all its groups. It blocks.
    pub fn groups(&self) -> io::Result<Vec<u32>> {
        let groups = Program::new("id").args(["-G", "--", &self.name]).run()?;
        Ok(groups.split_whitespace().flat_map(str::parse).collect())
    }

    /// The name of its primary group. It blocks.
    pub fn group_name(&self) -> io::Result<String> {
        let name = Program::new("id").args(["-ng", "--", &self.name]).run()?;
        Ok(name.trim().to_owned())
    }

    fn parse(entry: &str) -> Option<Self> {
        let fields: Vec<_> = entry.trim_end().split(':').collect();
        let &[name, _, user, group, _, home, shell] = fields.as_slice() else {
            return None;
        };
        Some(Self {
            name: name.to_owned(),
            user: user.parse().ok()?,
            group: group.parse().ok()?,
            home: home.into(),
            shell: shell.into(),
        })
    }
}

/// The name of a user number. It blocks, but starts a program only for an account of a directory service.
pub fn name_of(user: u32) -> io::Result<Option<String>> {
    match Names::users().name(user) {
        Some(name) => Ok(Some(name.to_owned())),
        None => Ok(Account::find(&user.to_string())?.map(|it| it.name)),
    }
}

/// Connects to a Unix socket so that its server sees the named account. It blocks.
///
/// If this host has no such account, the server sees a user number that has none either. The socket is given as an open
/// file, because that account may be unable to enter its directory.
pub fn connect_as(name: Option<&str>, socket: &fs::File) -> io::Result<UnixStream> {
    let user = match name {
        Some(name) => user_named(name)?,
        None => None,
    };
    let user = user.map_or_else(nameless_user, Ok)?;
    let connect = || UnixStream::connect(format!("/proc/self/fd/{}", socket.as_raw_fd()));
    if user == rustix::process::geteuid().as_raw() {
        return connect();
    }
    let credentials = Credentials::of(user).ok_or(io::ErrorKind::PermissionDenied)?;
    credentials.run(connect)
}

/// `None` also if the account's number belongs to another name, which is the one that a server would see.
fn user_named(name: &str) -> io::Result<Option<u32>> {
    let user = match Names::users().id(name) {
        Some(user) => Some(user),
        None => Account::find(name)?.map(|it| it.user),
    };
    match user {
        Some(user) if name_of(user)?.as_deref() == Some(name) => Ok(Some(user)),
        _ => Ok(None),
    }
}

fn nameless_user() -> io::Result<u32> {
    for user in NAMELESS_USERS {
        if name_of(user)?.is_none() {
            return Ok(user);
        }
    }
    Err(io::Error::other("every spare user number has an account"))
}

impl Names {
    /// Reads the local users.
    pub fn users() -> Self {
        Self::parse(&fs::read_to_string("/etc/passwd").unwrap_or_default())
    }

    /// Reads the local groups.
    pub fn groups() -> Self {
        Self::parse(&fs::read_to_string("/etc/group").unwrap_or_default())
    }

    /// The first name with this number.
    pub fn name(&self, id: u32) -> Option<&str> {
        let (name, _) = self.0.iter().find(|(_, known)| *known == id)?;
        Some(name)
    }

    /// The number of a name.
    pub fn id(&self, name: &str) -> Option<u32> {
        let (_, id) = self.0.iter().find(|(known, _)| known == name)?;
        Some(*id)
    }

    fn parse(text: &str) -> Self {
        let names = text.lines().filter_map(|line| {
            let mut fields = line.split(':');
            let name = fields.next().filter(|name| !name.is_empty())?;
            Some((name.to_owned(), fields.nth(1)?.parse().ok()?))
        });
        Self(names.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_account_is_found_by_name_or_number() {
        for key in ["root", "0"] {
            let account = Account::find(key).unwrap().unwrap();
            assert_eq!(account.name, "root");
            assert_eq!(account.user, 0);
            assert!(account.groups().unwrap().contains(&account.group));
            let group = account.group_name().unwrap();
            assert_eq!(Names::groups().id(&group), Some(account.group));
        }
        for key in ["no-such-account", "--help", ""] {
            assert!(Account::find(key).unwrap().is_none(), "{key}");
        }
    }

    #[test]
    fn only_the_name_that_a_server_would_see_has_a_user() {
        assert_eq!(user_named("root").unwrap(), Some(0));
        for other in ["0", "no-such-account", ""] {
            assert_eq!(user_named(other).unwrap(), None, "{other}");
        }
        assert_eq!(name_of(nameless_user().unwrap()).unwrap(), None);
    }

    #[test]
    fn a_user_is_found_by_uid_and_a_corrupt_line_is_skipped() {
        let users = Names::parse(
            "root:x:0:0:root:/root:/bin/sh\n\n:x:7\nann:x:1000:1000::/home/ann:/bin/sh\nbob\n",
        );
        assert_eq!(users.name(1000), Some("ann"));
        assert_eq!(users.name(0), Some("root"));
        assert_eq!(users.name(7), None);
        assert_eq!(users.name(100), None);
        assert_eq!(users.id("ann"), Some(1000));
        assert_eq!(users.id("bob"), None);
    }
}
