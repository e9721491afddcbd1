//! Keeps the `watcher` running, and enters what it reports in the inventory.
//!
//! The watcher runs in a transient unit, so a node needs no further set-up for it, and nothing is left when the agent stops.

use std::convert::Infallible;
use std::io::{self, BufRead as _, BufReader};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf, absolute};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant, SystemTime};
use std::{env, fs, process, thread};

use basic_os::paths;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tracing::{info, warn};

use super::barrier::Signals;
use super::protocol::{Doubt, Report, Scope, Unlisted, Write, send};
use super::{Barrier, Inventory};
use basic_os::host::units::run;

const UNIT: &str = "basic-agent-watch.service";
/// In the data directory, until the watcher has connected.
const SOCKET: &str = "watch.sock";
/// It reads the paths of other programs' files, and runs the agent's binary through /proc. Responses wait for it, so a busy
/// host must not starve it. The kernel's queues of events count towards its memory, which is their only bound.
const PROPERTIES: [&str; 8] = [
    "CPUWeight=1000",
    "MemoryMax=512M",
    "CapabilityBoundingSet=CAP_SYS_ADMIN CAP_DAC_READ_SEARCH CAP_SYS_PTRACE",
    "Description=Basic Agent: watches where the app writes",
    "DefaultDependencies=no",
    "NoNewPrivileges=yes",
    "RestrictAddressFamilies=AF_UNIX",
    "Type=exec",
];
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(300);

#[derive(Debug)]
pub(crate) struct Watch {
    inventory: Arc<Mutex<Inventory>>,
    /// Notified when the inventory or the state has changed.
    changed: Arc<Notify>,
    barrier: Arc<Barrier>,
    state: Mutex<State>,
    /// The host has refused fanotify, so the watcher does not know who writes.
    is_refused: AtomicBool,
    link: Mutex<Link>,
    /// Since when there may have been writes that only a scan can find.
    unclear_since: Mutex<Option<(SystemTime, Doubt)>>,
}

/// Whether the app's writes are watched.
#[derive(Clone, Debug)]
pub(crate) enum State {
    Watching {
        /// No write has been missed since then.
        since: SystemTime,
        /// What the kernel refuses to watch, in words.
        refused: Vec<String>,
    },
    /// With the cause.
    Unwatched(String),
}

#[derive(Debug)]
struct Link {
    scope: Scope,
    socket: Option<UnixStream>,
}

impl Watch {
    /// Only root can start a unit, and only a service can tell the app's jobs from other programs.
    pub(crate) fn is_possible() -> bool {
        env::var_os("STATE_DIRECTORY").is_some() && rustix::process::geteuid().is_root()
    }

    /// Watches until the agent exits.
    pub(crate) fn start(
        inventory: Arc<Mutex<Inventory>>,
        scope: Scope,
        changed: Arc<Notify>,
        barrier: Arc<Barrier>,
    ) -> Arc<Self> {
        barrier.expect_watcher();
        let watch = Arc::new(Self {
            inventory,
            changed,
            barrier,
            unclear_since: Mutex::default(),
            is_refused: AtomicBool::new(false),
            state: Mutex::new(State::Unwatched("the watcher is starting".to_owned())),
            link: Mutex::new(Link {
                scope,
                socket: None,
            }),
        });
        let own = watch.clone();
        let thread = thread::Builder::new().name("write watch".to_owned());
        if let Err(error) = thread.spawn(move || own.keep_running()) {
            watch.set_state(State::Unwatched(error.to_string()));
        }
        watch
    }

    pub(crate) fn is_supported(&self) -> bool {
        !self.is_refused.load(Relaxed)
    }

    pub(crate) fn state(&self) -> State {
        self.state.lock().clone()
    }

    /// The caller must scan for what has been written since the returned time.
    pub(super) fn take_unclear(&self) -> Option<(SystemTime, Doubt)> {
        self.unclear_since.lock().take()
    }

    pub(crate) fn is_unclear(&self) -> bool {
        self.unclear_since.lock().is_some()
    }

    fn note_unclear(&self, doubt: Doubt) {
        // The watcher reports a write some seconds after it.
        let since = SystemTime::now() - 2 * super::protocol::HOLD;
        let mut unclear = self.unclear_since.lock();
        let (_, known) = unclear.get_or_insert((since, doubt));
        *known = doubt.max(*known);
        self.changed.notify_one();
    }

    pub(crate) fn set_scope(&self, scope: Scope) {
        let mut link = self.link.lock();
        if link.scope == scope {
            return;
        }
        // A watcher that has failed is noticed by the thread, and its successor gets this scope.
        let _ = link.socket.as_ref().map(|socket| send(socket, &scope));
        link.scope = scope;
    }

