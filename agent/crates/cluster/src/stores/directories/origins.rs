//! Gives a directory that is added to a running cluster the writer's files, in whatever order the nodes restart.
//!
//! Every node takes part, also one without directories: it notes its time as the writer in `directories.json`, and reports
//! that to the nodes that have an added directory. `decide` has the rules, and [`basic_directories::Added`] moves the files.

use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use basic_agent_config::{Config, RunOn, Sources, Writes};
use basic_directories::{Added, Directories, OwnFiles};
use basic_membership::{AnnouncedState, Cluster};
use basic_os::{atomic, paths};
use basic_peer::Connector;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};

use self::decide::{Knowledge, Origin, Poll, Report, Tenure};
use crate::records::Records;
use crate::rpc::{self, Rpc};
use crate::stores::database;

mod decide;

const METHOD: &str = "directories.origins.1";
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// A node that is down for longer than this is not just restarting.
const RESTART_MAX: Duration = Duration::from_secs(600);
/// The time between two polls while visitors may be waiting, ...
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// ... and on a standby that waits for its source.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(1);
const INFORM_ATTEMPTS: usize = 3;

/// Directories by their names.
type Paths = BTreeMap<String, PathBuf>;

/// What the search for the directories' origins uses.
pub struct Parts {
    /// This node's directories, if it has any.
    pub directories: Option<Directories>,
    /// The writer's name, if the cluster has one.
    pub writer: Option<watch::Receiver<Option<String>>>,
    /// The settings file, which may name further directories by the time the agent stops.
    pub file: Option<PathBuf>,
    /// The members.
    pub cluster: Cluster,
    /// They name the witnesses.
    pub records: Records,
    /// Reaches a member that gossip has not found yet.
    pub connector: Connector,
}

struct Origins {
    parts: Parts,
    own: String,
    paths: Paths,
    path: PathBuf,
    state_dir: PathBuf,
    /// The directory of the settings file, or else `/`.
    home: PathBuf,
    /// The directories that were unsettled at the start.
    added: Vec<Added>,
    replicates_databases: bool,
    knowledge: Mutex<Knowledge>,
    /// Keeps the writes of the file in order.
    saving: tokio::sync::Mutex<()>,
    /// One copy is listed at a time.
    listing: Arc<Mutex<()>>,
}

/// Whether the app's write requests all go to one node, whose files are then the right ones.
pub fn has_one_writer(settings: &Config) -> bool {
    let database = &settings.database;
    settings.run_on == RunOn::Writer
        || database.is_primary()
        || database.is_per_node() && database.writes != Writes::Anywhere
}

/// Begins to serve the other nodes, and returns the task that settles this node's added directories.
///
/// # Errors
/// The stored file cannot be read, or the index of a removed directory cannot be deleted.
pub fn open(
    settings: &Config,
    rpc: &Rpc,
    mut parts: Parts,
) -> io::Result<impl Future<Output = ()> + Send + use<>> {
    let path = path(settings);
    let stored = paths::if_present(std::fs::read(&path))?;
    let parsed = stored.and_then(|bytes| {
        let corrupt = |error: &_| warn!(%error, ?path, "the file is corrupt; replacing it");
        serde_json::from_slice(&bytes).inspect_err(corrupt).ok()
    });
    let mut knowledge: Knowledge = parsed.unwrap_or_default();
    let paths = settings.directories.paths.clone();
    let state_dir = super::state_dir(settings);
    basic_directories::forget_removed(&state_dir, &paths)?;
    let added = Vec::from_iter(parts.directories.iter().flat_map(Directories::added));
    let interrupted = knowledge.tenure.take();
    knowledge.origins.retain(|name, _| paths.contains_key(name));
    for directory in &added {
        let origin = knowledge.origins.entry(directory.name().to_owned());
        origin.or_insert_with(|| Origin {
            interrupted: interrupted.clone(),
            ..Origin::default()
        });
    }
    parts.writer.take_if(|_| !has_one_writer(settings));
    let file = parts.file.as_ref().map(std::path::absolute).transpose()?;
    let home = file.as_deref().and_then(Path::parent);
    let this = Arc::new(Origins {
        home: home.unwrap_or(Path::new("/")).to_owned(),
        own: parts.cluster.identity().id.to_string(),
        parts,
        paths,
        path,
        state_dir,
        added,
        replicates_databases: settings.replicates_sqlite_files(),
        knowledge: Mutex::new(knowledge),
        saving: tokio::sync::Mutex::default(),
        listing: Arc::default(),
    });
    let asked = Arc::downgrade(&this);
    rpc.handle(METHOD, move |elsewhere: Paths| {
        let this = asked.upgrade();
        async move {
            let this = this.ok_or("the agent is stopping")?;
            this.list_copies(elsewhere).await;
            Ok(this.report())
        }
    });
    Ok(async move {
        let settling = join_all(this.added.iter().map(|added| this.settle(added)));
        tokio::join!(this.follow_writer(interrupted), settling);
        pending::<()>().await;
    })
}

