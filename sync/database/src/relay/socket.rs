//! A relay's Unix socket, which the agent keeps in place.
//!
//! Others change the socket and its directory while the agent runs. A copy replaces the data directory, in which the
//! RPM packages of MySQL keep the socket. Debian's package makes `/run/mysqld` private during an upgrade, and leaves the
//! repair to a unit that is masked. systemd deletes that directory when the unit stops.
//!
//! Any user may connect, as to the server's own socket. The socket grants nothing that the TCP port does not.

use std::fs::{self, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use basic_database_types::{Code, Error};
use basic_os::atomic::directory_of;
use basic_os::listeners;
use basic_os::paths::{self, Intent};
use futures_util::{StreamExt as _, stream};
use rustix::fs::OFlags;
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe;
use tokio::net::{UnixListener, UnixStream};
use tokio::time::{Instant, sleep_until, timeout_at};
use tracing::{info, warn};

use super::accepted::{Accepted, Client};

/// How often the socket is checked although the kernel has reported no change.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// How often it is checked while it is missing, or cannot be watched.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The permission of a directory's group and of all others to reach a file in it by its name.
const SEARCH_BITS: u32 = 0o011;
/// MySQL's packages mean it to be open. One may have closed it while the agent was stopped.
const PACKAGED_DIRECTORY: &str = "/run/mysqld";

/// Gets the reason why the socket does not work, or `None` once it works again.
pub(crate) type Reporter = Box<dyn Fn(Option<Error>) + Send + Sync>;

pub struct Socket {
    path: PathBuf,
    /// The directory is the server's data directory. A copy creates that, and would fail if the relay had done so.
    is_in_data: bool,
    /// The search permissions that the directory must keep.
    search_bits: u32,
    bound: Option<Bound>,
    /// It becomes readable when the socket or its directory changes.
    watch: Option<pipe::Receiver>,
    /// Clients that keep arriving must not postpone the next check.
    checked: Instant,
    report: Reporter,
    is_broken: bool,
}

struct Bound {
    listener: UnixListener,
    /// The device and the inode of its file.
    file: (u64, u64),
}

impl Socket {
    /// `data_dir` is given for a server whose files are private even if their directory is not.
    pub fn new(path: &Path, data_dir: Option<&Path>, report: Reporter) -> Self {
        let real = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let directory = real(directory_of(path));
        let is_in_data = data_dir.is_some_and(|data| real(data) == directory);
        let is_open = is_in_data || directory == Path::new(PACKAGED_DIRECTORY);
        Self {
            path: path.to_owned(),
            is_in_data,
            search_bits: if is_open { SEARCH_BITS } else { 0 },
            bound: None,
            watch: None,
            checked: Instant::now(),
            report,
            is_broken: false,
        }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Binds the socket, and returns its clients.
    pub(super) async fn listen(mut self) -> io::Result<Accepted> {
        self.restore().await?;
        let clients = stream::unfold(self, |mut socket| async move {
            let client = socket.accept().await.map(Client::on_socket);
            Some((client, socket))
        });
        Ok(clients.boxed())
    }

    async fn accept(&mut self) -> io::Result<UnixStream> {
        loop {
            let accepting = async {
                match &self.bound {
                    Some(bound) => bound.listener.accept().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                () = changed(self.watch.as_mut(), self.checked) => {}
                accepted = accepting => return accepted.map(|(client, _)| client),
            }
            let outcome = self.restore().await;
            self.note(outcome);
        }
    }

    fn note(&mut self, outcome: io::Result<()>) {
        let was_broken = std::mem::replace(&mut self.is_broken, outcome.is_err());
        match outcome {
            Err(error) if !was_broken => {
                let message = format!("cannot restore the socket {}: {error}", self.path.display());
                warn!("{message}");
                let next = "stop what else uses that path, or let the agent write to its directory; the agent tries again by itself";
                (self.report)(Some(Error::new(Code::Server, message).next(next)));
            }
            Ok(()) if was_broken => (self.report)(None),
            _ => {}
        }
    }

    /// Makes the directory, its permissions and the socket what they should be.
    async fn restore(&mut self) -> io::Result<()> {
        self.watch = None;
        self.checked = Instant::now();
        let directory = directory_of(&self.path).to_owned();
        if !directory.try_exists()? {
            if self.is_in_data {
                return Ok(());
            }
            paths::create_dir_all(&directory, 0o755)?;
            let created = paths::open_with(&directory, OFlags::DIRECTORY | OFlags::NOFOLLOW, 0)?;
            created.set_permissions(Permissions::from_mode(0o755))?;
        }
        // The watch begins before the checks, so that it has every later change.
        let watch = watch(&directory, &self.path);
        self.keep_searchable(&directory)?;
        let directory = paths::directory(&directory, Intent::Write)?;
        let pinned = directory.join(self.path.file_name().unwrap_or_default());
        let found = paths::if_present(pinned.symlink_metadata())?;
        if self.bound.is_none()
            && let Some(listener) = listeners::inherited_unix(&self.path)
            && let Some(file) = found.as_ref().filter(|it| it.file_type().is_socket())
        {
            self.bound = Some(Bound {
                listener: UnixListener::from_std(listener)?,
                file: identity(file),
            });
        }
        let own = self.bound.as_ref().map(|bound| bound.file);
        if found
            .as_ref()
            .is_some_and(|file| Some(identity(file)) == own)
        {
            if found.is_some_and(|file| file.mode() & 0o777 != 0o777) {
                open_to_all(&pinned)?;
            }
            self.watch = watch.ok();
            return Ok(());
        }
        remove_if_unused(&pinned).await?;
        // The kernel lists a socket under the path that it was bound to. Binding replaces nothing.
        let listener = UnixListener::bind(&self.path)?;
        listeners::keep_unix(&listener);
        open_to_all(&pinned)?;
        let file = identity(&pinned.symlink_metadata()?);
        if self.bound.replace(Bound { listener, file }).is_some() {
            info!(path = %self.path.display(), "restored the relay's socket");
        }
        Ok(())
    }

    fn keep_searchable(&mut self, directory: &Path) -> io::Result<()> {
        let mode = paths::metadata(directory)?.mode() & 0o7777;
        if self.bound.is_none() {
            self.search_bits |= mode & SEARCH_BITS;
        }
        if mode & self.search_bits != self.search_bits {
            let opened = paths::open_with(directory, OFlags::DIRECTORY, 0)?;
            opened.set_permissions(Permissions::from_mode(mode | self.search_bits))?;
            info!(directory = %directory.display(), "opened the directory of the relay's socket to its clients");
        }
        Ok(())
    }
}

/// Removes a socket on which nothing listens. In `/tmp`, a server of another user could not replace it.
pub(crate) async fn remove_if_unused(path: &Path) -> io::Result<()> {
    let found = paths::if_present(path.symlink_metadata())?;
    if found.is_some_and(|file| file.file_type().is_socket())
        && UnixStream::connect(path).await.is_err()
    {
        fs::remove_file(path)?;
    }
    Ok(())
}

fn identity(file: &Metadata) -> (u64, u64) {
    (file.dev(), file.ino())
}

/// Returns once the socket should be checked.
async fn changed(watch: Option<&mut pipe::Receiver>, checked: Instant) {
    let Some(watch) = watch else {
        return sleep_until(checked + RETRY_INTERVAL).await;
    };
    // The buffer has room for an event with the longest name.
    if let Ok(Err(_)) = timeout_at(checked + CHECK_INTERVAL, watch.read(&mut [0; 512])).await {
        sleep_until(checked + RETRY_INTERVAL).await;
    }
}

#[cfg(target_os = "linux")]
fn watch(directory: &Path, socket: &Path) -> io::Result<pipe::Receiver> {
    use rustix::fs::inotify::{self, CreateFlags, WatchFlags};

    let inotify = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC)?;
    // Deleting the socket changes its number of links, which is an attribute.
    let events = WatchFlags::ATTRIB | WatchFlags::MOVE_SELF | WatchFlags::DELETE_SELF;
    inotify::add_watch(&inotify, directory, events)?;
    inotify::add_watch(&inotify, socket, events)?;
    // This type reads any descriptor that does not block.
    pipe::Receiver::from_owned_fd_unchecked(inotify)
}

#[cfg(not(target_os = "linux"))]
fn watch(_: &Path, _: &Path) -> io::Result<pipe::Receiver> {
    Err(io::ErrorKind::Unsupported.into())
}

/// The directory's owner could put a link in the socket's place, so the mode is set through a descriptor.
#[cfg(target_os = "linux")]
pub(super) fn open_to_all(path: &Path) -> io::Result<()> {
    use std::os::fd::AsRawFd as _;

    use rustix::fs::Mode;
    let socket = fs::File::from(rustix::fs::open(
        path,
        OFlags::PATH | OFlags::NOFOLLOW,
        Mode::empty(),
    )?);
    if !socket.metadata()?.file_type().is_socket() {
        return Err(io::ErrorKind::AlreadyExists.into());
    }
    fs::set_permissions(
        format!("/proc/self/fd/{}", socket.as_raw_fd()),
        Permissions::from_mode(0o777),
    )
}

#[cfg(not(target_os = "linux"))]
pub(super) fn open_to_all(path: &Path) -> io::Result<()> {
    fs::set_permissions(path, Permissions::from_mode(0o777))
}

#[cfg(test)]
mod tests {
    use tokio::sync::watch::{Receiver, channel};
    use tokio::time::{sleep, timeout};

    use super::*;

    /// Serves the socket until the test ends, and returns its problem.
    async fn serve(path: &Path, data_dir: Option<&Path>) -> Receiver<Option<Error>> {
        let (sender, problem) = channel(None);
        let report = Box::new(move |error| drop(sender.send_replace(error)));
        let mut clients = Socket::new(path, data_dir, report).listen().await.unwrap();
        tokio::spawn(async move { while clients.next().await.is_some() {} });
        problem
    }

    /// The limit is below [`CHECK_INTERVAL`], so the kernel's report must have led to the repair.
    async fn until_it_works(path: &Path, directory_mode: u32) {
        let mode = || {
            directory_of(path)
                .metadata()
                .map(|it| it.mode() & 0o777)
                .ok()
        };
        let working = async {
            while UnixStream::connect(path).await.is_err() || mode() != Some(directory_mode) {
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(CHECK_INTERVAL / 2, working).await.unwrap();
    }

    fn set_mode(path: &Path, mode: u32) {
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }

    #[tokio::test]
    async fn the_socket_and_its_directory_are_restored() {
        let root = tempfile::tempdir().unwrap();
        let directory = root.path().join("run");
        let path = directory.join("socket");
        serve(&path, None).await;
        until_it_works(&path, 0o755).await;
        set_mode(&directory, 0o700);
        until_it_works(&path, 0o711).await;
        fs::remove_file(&path).unwrap();
        until_it_works(&path, 0o711).await;
        fs::remove_dir_all(&directory).unwrap();
        until_it_works(&path, 0o755).await;
    }

    #[tokio::test]
    async fn a_private_directory_stays_private() {
        let root = tempfile::tempdir().unwrap();
        set_mode(root.path(), 0o750);
        let path = root.path().join("socket");
        serve(&path, None).await;
        set_mode(root.path(), 0o700);
        until_it_works(&path, 0o710).await;
    }

    #[tokio::test]
    async fn the_socket_follows_the_copies_of_a_data_directory() {
        let root = tempfile::tempdir().unwrap();
        let data = root.path().join("data");
        let path = data.join("mysql.sock");
        serve(&path, Some(&data)).await;
        assert!(!data.exists());
        for saved in ["first", "second"] {
            fs::create_dir(&data).unwrap();
            set_mode(&data, 0o700);
            until_it_works(&path, 0o711).await;
            fs::rename(&data, root.path().join(saved)).unwrap();
        }
    }

    #[tokio::test]
    async fn another_servers_socket_is_reported_and_left_alone() {
        let root = tempfile::tempdir().unwrap();
        set_mode(root.path(), 0o755);
        let path = root.path().join("socket");
        let mut problem = serve(&path, None).await;
        fs::remove_file(&path).unwrap();
        let other = UnixListener::bind(&path).unwrap();
        problem.wait_for(Option::is_some).await.unwrap();
        drop(other);
        problem.wait_for(Option::is_none).await.unwrap();
        until_it_works(&path, 0o755).await;
    }
}
