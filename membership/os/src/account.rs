//! The users and groups of this host.

use std::ops::Range;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{fs, io};

use rustix::net::SocketAddrUnix;

use crate::credentials::Credentials;
use crate::program::{Failure, Program};

/// Neither the distributions nor systemd give these numbers to accounts.
const NAMELESS_USERS: Range<u32> = 65520..65534;
const USERS_FILE: &str = "/etc/passwd";
/// Two changes of a file that are less than this apart may leave it with the same time.
const TIME_STEP_MAX: Duration = Duration::from_secs(2);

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
    match local_name_of(user) {
        Some(name) => Ok(Some(name)),
        None => Ok(Account::find(&user.to_string())?.map(|account| account.name)),
    }
}

/// Like [`name_of`], for the accounts of `/etc/passwd` alone. It starts no program.
pub fn local_name_of(user: u32) -> Option<String> {
    local_users().name(user).map(str::to_owned)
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
    let connect = || UnixStream::connect(path_of(socket));
    if user == rustix::process::geteuid().as_raw() {
        return connect();
    }
    let credentials = Credentials::of(user).ok_or(io::ErrorKind::PermissionDenied)?;
    credentials.run(connect)
}

/// Like [`connect_as`], but it never waits, and neither does the stream.
///
/// `None` if only [`connect_as`] can do it: the account is not a local one whose groups are known, or the server's
/// backlog is full.
pub fn try_connect_as(name: &str, socket: &fs::File) -> io::Result<Option<UnixStream>> {
    let users = local_users();
    let Some(user) = users.id(name).filter(|id| users.name(*id) == Some(name)) else {
        return Ok(None);
    };
    let stream = nonblocking_socket()?;
    let address = SocketAddrUnix::new(path_of(socket))?;
    let connect = || Ok(rustix::net::connect(&stream, &address)?);
    let connected = if user == rustix::process::geteuid().as_raw() {
        connect()
    } else if let Some(credentials) = Credentials::remembered(user) {
        credentials.borrow(connect)
    } else {
        return Ok(None);
    };
    match connected {
        Ok(()) => Ok(Some(stream)),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
        Err(error) => Err(error),
    }
}

fn path_of(file: &fs::File) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}

#[cfg(target_os = "linux")]
fn nonblocking_socket() -> io::Result<UnixStream> {
    use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with};
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    Ok(socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)?.into())
}

#[cfg(not(target_os = "linux"))]
fn nonblocking_socket() -> io::Result<UnixStream> {
    Err(io::ErrorKind::Unsupported.into())
}

/// The local users as of now.
fn local_users() -> Arc<Names> {
    static USERS: ParsedNames = ParsedNames(Mutex::new(None));
    USERS.current(USERS_FILE.as_ref(), SystemTime::now())
}

/// The names of a file, which is parsed again only if it has changed.
struct ParsedNames(Mutex<Option<(FileState, Arc<Names>)>>);

/// The device, the inode, and the time of the last change, which no program can set.
type FileState = (u64, u64, Duration);

impl ParsedNames {
    fn current(&self, path: &Path, now: SystemTime) -> Arc<Names> {
        let state = fs::metadata(path).ok().and_then(|file| {
            let seconds = file.ctime().try_into().ok()?;
            let changed = Duration::new(seconds, file.ctime_nsec().try_into().ok()?);
            Some((file.dev(), file.ino(), changed))
        });
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, names)) = known.as_ref().filter(|(then, _)| Some(*then) == state) {
            return names.clone();
        }
        let text = fs::read_to_string(path);
        let names = Arc::new(Names::parse(text.as_deref().unwrap_or_default()));
        let is_settled = |(.., changed): &FileState| UNIX_EPOCH + *changed + TIME_STEP_MAX < now;
        let state = state.filter(|state| text.is_ok() && is_settled(state));
        *known = state.map(|state| (state, names.clone()));
        names
    }
}

/// `None` also if the account's number belongs to another name, which is the one that a server would see.
fn user_named(name: &str) -> io::Result<Option<u32>> {
    let user = match local_users().id(name) {
        Some(user) => Some(user),
        None => Account::find(name)?.map(|account| account.user),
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
        Self::parse(&fs::read_to_string(USERS_FILE).unwrap_or_default())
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
    fn every_change_of_the_users_counts_at_once() {
        let directory = tempfile::tempdir().unwrap();
        let [path, draft] = ["passwd", "draft"].map(|name| directory.path().join(name));
        let parsed = ParsedNames(Mutex::new(None));
        let later = SystemTime::now() + Duration::from_secs(3600);
        for user in 1000..1010 {
            fs::write(&path, format!("ann:x:{user}")).unwrap();
            let names = parsed.current(&path, SystemTime::now());
            assert_eq!(names.id("ann"), Some(user));
        }
        let first = parsed.current(&path, later);
        assert!(Arc::ptr_eq(&first, &parsed.current(&path, later)));
        fs::write(&draft, "bob:x:1009").unwrap();
        fs::rename(&draft, &path).unwrap();
        assert_eq!(parsed.current(&path, later).name(1009), Some("bob"));
        fs::remove_file(&path).unwrap();
        assert_eq!(parsed.current(&path, later).name(1009), None);
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn a_login_without_a_thread_has_the_accounts_rights_and_leaves_none_behind() {
        use std::os::unix::fs::PermissionsExt as _;

        use rustix::fs::OFlags;

        let ids = || {
            let status = fs::read_to_string("/proc/thread-self/status").unwrap();
            let names = ["Uid:", "Gid:", "Groups:", "CapEff:"];
            let is_id = |line: &&str| names.iter().any(|name| line.starts_with(name));
            Vec::from_iter(status.lines().filter(is_id).map(str::to_owned))
        };
        let before = ids();
        let own = rustix::process::geteuid();
        let name = match own.is_root() {
            true => "nobody".to_owned(),
            false => name_of(own.as_raw()).unwrap().unwrap(),
        };
        let account = Account::find(&name).unwrap().unwrap();
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("socket");
        let listener = tokio::net::UnixListener::bind(&path).unwrap();
        let socket = crate::paths::open_with(&path, OFlags::PATH, 0).unwrap();
        let set_mode = |mode| fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        set_mode(0o777);
        let _first = connect_as(Some(&name), &socket).unwrap();
        let _second = try_connect_as(&name, &socket).unwrap().unwrap();
        for _ in 0..2 {
            let seen = listener.accept().await.unwrap().0.peer_cred().unwrap();
            assert_eq!((seen.uid(), seen.gid()), (account.user, account.group));
        }
        assert_eq!(ids(), before);
        set_mode(0o070);
        let refused = try_connect_as(&name, &socket).unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::PermissionDenied);
        assert_eq!(ids(), before);
        assert!(
            try_connect_as("no-such-account", &socket)
                .unwrap()
                .is_none()
        );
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
