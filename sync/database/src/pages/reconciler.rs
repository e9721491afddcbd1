//! Brings this node's SQLite files to the view's goal.

use std::future::pending;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use basic_database_types::{Code, Error};
use basic_writer::Confirmation;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::copy::{self, Fingerprint};
use super::store::{Captured, MAIN, Remembered, Store};
use super::{blocking, bridged, failure, receipt, source, transfer};
use crate::data::directory::{Directory, Member};
use crate::data::history::{Lineage, Log};
use crate::engine::{Contents, Observation};
use crate::reconciler::control_loop::{self, different_data, random};
use crate::relay::peers::Purpose;
use crate::state::local::{Sample, Service};
use crate::state::replacement::{FilesDecision, FilesFacts};
use crate::state::requests::{Capture, Tickets};
use crate::state::view::{Goal, View};
use crate::{Config, Primary, Result, TICK};

const STATE_FILE: &str = "pages.json";
/// A writer that has crashed does not know its last sequence number, and must be ahead of its standbys.
const CRASH_ADVANCE: u64 = 1 << 32;
/// The log is read this often while the app writes, so that it is not overwritten first.
const BUSY_INTERVAL: Duration = Duration::from_millis(10);
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);
/// With many files, maintenance waits this long for each, up to a limit.
const MAINTENANCE_INTERVAL_PER_FILE: Duration = Duration::from_millis(20);
const MAINTENANCE_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// How long a handover waits for requests in flight.
const REQUESTS_MAX: Duration = Duration::from_secs(5);

pub(crate) struct Reconciler {
    primary: Primary,
    store: Arc<Store>,
    /// `None` until the state file has been read.
    state: Option<Remembered>,
}

impl control_loop::Reconcile for Reconciler {
    async fn pursue(&mut self, goal: &Goal) -> Result<()> {
        if self.primary.view().local.promoted.is_some() {
            // This node's position counts again once the app can no longer change it.
            self.stop().await;
        }
        if *goal != Goal::Stop {
            self.primary.until(|view| !view.app_runs).await;
        }
        self.primary.update(|view| view.local.is_copying = false);
        let store = self.store.clone();
        let generation = blocking(move || Ok(store.next_generation())).await?;
        self.load().await?;
        let mut is_readable = true;
        if self.member().is_some_and(|member| member.led) {
            match self.capture().await {
                Err(_) if matches!(goal, Goal::Follow { .. }) => is_readable = false,
                captured => captured.map(drop)?,
            }
        }
        if is_readable {
            self.observe(false);
        }
        match goal {
            Goal::Found => self.found().await,
            Goal::Lead if self.member().is_some() => self.lead().await,
            Goal::Follow { source, replace } => {
                self.follow(source, *replace || !is_readable, generation)
                    .await
            }
            Goal::Lead | Goal::Wait => {
                self.primary.update(|view| view.local.failure = None);
                sleep(MAINTENANCE_INTERVAL).await;
                Ok(())
            }
            Goal::Stop => {
                self.close().await?;
                self.remember(|_| {})
            }
        }
    }

    async fn stop(&mut self) {
        self.primary.update(|view| {
            let local = &mut view.local;
            local.port = None;
            local.sample = None;
            local.promoted = None;
            local.service = Service::Serving;
        });
    }
}

impl Reconciler {
    pub(crate) fn new(primary: Primary, store: Arc<Store>) -> Self {
        Self {
            primary,
            store,
            state: None,
        }
    }

    fn member(&self) -> Option<Member> {
        self.primary.view().member().cloned()
    }

