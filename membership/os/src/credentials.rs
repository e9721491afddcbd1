//! Gives one thread of a root process the ids of another account.
//!
//! Linux keeps ids for each thread. Only the C library makes them the same for a whole process.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use std::{io, panic, thread};

use crate::account::Account;

/// How often remembered groups are checked against the times of these files. A look-up starts two programs, so a change
/// in a directory service shows only at the safety poll.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
const FILES: [&str; 2] = ["/etc/passwd", "/etc/group"];
const REMEMBERED_MAX: usize = 256;
/// The group of a user number that has no account.
const NO_GROUP: u32 = 65534;

/// Whether the process had core dumps before its first change of ids.
static IS_DUMPABLE: LazyLock<bool> = LazyLock::new(system::is_dumpable);

/// A user with its groups.
#[derive(Clone, Debug)]
pub(crate) struct Credentials {
    user: u32,
    group: u32,
    groups: Vec<u32>,
}

struct Remembered {
    credentials: Option<Credentials>,
    /// A thread can take its own ids back. In a user namespace, some of those may not exist.
    can_be_borrowed: bool,
    since: Instant,
    checked: Instant,
    file_times: [Option<std::time::SystemTime>; 2],
}

impl Remembered {
    fn is_current(&mut self) -> bool {
        if self.checked.elapsed() >= CHECK_INTERVAL && self.file_times == file_times() {
            self.checked = Instant::now();
        }
        self.checked.elapsed() < CHECK_INTERVAL && self.since.elapsed() < crate::unit::SAFETY_POLL
    }
}

fn known() -> MutexGuard<'static, BTreeMap<u32, Remembered>> {
    static KNOWN: Mutex<BTreeMap<u32, Remembered>> = Mutex::new(BTreeMap::new());
    KNOWN.lock().unwrap_or_else(PoisonError::into_inner)
}

fn file_times() -> [Option<std::time::SystemTime>; 2] {
    FILES.map(|path| std::fs::metadata(path).ok()?.modified().ok())
}

impl Credentials {
    /// Looks up the groups of an account. It blocks.
    pub(crate) fn find(account: &Account) -> io::Result<Self> {
        Ok(Self {
            user: account.user,
            group: account.group,
            groups: account.groups()?,
        })
    }

    /// Those of a user number, which has no groups unless its account is found. It may block.
    ///
    /// `None` if this process cannot assume them, as in a container that lacks the capabilities or the ids.
    pub(crate) fn of(user: u32) -> Option<Self> {
        if let Some(it) = known().get_mut(&user)
            && it.is_current()
        {
            return it.credentials.clone();
        }
        let times_before = file_times();
        let account = Account::find(&user.to_string()).ok().flatten();
        let found = account.and_then(|account| Self::find(&account).ok());
        // A look-up that has found nothing may have failed, so it is repeated at the next check.
        let file_times = times_before.map(|time| time.filter(|_| found.is_some()));
        let credentials = found.unwrap_or(Self {
            user,
            group: NO_GROUP,
            groups: Vec::new(),
        });
        let credentials = Some(credentials).filter(Self::can_be_assumed);
        let can_be_borrowed = credentials.as_ref().is_some_and(Self::can_be_borrowed);
        let mut known = known();
        if known.len() >= REMEMBERED_MAX {
            known.clear();
        }
        let remembered = Remembered {
            credentials: credentials.clone(),
            can_be_borrowed,
            since: Instant::now(),
            checked: Instant::now(),
            file_times,
        };
        known.insert(user, remembered);
        credentials
    }

    /// What [`Credentials::of`] has found, for [`Credentials::borrow`]. `None` if it would have to look again.
    pub(crate) fn remembered(user: u32) -> Option<Self> {
        let mut known = known();
        let found = known.get_mut(&user)?;
        (found.can_be_borrowed && found.is_current()).then(|| found.credentials.clone())?
    }

    fn can_be_borrowed(&self) -> bool {
        let round_trip = || {
            let own = Self::own()?;
            system::assume(self, false)?;
            system::restore(&own)
        };
        in_thread(round_trip).is_ok()
    }

    fn can_be_assumed(&self) -> bool {
        in_thread(|| system::assume(self, false).is_ok())
    }