    fn keep_running(&self) {
        let mut backoff = Duration::ZERO;
        loop {
            let began = Instant::now();
            let Err(error) = self.launch().and_then(|socket| self.receive(socket));
            self.barrier.note_ended();
            let cause = error.to_string();
            self.link.lock().socket = None;
            warn!(cause, "the app's writes are not watched");
            self.note_unclear(Doubt::Any);
            self.set_state(State::Unwatched(cause));
            if began.elapsed() > BACKOFF_MAX {
                backoff = Duration::ZERO;
            }
            // A watcher that hangs would keep the unit's name. This fails if the unit is gone already.
            let _ = run(&["systemctl", "stop", UNIT]);
            thread::sleep(backoff);
            backoff = (2 * backoff).clamp(BACKOFF_MIN, BACKOFF_MAX);
        }
    }

    fn launch(&self) -> io::Result<UnixStream> {
        let path = absolute(self.inventory.lock().data_dir.join(SOCKET))?;
        paths::if_present(fs::remove_file(&path))?;
        let listener = UnixListener::bind(&path)?;
        let accepted = start_unit(&path).and_then(|()| accept(&listener));
        fs::remove_file(&path)?;
        let socket = accepted?;
        socket.set_write_timeout(Some(CONNECT_TIMEOUT))?;
        let mut link = self.link.lock();
        // A watcher that has exited already has sent the reason.
        let _ = send(&socket, &link.scope);
        link.socket = Some(socket.try_clone()?);
        Ok(socket)
    }

    fn receive(&self, socket: UnixStream) -> io::Result<Infallible> {
        if let Some(signals) = Signals::receive(&socket)? {
            self.barrier.set_signals(signals);
        }
        for line in BufReader::new(socket).lines() {
            let since = SystemTime::now();
            match (serde_json::from_str(&line?)?, self.state()) {
                (Report::Unsupported(cause), _) => {
                    info!(cause, "the watcher cannot tell which process writes");
                    self.is_refused.store(true, Relaxed);
                    self.set_state(State::Unwatched(cause));
                }
                (Report::Guessing, _) => {
                    self.barrier.note_watching();
                    self.changed.notify_one();
                }
                (Report::Failed(cause), _) => return Err(io::Error::other(cause)),
                (Report::Write(write), _) => self.note_write(write),
                (Report::Unlisted(change, guessed), _) => self.note_unlisted(change, guessed),
                (Report::Flushed { programs }, _) => self.barrier.note_flushed(programs),
                (Report::Watching { refused }, State::Watching { since, .. }) => {
                    self.set_state(State::Watching { since, refused });
                }
                (Report::Watching { refused }, _) => {
                    info!("watching the app's writes");
                    self.barrier.note_watching();
                    self.set_state(State::Watching { since, refused });
                }
                (Report::Unclear(doubt), _) => self.note_unclear(doubt),
            }
        }
        Err(io::Error::other("the watcher has stopped"))
    }

    fn note_write(&self, write: Write) {
        let file = write.file.clone();
        let mut inventory = self.inventory.lock();
        if !inventory.note_write(write) {
            return;
        } else if inventory.awaits_decision(&file) {
            self.barrier.note_undecided();
        }
        self.changed.notify_one();
    }

    fn note_unlisted(&self, change: Unlisted, guessed: Option<SystemTime>) {
        let mut inventory = self.inventory.lock();
        if !guessed.is_some_and(|time| inventory.was_updating_at(time))
            && inventory.queue_unlisted(change)
        {
            self.barrier.note_undecided();
            self.changed.notify_one();
        }
    }

    fn set_state(&self, state: State) {
        *self.state.lock() = state;
        self.changed.notify_one();
    }
}

fn start_unit(socket: &Path) -> io::Result<()> {
    // An upgrade may have replaced the file of this binary. systemd would substitute variables in the socket's path.
    let binary = PathBuf::from(format!("/proc/{}/exe", process::id()));
    let arguments = [&binary, Path::new("watch-writes"), socket];
    let arguments = arguments.map(|argument| argument.display().to_string().replace('$', "$$"));
    let mut words = vec!["systemd-run", "--quiet", "--collect", "--unit", UNIT];
    words.extend(
        PROPERTIES
            .iter()
            .flat_map(|property| ["--property", property]),
    );
    words.extend(arguments.iter().map(String::as_str));
    run(&words).map(drop).map_err(io::Error::other)
}

fn accept(listener: &UnixListener) -> io::Result<UnixStream> {
    listener.set_nonblocking(true)?;
    let began = Instant::now();
    while began.elapsed() < CONNECT_TIMEOUT {
        match listener.accept() {
            Ok((socket, _)) => return socket.set_nonblocking(false).map(|()| socket),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => thread::sleep(POLL_INTERVAL),
            Err(error) => return Err(error),
        }
    }
    let message = format!("the watcher has not connected; `journalctl -u {UNIT}` has its log");
    Err(io::Error::new(io::ErrorKind::TimedOut, message))
}
