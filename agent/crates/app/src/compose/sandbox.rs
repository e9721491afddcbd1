//! `basic-agent run-in-image`: becomes a program of an image's copy, in a mount namespace of its own.
//!
//! The program keeps the host's network and process ids, so the agent treats it as any other server. It is never root,
//! and sees none of the host's files but its container's mounts.

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::{env, io};

use basic_database::Image;
use basic_os::paths::Owner;
use basic_os::program::Program;

/// It returns only if it has failed. The process must have one thread.
pub fn execute(
    image: &Path,
    owner: Owner,
    directory: &Path,
    dies_with_parent: bool,
    words: &[String],
) -> io::Error {
    let enter = || {
        if owner.user == 0 {
            return Err(io::Error::other(
                "an image's program does not run as root; give its data to another user",
            ));
        }
        let image = Image::open(image)?;
        system::enter(&image)?;
        env::set_current_dir(directory)?;
        system::become_user(owner, dies_with_parent).map(|()| image)
    };
    let [name, arguments @ ..] = words else {
        return io::ErrorKind::InvalidInput.into();
    };
    let image = match enter() {
        Ok(image) => image,
        Err(error) => return error,
    };
    let own = env::vars_os().filter_map(|(name, value)| {
        Some((
            name.to_str()?.strip_prefix(Image::PREFIX)?.to_owned(),
            value,
        ))
    });
    let mut program = Program::new(name);
    program.args(arguments).inherit(|_| false);
    program
        .env("HOME", "/nonexistent")
        .env("PATH", image.search_path());
    program.envs(image.variables.iter().cloned()).envs(own);
    program.command().exec()
}

#[cfg(target_os = "linux")]
mod system {
    use std::fs::File;
    use std::io;
    use std::os::fd::{AsRawFd as _, OwnedFd};
    use std::path::{Path, PathBuf};

    use basic_database::{Image, Mount};
    use basic_os::paths::Owner;
    use nix::mount::{MntFlags, MsFlags, mount, umount2};
    use nix::sched::{CloneFlags, unshare};
    use rustix::fs::{
        Mode, OFlags, ResolveFlags, fchmod, fstat, mkdirat, openat, openat2, symlinkat,
    };
    use rustix::io::Errno;
    use rustix::process::{Gid, Signal, Uid, getppid, set_parent_process_death_signal};
    use rustix::thread::{
        set_no_new_privs, set_thread_groups, set_thread_res_gid, set_thread_res_uid,
    };

    /// What an engine gives every container.
    const SHARED: [&str; 9] = [
        "/dev/null",
        "/dev/random",
        "/dev/shm",
        "/dev/tty",
        "/dev/urandom",
        "/dev/zero",
        "/etc/hosts",
        "/etc/resolv.conf",
        "/proc",
    ];
    const LINKS: [(&str, &str); 4] = [
        ("fd", "/proc/self/fd"),
        ("stdin", "/proc/self/fd/0"),
        ("stdout", "/proc/self/fd/1"),
        ("stderr", "/proc/self/fd/2"),
    ];
    const NONE: Option<&str> = None;

    pub(super) fn enter(image: &Image) -> io::Result<()> {
        let shared = SHARED.map(|path| Mount {
            target: path.into(),
            source: path.into(),
            is_read_only: false,
        });
        let mounts = Vec::from_iter(
            shared
                .iter()
                .chain(&image.mounts)
                .filter(|mount| mount.source.exists()),
        );
        let path = image.root();
        unshare(CloneFlags::CLONE_NEWNS)?;
        mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_SLAVE, NONE)?;
        bind(&path, &path)?;
        let root = File::open(&path)?;
        // Nothing is mounted yet, so only the copy changes.
        for it in &mounts {
            create(&root, &it.target, it.source.is_dir()).map_err(failed(it))?;
        }
        let devices = open(&root, "/dev".as_ref(), OFlags::PATH)?;
        for (name, target) in LINKS {
            // An earlier program has created it.
            let _ = symlinkat(target, &devices, name);
        }
        for it in &mounts {
            attach(&root, it).map_err(failed(it))?;
        }
        std::env::set_current_dir(&path)?;
        nix::unistd::pivot_root(".", ".")?;
        Ok(umount2(".", MntFlags::MNT_DETACH)?)
    }

    pub(super) fn become_user(owner: Owner, dies_with_parent: bool) -> io::Result<()> {
        let parent = getppid();
        let (user, group) = (Uid::from_raw(owner.user), Gid::from_raw(owner.group));
        set_no_new_privs(true)?;
        set_thread_groups(&[])?;
        set_thread_res_gid(group, group, group)?;
        set_thread_res_uid(user, user, user)?;
        // A change of user cancels the signal, so it is set last.
        if dies_with_parent {
            set_parent_process_death_signal(Some(Signal::QUIT))?;
            if getppid() != parent {
                return Err(io::Error::other("the process that started it has ended"));
            }
        }
        Ok(())
    }

    /// Creates a mount point, and lets every user pass the directories above it.
    fn create(root: &File, target: &Path, is_directory: bool) -> io::Result<()> {
        let mut path = PathBuf::from("/");
        for name in target.iter().skip(1) {
            let parent = open(root, &path, OFlags::DIRECTORY)?;
            let mode = Mode::from_raw_mode(fstat(&parent)?.st_mode);
            if !mode.contains(Mode::XOTH) {
                fchmod(&parent, mode | Mode::XOTH)?;
            }
            path.push(name);
            let created = if path == target && !is_directory {
                openat(
                    &parent,
                    name,
                    OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC,
                    Mode::empty(),
                )
                .map(drop)
            } else {
                mkdirat(&parent, name, Mode::from_raw_mode(0o755))
            };
            if created != Err(Errno::EXIST) {
                created?;
            }
        }
        Ok(())
    }

    fn attach(root: &File, it: &Mount) -> io::Result<()> {
        let pinned =
            |target: &OwnedFd| PathBuf::from(format!("/proc/self/fd/{}", target.as_raw_fd()));
        let target = open(root, &it.target, OFlags::PATH)?;
        bind(&it.source, &pinned(&target))?;
        if it.is_read_only {
            // The first descriptor is of what lies below the new mount.
            let target = open(root, &it.target, OFlags::PATH)?;
            let flags =
                MsFlags::MS_BIND | MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY | MsFlags::MS_NOSUID;
            mount(NONE, &pinned(&target), NONE, flags, NONE)?;
        }
        Ok(())
    }

    fn bind(source: &Path, target: &Path) -> io::Result<()> {
        Ok(mount(
            Some(source),
            target,
            NONE,
            MsFlags::MS_BIND | MsFlags::MS_REC,
            NONE,
        )?)
    }

    /// No link of the image's leads out of it.
    fn open(root: &File, path: &Path, flags: OFlags) -> io::Result<OwnedFd> {
        let within = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
        loop {
            // The kernel refuses a `..` while anything on the host is being renamed or mounted.
            match openat2(root, path, flags | OFlags::CLOEXEC, Mode::empty(), within) {
                Err(Errno::AGAIN) => {}
                outcome => return Ok(outcome?),
            }
        }
    }

    fn failed(it: &Mount) -> impl FnOnce(io::Error) -> io::Error {
        move |error| {
            io::Error::other(format!(
                "cannot mount {} in the image: {error}",
                it.target.display()
            ))
        }
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    use std::io;

    pub(super) fn enter(_: &basic_database::Image) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(super) fn become_user(_: basic_os::paths::Owner, _: bool) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