    /// Reads what is remembered, once. Until the files are a cluster's, each call examines them.
    async fn load(&mut self) -> Result<()> {
        let config = self.primary.0.config.clone();
        if self.state.is_none() {
            let json = directory(&config)?.read(STATE_FILE)?;
            let mut state: Remembered = json.map_or(Ok(Remembered::default()), |json| {
                serde_json::from_slice(&json)
            })?;
            self.store.set(state.sequence, state.files.keys().cloned());
            let now = self.store.fingerprints();
            // An app may replace a file in its directories. A name without a path is no longer replicated.
            let is_lost = |(name, before): (&String, &Fingerprint)| {
                before
                    .inode()
                    .zip(now.get(name))
                    .is_some_and(|(before, now)| {
                        now.inode().is_none_or(|now| name == MAIN && now != before)
                    })
            };
            let has_new_url =
                config.sqlite_file().is_some() && !state.has_url && !state.files.contains_key(MAIN);
            if state.member.is_some() && (has_new_url || state.files.iter().any(is_lost)) {
                warn!(
                    "a database file is missing or was replaced, so this node's data is no longer part of the cluster"
                );
                state.member.iter_mut().for_each(Member::disown);
                state.is_overwritten = state.files.get_key_value(MAIN).is_some_and(is_lost);
            }
            if let Some(member) = &mut state.member {
                if !member.led && config.has_files() {
                    let confirmed =
                        receipt::confirmed(&self.store).filter(|it| *it >= state.sequence);
                    self.store.set_sequence(confirmed.unwrap_or(state.sequence));
                    member.intact &= confirmed.is_some();
                }
                if member.led && now != state.files {
                    self.store
                        .set(state.sequence + CRASH_ADVANCE, now.into_keys());
                }
            }
            self.primary
                .update(|view| view.local.member.clone_from(&state.member));
            self.state = Some(state);
            if self.member().is_some_and(|member| member.led) {
                let store = self.store.clone();
                blocking(move || store.lead()).await?;
                self.remember(|_| {})?;
            }
        }
        let contents = match (self.member(), config.sqlite_file()) {
            (None, Some(path)) => {
                self.close().await?;
                let about = self.store.about(MAIN);
                let state = self.state.clone().unwrap_or_default();
                let is_replaceable = state.member.is_some() || state.is_saved;
                blocking(move || match contents(&path) {
                    // Content that has overwritten a member's file is saved like any other data.
                    Err(error) if is_replaceable && source::is_unusable(&error) => {
                        Ok(Contents::Tables)
                    }
                    found => found.map_err(about),
                })
                .await?
            }
            (None, None) => self.close().await.map(|()| Contents::Tables)?,
            _ => Contents::Tables,
        };
        self.primary
            .update(|view| view.local.contents = Some(contents));
        self.maintenance();
        Ok(())
    }

    /// Stores the state, and only then acts on it.
    fn remember(&mut self, change: impl FnOnce(&mut Remembered)) -> Result<()> {
        let mut state = self.state.clone().unwrap_or_default();
        state.sequence = self.store.sequence();
        state.files = self.store.fingerprints();
        state.has_url = self.primary.0.config.sqlite_file().is_some();
        change(&mut state);
        directory(&self.primary.0.config)?.write(STATE_FILE, &serde_json::to_vec(&state)?)?;
        self.primary
            .update(|view| view.local.member.clone_from(&state.member));
        self.state = Some(state);
        Ok(())
    }

    /// A copy that only reads, for work beside this one's.
    fn observer(&self) -> Self {
        Self {
            primary: self.primary.clone(),
            store: self.store.clone(),
            state: self.state.clone(),
        }
    }

    /// Never returns.
    async fn keep_up(&self) {
        loop {
            self.maintenance();
            sleep(maintenance_interval(self.store.names().len())).await;
        }
    }

