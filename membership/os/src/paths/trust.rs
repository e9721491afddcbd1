//! Decides whether root may follow a link of another account.
//!
//! The link must give its owner nothing new. The owner must be able to enter every directory above the target, and:
//!
//! - have the rights to the target that the caller is about to use, or
//! - own a directory above the target, where it could rename things into place without any link. That admits a
//!   deployment account's `current -> releases/42`, with the app's files in it. It does not admit a link that leads
//!   straight to something of root's.
//!
//! The kernel answers these questions, in a thread with the owner's ids, so groups and ACLs count.

use std::fs::{File, Metadata};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::{Access, AtFlags, OFlags, accessat};
use rustix::io::Errno;

use super::walk::{Link, enter};
use super::{Intent, Place, is_guarded};
use crate::account::Names;
use crate::credentials::Credentials;

const STICKY: u32 = 0o1000;

/// A directory above a place.
struct Ancestor {
    handle: File,
    metadata: Metadata,
}

/// Fails unless `link` may lead to `place`.
pub(super) fn require(link: &Link, place: &Place, intent: Intent) -> io::Result<()> {
    let ancestors = ancestors(place)?;
    let target = match place.metadata() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        found => Some(found?),
    };
    let is_roots = target.as_ref().unwrap_or(&ancestors[0].metadata).uid() == 0;
    let could_rename = ancestors
        .iter()
        .any(|ancestor| ancestor.metadata.uid() == link.user);
    let is_permitted = || {
        ancestors.iter().all(Ancestor::can_enter)
            && (could_rename && !(link.is_last && is_roots)
                || has_rights(link.user, place, target.as_ref(), intent))
    };
    if Credentials::of(link.user).is_some_and(|owner| owner.run(is_permitted)) {
        return Ok(());
    }
    Err(refusal(link, &place.path()))
}

pub(super) fn with_owners_rights<T: Send>(place: &Place, work: impl FnOnce() -> T + Send) -> T {
    match sole_owner(place) {
        Some(credentials) => credentials.run(work),
        None => work(),
    }
}

pub(super) fn refusal(link: &Link, target: &Path) -> io::Error {
    let users = Names::users();
    let number = format!("user {}", link.user);
    let message = format!(
        "the link {} is not followed, because its owner {} has no such access to {}; remove the link, or configure the real path",
        link.path.display(),
        users.name(link.user).unwrap_or(&number),
        target.display(),
    );
    io::Error::new(io::ErrorKind::PermissionDenied, message)
}

/// The account that owns both a file and its directory, if it can reach and change them.
fn sole_owner(place: &Place) -> Option<Credentials> {
    let directory = place.parent.metadata().ok()?;
    let user = directory.uid();
    let is_own = |metadata: &Metadata| metadata.uid() == user && metadata.mode() & 0o600 == 0o600;
    let is_sole = is_own(&directory) && place.metadata().ok().is_none_or(|file| is_own(&file));
    if !is_guarded() || user == 0 || !is_sole {
        return None;
    }
    let ancestors = ancestors(place).ok()?;
    Credentials::of(user).filter(|owner| owner.run(|| ancestors.iter().all(Ancestor::can_enter)))
}

/// Whether this thread, which has the ids of `user`, could do what root intends.
fn has_rights(user: u32, place: &Place, target: Option<&Metadata>, intent: Intent) -> bool {
    let name = Path::new(&place.name);
    let can = |access| permits(&place.parent, name, access);
    match (intent, target) {
        (Intent::Look, _) | (Intent::Read, None) => true,
        (Intent::Read, Some(_)) => can(Access::READ_OK),
        (Intent::Write, None) => permits(&place.parent, ".".as_ref(), Access::WRITE_OK),
        // In a directory such as /tmp, the right to write gives no right to the files of others.
        (Intent::Write, Some(it)) if it.is_dir() && it.mode() & STICKY != 0 => it.uid() == user,
        (Intent::Write, Some(it)) => {
            can(Access::READ_OK) && can(Access::WRITE_OK) && (!it.is_dir() || can(Access::EXEC_OK))
        }
    }
}

fn permits(directory: impl AsFd, name: &Path, access: Access) -> bool {
    // The kernel reports a read-only mount, such as that of the unit's sandbox, only after the permissions have passed.
    matches!(
        accessat(directory, name, access, AtFlags::EACCESS),
        Ok(()) | Err(Errno::ROFS)
    )
}

/// The directory of `place`, and those above it up to the root.
fn ancestors(place: &Place) -> io::Result<Vec<Ancestor>> {
    let mut ancestors = vec![Ancestor::open(&place.parent, ".")?];
    loop {
        let below = &ancestors[ancestors.len() - 1];
        let above = Ancestor::open(&below.handle, "..")?;
        if above.identity() == below.identity() {
            return Ok(ancestors);
        }
        ancestors.push(above);
    }
}

impl Ancestor {
    fn open(directory: impl AsFd, name: &str) -> io::Result<Self> {
        let handle = File::from(enter(directory, name.as_ref(), OFlags::empty())?);
        let metadata = handle.metadata()?;
        Ok(Self { handle, metadata })
    }

    fn identity(&self) -> (u64, u64) {
        (self.metadata.dev(), self.metadata.ino())
    }

    fn can_enter(&self) -> bool {
        permits(&self.handle, ".".as_ref(), Access::EXEC_OK)
    }
}