/// The stored file. A node that has it has run before, so a directory that it does not know has been added.
pub(super) fn path(settings: &Config) -> PathBuf {
    settings.node.data_dir.join("directories.json")
}

impl Origins {
    /// Keeps this node's tenure up to date. `interrupted` is the one with which the previous run has ended.
    async fn follow_writer(&self, mut interrupted: Option<Tenure>) {
        let Some(mut changes) = self.parts.writer.clone() else {
            return self.save().await;
        };
        let mut previous = None;
        loop {
            let writer = changes.borrow_and_update().clone();
            let is_writer = writer.as_ref() == Some(&self.own);
            let is_stopping = self.parts.cluster.metadata().announced == AnnouncedState::Draining;
            if let Some(directories) = &self.parts.directories {
                directories.set_writer(is_writer);
            }
            if is_writer {
                let resumed = interrupted.take();
                let tenure = resumed.unwrap_or_else(|| Tenure {
                    since: SystemTime::now(),
                    predecessor: previous.clone(),
                    is_long: false,
                });
                self.knowledge.lock().tenure.get_or_insert(tenure);
                self.note_leading();
                self.save().await;
            } else if is_stopping {
                if let Some(writer) = &writer {
                    self.inform(writer, self.upcoming().await).await;
                }
            } else {
                self.knowledge.lock().tenure = None;
                self.save().await;
            }
            if let Some(writer) = writer.filter(|writer| *writer != self.own) {
                interrupted = None;
                self.inform(&writer, self.sourced_apart_from(&writer)).await;
                previous = Some(writer);
            }
            let ageing = async {
                if is_writer {
                    sleep(RESTART_MAX).await;
                    if let Some(tenure) = &mut self.knowledge.lock().tenure {
                        tenure.is_long = true;
                    }
                    self.save().await;
                }
                pending::<()>().await;
            };
            tokio::select! {
                changed = changes.changed() => if changed.is_err() {
                    return;
                },
                () = ageing => {}
            }
        }
    }

    /// Notes the settled directories that this node has had as the writer.
    fn note_leading(&self) {
        if self.writer().as_ref() != Some(&self.own) {
            return;
        }
        let settled = self.report().settled;
        for (name, origin) in &mut self.knowledge.lock().origins {
            origin.has_led |= settled.contains(name);
        }
    }

    async fn settle(&self, added: &Added) {
        let mut is_failing = false;
        let mut source_seen = Instant::now();
        loop {
            let outcome = self.try_to_settle(added, &mut source_seen).await;
            if let Err(error) = &outcome
                && !is_failing
            {
                warn!(%error, directory = added.name(), "cannot settle the added directory; retrying");
            }
            if added.is_settled() {
                self.note_leading();
                return self.save().await;
            }
            is_failing = outcome.is_err();
            if is_failing {
                // The app must not wait for files that may never arrive.
                added.wait();
            }
            let is_urgent = !is_failing && self.writer().as_ref() == Some(&self.own);
            let interval = if is_urgent {
                POLL_INTERVAL
            } else {
                IDLE_POLL_INTERVAL
            };
            sleep(interval).await;
        }
    }