    fn maintenance(&self) {
        let names = self.store.names();
        let mut saved =
            copy::saved_copies(names.iter().filter_map(|name| self.store.path(name).ok()));
        let config = &self.primary.0.config;
        let main = config.sqlite_file().map(|path| copy::resolved(&path));
        let parent = main.as_deref().and_then(Path::parent);
        let is_full = parent.is_some_and(|parent| Directory::unchecked(parent).is_full());
        let undone = self.state.as_ref().and_then(|state| state.undone.as_ref());
        let undone = undone.filter(|copy| saved.contains(copy));
        saved.retain(|copy| Some(copy) != undone);
        let is_unused =
            names.is_empty() && self.member().is_some() && self.primary.has_served_writes();
        let notices = main.iter().flat_map(|path| {
            let undone = undone.map(|copy| undone_overwrite(path, copy, &config.node));
            undone.into_iter().chain(is_unused.then(|| unused(path)))
        });
        let warnings = self.store.rejections().into_iter().map(|message| {
            Error::new(Code::Advice, message)
                .next("repair or delete the file, or add it to [app] ignore")
        });
        self.primary.update(|view| {
            let local = &mut view.local;
            local.saved = saved;
            local.is_full = is_full;
            local.warnings = warnings.chain(notices).collect();
        });
    }

    /// Publishes the sequence number.
    fn observe(&self, streaming: bool) {
        let log = Log::at(self.store.sequence());
        self.primary
            .update(|view| view.observe_pages(log, streaming));
    }

    /// A node that has lost a file leaves the cluster's data to the standbys, and then copies theirs.
    async fn capture(&mut self) -> Result<Captured> {
        let store = self.store.clone();
        let found = self.primary.view().found_files.clone();
        let captured = blocking(move || store.capture(&found)).await;
        if captured.is_err() && self.store.has_lost_file() {
            let is_overwritten = self.store.has_lost_main();
            self.remember(|state| {
                state.member.iter_mut().for_each(Member::disown);
                state.is_overwritten = is_overwritten;
            })?;
        }
        captured
    }

    async fn close(&self) -> Result<()> {
        let store = self.store.clone();
        blocking(move || {
            drop(store.close());
            Ok(())
        })
        .await
    }

    async fn found(&mut self) -> Result<()> {
        let store = self.store.clone();
        blocking(move || {
            store.forget_missing();
            store.lead()
        })
        .await?;
        self.capture().await?;
        let member = self.primary.found_record().await?;
        self.remember(|state| {
            state.member = Some(member);
            state.is_saved = false;
            state.is_overwritten = false;
        })?;
        self.primary
            .update(|view| (view.local.failure, view.adoption) = (None, None));
        Ok(())
    }

    async fn lead(&mut self) -> Result<()> {
        debug_assert_eq!(
            self.primary.view().local.promoted,
            None,
            "a writer stops before its next term"
        );
        let primary = self.primary.clone();
        let store = self.store.clone();
        let version = primary.found(|view| view.election.preparing()).await;
        blocking(move || store.lead()).await?;
        let id = random()?;
        let start = Log::at(self.capture().await?.sequence);
        self.remember(|state| {
            let member = state.member.get_or_insert_default();
            member.lineage.begin(id, version.term, start);
            member.lineage.set_elected(version);
            member.intact = true;
            member.led = true;
        })?;
        self.observe(false);
        info!(term = version.term, "this node is the writer");
        primary.update(|view| {
            view.local.promoted = view.term;
            view.local.failure = None;
            view.election.prepared(version);
        });
        let observer = self.observer();
        tokio::select! {
            error = self.keep_capturing() => return Err(error),
            () = observer.drain() => {}
            () = observer.keep_up() => {}
        }
        let tickets = primary.view().tickets();
        let captured = self.capture().await?;
        self.publish(captured, tickets);
        let end = Log::at(captured.sequence);
        let has_all = |view: &View| {
            view.peers
                .get(view.successor()?)?
                .log
                .as_ref()
                .map(|log| log.covers(&end))
        };
        let _ = timeout(
            REQUESTS_MAX,
            primary.until(|view| has_all(view) != Some(false)),
        )
        .await;
        primary.update(|view| view.local.service = Service::Closed);
        primary.until(|view| view.successor().is_none()).await;
        Ok(())
    }