    /// Runs `work` with only this account's rights to files. The account cannot signal or trace the thread.
    ///
    /// # Panics
    /// Unless [`Credentials::of`] has returned them.
    pub(crate) fn run<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        in_thread(|| {
            system::assume(self, false).expect("these ids were assumed before");
            work()
        })
    }

    /// Like [`Credentials::run`], on the calling thread, which has its own ids again afterwards. It is for a single
    /// system call, which takes much less time than the start of a thread.
    pub(crate) fn borrow<T>(&self, call: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        struct Restore(Arc<Credentials>);
        impl Drop for Restore {
            fn drop(&mut self) {
                // The thread must not go on with another account's ids. The C library aborts in this case too.
                if system::restore(&self.0).is_err() {
                    std::process::abort();
                }
                restore_core_dumps();
            }
        }
        LazyLock::force(&IS_DUMPABLE);
        let _restore = Restore(Self::own()?);
        system::assume(self, false)?;
        call()
    }

    /// The calling thread's own.
    fn own() -> io::Result<Arc<Self>> {
        thread_local! {
            static OWN: OnceCell<Arc<Credentials>> = const { OnceCell::new() };
        }
        OWN.with(|own| match own.get() {
            Some(known) => Ok(known.clone()),
            None => {
                let groups = rustix::process::getgroups()?;
                let found = Arc::new(Self {
                    user: rustix::process::geteuid().as_raw(),
                    group: rustix::process::getegid().as_raw(),
                    groups: groups.into_iter().map(|group| group.as_raw()).collect(),
                });
                Ok(own.get_or_init(|| found).clone())
            }
        })
    }

    /// Changes this thread's ids for good. A program that the thread then executes has them.
    pub(crate) fn adopt(&self) -> io::Result<()> {
        system::assume(self, true)
    }
}

fn in_thread<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    LazyLock::force(&IS_DUMPABLE);
    let outcome = thread::scope(|scope| scope.spawn(work).join());
    restore_core_dumps();
    outcome.unwrap_or_else(|cause| panic::resume_unwind(cause))
}

/// A change of ids in any thread turns off the whole process's core dumps.
fn restore_core_dumps() {
    if *IS_DUMPABLE {
        system::make_dumpable();
    }
}

#[cfg(target_os = "linux")]
mod system {
    use std::io;

    use rustix::process::{DumpableBehavior, Gid, Uid, dumpable_behavior, set_dumpable_behavior};
    use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};

    use super::Credentials;

    pub(super) fn assume(credentials: &Credentials, is_final: bool) -> io::Result<()> {
        let groups = credentials.groups.iter().copied().map(Gid::from_raw);
        set_thread_groups(&Vec::from_iter(groups))?;
        let group = Gid::from_raw(credentials.group);
        let real_group = is_final.then_some(group);
        set_thread_res_gid(real_group, group, real_group)?;
        let user = Uid::from_raw(credentials.user);
        let real_user = is_final.then_some(user);
        Ok(set_thread_res_uid(real_user, user, real_user)?)
    }

    /// The user comes first, because it brings back the right to set the groups.
    pub(super) fn restore(own: &Credentials) -> io::Result<()> {
        set_thread_res_uid(None, Uid::from_raw(own.user), None)?;
        set_thread_res_gid(None, Gid::from_raw(own.group), None)?;
        let groups = own.groups.iter().copied().map(Gid::from_raw);
        Ok(set_thread_groups(&Vec::from_iter(groups))?)
    }

    pub(super) fn is_dumpable() -> bool {
        matches!(dumpable_behavior(), Ok(DumpableBehavior::Dumpable))
    }

    pub(super) fn make_dumpable() {
        let _ = set_dumpable_behavior(DumpableBehavior::Dumpable);
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    use std::io;

    use super::Credentials;

    pub(super) fn assume(credentials: &Credentials, _: bool) -> io::Result<()> {
        let message = format!("changing to {credentials:?} needs Linux");
        Err(io::Error::new(io::ErrorKind::Unsupported, message))
    }

    pub(super) fn restore(_: &Credentials) -> io::Result<()> {
        Ok(())
    }

    pub(super) fn is_dumpable() -> bool {
        false
    }

    pub(super) fn make_dumpable() {}
}