    async fn try_to_settle(&self, added: &Added, source_seen: &mut Instant) -> io::Result<()> {
        if self.parts.writer.is_none() {
            // Every node has taken uploads, so the nodes' files are merged, and the newest version of each wins.
            added.begin(OwnFiles::All);
            return added.keep_all().await;
        }
        let (name, poll) = (added.name(), self.poll().await);
        let origin = self.decide(name, &poll).await;
        let own_files = origin.own_files(&self.own);
        added.begin(own_files);
        if own_files == OwnFiles::All {
            return added.keep_all().await;
        }
        let mut is_removed = false;
        if let Some(source) = &origin.source {
            let node = &source.node;
            let is_outdated = poll.outdated.contains(node);
            let outdated = (is_outdated && added.is_offered_by(node)).then_some(node);
            if poll.needs_role(name, source) {
                added.yield_role();
                return Ok(());
            } else if let Some(supplier) = poll.supplier(name, source).or(outdated) {
                let report = (poll.reports.get(node)).filter(|report| {
                    supplier == node && report.knowledge.origins.contains_key(name)
                });
                let databases = report.map(|report| report.databases.clone());
                return added.adopt(supplier, databases).await;
            } else if poll.is_preparing(name, source) {
                added.expect_files();
                return Ok(());
            } else if is_outdated || poll.reports.contains_key(node) {
                *source_seen = Instant::now();
            }
            is_removed = !self.others().contains_key(node);
        }
        let is_lost = is_removed || source_seen.elapsed() > RESTART_MAX;
        if is_lost && poll.writer.as_ref() == Some(&self.own) {
            warn!(
                directory = name,
                "the former writer has not returned with its files; replicating this node's"
            );
            return added.keep_all().await;
        }
        if poll.has_stand_in(&origin, &self.own) {
            added.yield_role();
        } else {
            added.wait();
        }
        Ok(())
    }

    /// Stores the source of a directory once it is known, and tells a writer that stands in for it.
    async fn decide(&self, name: &str, poll: &Poll) -> Origin {
        let source = poll.source(name, &self.own);
        let (origin, is_new) = {
            let mut knowledge = self.knowledge.lock();
            let origin = knowledge.origins.entry(name.to_owned()).or_default();
            let is_new = source.is_some() && source != origin.source;
            if is_new {
                origin.source = source;
            }
            (origin.clone(), is_new)
        };
        if let Some(source) = origin.source.as_ref().filter(|_| is_new) {
            let source = &source.node;
            info!(
                directory = name,
                source, "the added directory gets the files of one node"
            );
            self.save().await;
            let reports = poll.reports.iter();
            for (writer, _) in reports.filter(|(_, report)| report.knowledge.tenure.is_some()) {
                self.inform(writer, self.sourced_apart_from(writer)).await;
            }
        }
        origin
    }

    async fn poll(&self) -> Poll {
        let others = self.others();
        let nothing = Paths::new();
        let calls = others.values().map(|member| self.call(member, &nothing));
        let responses = join_all(calls).await;
        let members = self.parts.cluster.members();
        let mut poll = Poll {
            writer: self.writer(),
            ..Poll::default()
        };
        poll.reports.insert(self.own.clone(), self.report());
        for ((node, member), response) in others.into_iter().zip(responses) {
            // An agent that is just starting does not serve the method either.
            let is_serving = members.iter().any(|member| {
                member.id.as_str() == node && member.metadata.announced == AnnouncedState::Active
            });
            match response {
                Ok(report) => drop(poll.reports.insert(node, report)),
                Err(error) if error.kind() == io::ErrorKind::Unsupported && is_serving => {
                    poll.outdated.insert(node);
                }
                Err(_) if member.left || member.live => drop(poll.expected.insert(node)),
                Err(error) => debug!(node, %error, "a node reports no origins"),
            }
        }
        poll
    }