    async fn keep_capturing(&mut self) -> Error {
        let primary = self.primary.clone();
        let mut last = (None, Tickets::new());
        let mut names = None;
        // A writer without files only confirms the tickets of nodes that have got their first directory before it.
        let has_files = primary.0.config.has_files();
        loop {
            let tickets = primary.view().tickets();
            let captured = match self.capture().await {
                Ok(captured) => captured,
                Err(error) => return error,
            };
            if self.store.awaits_main() {
                sleep(BUSY_INTERVAL).await;
                continue;
            }
            // After a crash, a file whose name was not stored would be mistaken for a deleted one.
            let current = self.store.names();
            let knows_files = names.replace(current.clone()).as_ref() == Some(&current)
                || (self.state.as_ref()).is_some_and(|state| state.files.keys().eq(&*current));
            if !knows_files && let Err(error) = self.remember(|_| {}) {
                return error;
            }
            let interval = match last.0.map(|last: Captured| last.sequence) {
                Some(sequence) if sequence == captured.sequence => TICK,
                _ => BUSY_INTERVAL,
            };
            if (Some(captured), &tickets) != (last.0, &last.1) {
                self.publish(captured, tickets.clone());
            }
            last = (Some(captured), tickets);
            tokio::select! {
                () = primary.0.capture_wanted.notified() => {}
                () = primary.until(|view| view.tickets() != last.1) => {}
                () = sleep(interval), if has_files => {}
            }
        }
    }

    /// Releases the responses that a capture covers once a standby has it. The tickets must be from before it.
    fn publish(&self, Captured { sequence, pass }: Captured, tickets: Tickets) {
        self.primary.update(|view| {
            let log = Log::at(sequence);
            let position = view.member().map(|member| member.lineage.position(&log));
            view.requests.captured(Capture {
                position: position.unwrap_or_default(),
                tickets,
                pass,
            });
            view.observe_pages(log, false);
        });
    }

    /// Waits for a handover, then for the requests in flight, and then for the app to stop.
    async fn drain(&self) {
        let primary = &self.primary;
        loop {
            primary.until(|view| view.successor().is_some()).await;
            let limit = primary.view().requests_limit(REQUESTS_MAX);
            let _ = timeout(limit, primary.until(View::have_requests_ended)).await;
            if primary.view().successor().is_some() {
                break;
            }
        }
        primary.update(|view| view.local.service = Service::Closing);
        primary.until(|view| !view.app_runs).await;
    }

    async fn follow(&mut self, source: &str, replace: bool, generation: u64) -> Result<()> {
        let primary = self.primary.clone();
        let lineage = primary
            .found(|view| view.peers.get(source)?.lineage.clone())
            .await;
        debug_assert!(
            !primary.view().app_runs,
            "no app writes to a standby's files"
        );
        self.close().await?;
        self.make_replaceable(source, &lineage, replace).await?;
        primary.update(|view| view.local.is_copying = view.member().is_none());
        // The files may change from now on, which a former writer would mistake for its app's writes.
        self.remember(|state| {
            state
                .member
                .iter_mut()
                .for_each(|member| member.led = false);
        })?;
        let store = self.store.clone();
        let (applied, mut rounds) = watch::channel(());
        let Ok(stream) = primary.open(source, Purpose::Replicate).await else {
            sleep(TICK).await;
            return Ok(());
        };
        let receiving = bridged(stream, move |socket| {
            transfer::receive(&store, generation, socket, || applied.send_replace(()))
        });
        let observer = self.observer();
        let noting = async {
            let mut due = None;
            let mut observed = None;
            let mut names = None;
            while rounds.changed().await.is_ok() {
                let sequence = self.store.sequence();
                let began = Instant::now();
                let is_stored = (self.state.as_ref()).is_some_and(|it| it.sequence == sequence);
                // After a restart, the receipt counts only together with the names.
                let current = self.store.names();
                let is_renamed = names.replace(current.clone()) != Some(current);
                if is_renamed || due.is_none_or(|due| began >= due && !is_stored) {
                    self.record_followed(source, &lineage)?;
                    due = Some(began + MAINTENANCE_INTERVAL);
                }
                if observed.replace(sequence) != Some(sequence) {
                    self.observe(true);
                }
            }
            pending().await
        };
        let ended = tokio::select! {
            ended = receiving => ended,
            failed = noting => return failed,
            () = observer.keep_up() => return Ok(()),
        };
        self.observe(false);
        match ended {
            // The connection has ended, or another program has touched a file. The next round compares.
            Err(error) if !is_transient(&error) => return Err(failure(error)),
            _ => sleep(BUSY_INTERVAL).await,
        }
        Ok(())
    }