    /// Has a writer list its copies of those of these directories that it does not replicate yet.
    ///
    /// The writer cannot know its own paths yet. They are taken to be the same, or the same from the settings file.
    async fn inform(&self, writer: &str, mut directories: Paths) {
        for path in directories.values_mut() {
            if let Ok(relative) = path.strip_prefix(&self.home) {
                *path = relative.to_owned();
            }
        }
        let others = self.others();
        let Some(member) = others.get(writer).filter(|_| !directories.is_empty()) else {
            return;
        };
        for _ in 0..INFORM_ATTEMPTS {
            match self.call(member, &directories).await {
                Ok(_) => return,
                Err(error) => debug!(writer, %error, "cannot name the added directories"),
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// The added directories whose source is known, and is not `node`.
    fn sourced_apart_from(&self, node: &str) -> Paths {
        let knowledge = self.knowledge.lock();
        let mut paths = self.paths.clone();
        paths.retain(|name, _| {
            let source = (knowledge.origins.get(name)).and_then(|origin| origin.source.as_ref());
            source.is_some_and(|source| source.node != node)
        });
        paths
    }

    /// The directories that a stopping writer will have after its restart, and does not have now.
    async fn upcoming(&self) -> Paths {
        let was_writer = self.knowledge.lock().tenure.is_some();
        let Some(file) = self.parts.file.clone().filter(|_| was_writer) else {
            return Paths::new();
        };
        let sources = Sources {
            file: Some(file),
            ..Sources::default()
        };
        let read = move || Some(Config::load(&sources).ok()?.config.directories.paths);
        // If the file is not valid by itself, the successor is informed after the restart.
        let Ok(Some(mut paths)) = spawn_blocking(read).await else {
            return Paths::new();
        };
        paths.retain(|name, _| !self.paths.contains_key(name));
        paths
    }

    async fn list_copies(&self, mut directories: Paths) {
        directories.retain(|name, _| !self.paths.contains_key(name));
        if directories.is_empty() {
            return;
        }
        let tenure = self.knowledge.lock().tenure.clone();
        let since = tenure.map_or_else(SystemTime::now, |tenure| tenure.since);
        let (state_dir, listing) = (self.state_dir.clone(), self.listing.clone());
        let home = self.home.clone();
        let list = move || {
            let _turn = listing.lock();
            for (name, path) in directories {
                let path = home.join(path);
                if let Err(error) = basic_directories::list_copy(&state_dir, &name, &path, since) {
                    warn!(%error, ?path, "cannot list a directory that other nodes replicate; files that are deleted here will return");
                }
            }
        };
        if let Err(error) = spawn_blocking(list).await {
            warn!(%error, "cannot list the directories that other nodes replicate");
        }
    }

    fn report(&self) -> Report {
        let mut report = Report {
            knowledge: self.knowledge.lock().clone(),
            settled: self.paths.keys().cloned().collect(),
            ..Report::default()
        };
        for added in self.added.iter().filter(|added| !added.is_settled()) {
            report.settled.remove(added.name());
            if !added.is_unavailable() {
                report.unsettled.insert(added.name().to_owned());
            }
        }
        // Read last, because a directory lists its databases just before it is settled.
        if let Some(directories) = &self.parts.directories
            && self.replicates_databases
            && !report.knowledge.origins.is_empty()
        {
            report.databases = directories.databases().borrow().clone();
            // JSON has no form for other paths, and page replication does not take them.
            report.databases.retain(|(_, path)| path.to_str().is_some());
        }
        report
    }

    async fn call(
        &self,
        member: &basic_database_types::Member,
        directories: &Paths,
    ) -> io::Result<Report> {
        let calling = rpc::call_at(&self.parts.connector, member.address, METHOD, directories);
        timeout(CALL_TIMEOUT, calling).await?
    }

    async fn save(&self) {
        let _turn = self.saving.lock().await;
        let (path, knowledge) = (self.path.clone(), self.knowledge.lock().clone());
        let write = move || atomic::replace(&path, &serde_json::to_vec(&knowledge)?);
        if let Err(error) = spawn_blocking(write)
            .await
            .map_err(io::Error::from)
            .flatten()
        {
            warn!(%error, path = ?self.path, "cannot store this node's time as the writer");
        }
    }

    fn others(&self) -> BTreeMap<String, basic_database_types::Member> {
        database::others(&self.parts.cluster, &self.parts.records)
    }

    fn writer(&self) -> Option<String> {
        self.parts.writer.as_ref()?.borrow().clone()
    }
}