    /// Saves files that hold anything that the source may lack, or refuses to.
    async fn make_replaceable(
        &mut self,
        source: &str,
        lineage: &Lineage,
        replace: bool,
    ) -> Result<()> {
        let log = Log::at(self.store.sequence());
        let member = self.member();
        let origin = self.primary.view().origin(lineage);
        let has_tables = self.primary.view().local.contents == Some(Contents::Tables);
        let path = self.primary.0.config.sqlite_file();
        let facts = FilesFacts {
            origin,
            replace,
            can_follow: member.as_ref().is_some_and(|member| {
                member.lineage.can_follow(&log, lineage) && !self.may_be_ahead(member, source)
            }),
            is_saved: self.state.as_ref().is_some_and(|state| state.is_saved),
            has_tables: has_tables && path.is_some(),
        };
        match facts.decide() {
            FilesDecision::Follow => return Ok(()),
            FilesDecision::Refuse => {
                // This node's data must never be elected, because the cluster has other data now.
                if member.is_some() {
                    self.remember(|state| state.member = None)?;
                }
                return Err(different_data(&path.unwrap_or_default(), source));
            }
            FilesDecision::Save => {}
        }
        let is_displaced = origin == crate::state::replacement::Origin::Member
            && !facts.can_follow
            && member.is_some_and(|it| it.lineage.is_overridden_by(lineage));
        let mut names = std::collections::BTreeSet::from_iter(self.store.names().to_vec());
        names.extend(path.map(|_| MAIN.to_owned()));
        names.extend(self.uncopied_files());
        let store = self.store.clone();
        let saved_main = blocking(move || {
            let _access = store.close();
            let mut saved_main = None;
            for name in names.iter().filter(|name| has_tables || *name != MAIN) {
                let save = if is_displaced {
                    copy::save_displaced
                } else {
                    copy::save
                };
                let saved = save(&store.path(name)?).map_err(store.about(name))?;
                if name == MAIN {
                    saved_main = saved;
                }
            }
            store.set(0, names);
            store.forget_digests().map(|()| saved_main)
        })
        .await?;
        self.remember(|state| {
            state.member = None;
            state.is_saved = true;
            if std::mem::take(&mut state.is_overwritten) {
                state.undone = saved_main.map(|path| path.display().to_string());
            }
        })
    }

    /// The files that a former writer of the database server may have had to itself, before they had a store. In an adopted
    /// path, the mirror has made all nodes' files equal.
    fn uncopied_files(&self) -> Vec<String> {
        let view = self.primary.view();
        let is_new = view.config.is_beside_server && view.local.member.is_none();
        let is_configured = |name: &&String| {
            let directory = name.split_once('/').map(|(directory, _)| directory);
            directory.is_some_and(|directory| view.config.directories.contains_key(directory))
        };
        let found = view.found_files.iter().filter(|_| is_new);
        found.filter(is_configured).cloned().collect()
    }

    /// Whether the sequence numbers are unreliable: this node's may be older than its files, and a writer that has
    /// crashed may have lost commits, or had its file put back to an earlier state.
    fn may_be_ahead(&self, member: &Member, source: &str) -> bool {
        let view = self.primary.view();
        let theirs = view
            .peers
            .get(source)
            .and_then(|peer| peer.log.as_ref())
            .map_or(0, Log::total);
        theirs.saturating_sub(self.store.sequence()) > CRASH_ADVANCE / 2
            || !member.intact && !view.has_all_acknowledged(source)
    }

    /// Notes that the files are the source's as of some moment after this node began to follow it.
    fn record_followed(&mut self, source: &str, lineage: &Lineage) -> Result<()> {
        let node = self.primary.view().quorum.node.id;
        let is_complete = self.primary.view().has_all_acknowledged(source);
        let intact = is_complete || self.member().is_some_and(|member| member.intact);
        self.observe(true);
        self.remember(|state| {
            let member = state.member.insert(Member::new(node, lineage.clone()));
            member.intact = intact;
            state.is_saved = false;
        })?;
        self.maintenance();
        self.primary.update(|view| {
            view.local.failure = None;
            view.local.is_copying = false;
            view.adoption = None;
        });
        Ok(())
    }
}

impl View {
    fn observe_pages(&mut self, log: Log, streaming: bool) {
        let observation = Observation {
            received: Some(log.clone()),
            applied: log,
            streaming,
            ..Observation::default()
        };
        self.local.stamp.confirmation = Confirmation::Checked;
        let stamp = self.local.stamp.clone();
        self.local.port = Some(0);
        self.local.sample = Some(Sample { stamp, observation });
    }
}

/// Makes the files ordinary ones, while the agent is stopped.
pub(crate) fn forget(config: &Config) -> Result<()> {
    directory(config)?.remove(STATE_FILE)
}

pub(super) fn contents(path: &Path) -> io::Result<Contents> {
    if Fingerprint::of(path).inode().is_none() {
        return Ok(Contents::Nothing);
    }
    let has_tables = source::value(
        &source::connect(path)?,
        "SELECT count(*) > 0 FROM sqlite_master",
    )?;
    Ok(if has_tables {
        Contents::Tables
    } else {
        Contents::Empty
    })
}

fn undone_overwrite(path: &Path, copy: &str, node: &str) -> Error {
    let path = path.display();
    let message = format!(
        "a program replaced or overwrote {path}, which is not replicated, so that was undone; the program's file is saved as {copy}"
    );
    let next = format!(
        "to make it the cluster's data in place of all commits since, take a backup, run `basic-agent handover {node}`, and on {node} run `sqlite3 {path} \".restore {copy}\"`; then delete the saved file. An app must restore with SQLite's backup API"
    );
    Error::new(Code::Advice, message).next(next)
}

fn unused(path: &Path) -> Error {
    let message = format!(
        "the app has served writes, but {} has no tables, so nothing is replicated",
        path.display()
    );
    Error::new(Code::Advice, message)
        .next("if the app keeps its data in another file, name that one in [database] url")
}

fn directory(config: &Config) -> Result<Directory> {
    let directory = Directory::open(&config.directory)?;
    if !directory.path.exists() {
        directory
            .create()
            .map_err(|error| Error::new(Code::Full, error.message))?;
    }
    Ok(directory)
}

fn maintenance_interval(files: usize) -> Duration {
    let interval = MAINTENANCE_INTERVAL_PER_FILE * files.try_into().unwrap_or(u32::MAX);
    interval.clamp(MAINTENANCE_INTERVAL, MAINTENANCE_INTERVAL_MAX)
}

fn is_transient(error: &io::Error) -> bool {
    use io::ErrorKind::{
        BrokenPipe, ConnectionAborted, ConnectionReset, Interrupted, UnexpectedEof,
    };
    matches!(
        error.kind(),
        UnexpectedEof | BrokenPipe | ConnectionReset | ConnectionAborted | Interrupted
    )
}
