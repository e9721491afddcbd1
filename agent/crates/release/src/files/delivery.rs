//! Delivers a file to the app: write, check, reload, observe, and restore the old file on failure.
//!
//! A new version is tried on one node first, out of rotation. The others wait until it has been applied there, so a
//! version that breaks the app is aborted before it serves a request.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use basic_agent_cluster::os::subprocess::CommandHook;
use basic_agent_config::{CommandLine, FileSettings, ReloadSignal};
use basic_agent_types::files::{FileId, ListenerKind};
use basic_balancer::probe::{AppState, Probe, ProbeConfig, ProbeHandle};
use basic_membership::{AnnouncedState, MemberState};
use basic_os::pace;
use basic_os::{atomic, paths};
use futures_util::future::BoxFuture;
use rustix::process::Signal;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::follow::witness;
use super::order::{self, REPEATS_MAX, Turn};
use super::swap::Swap;
use super::{Files, Follower, Phase, Released};

const PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// How often a waiting node asks the others for their progress.
const TURN_POLL: Duration = Duration::from_millis(250);
/// Time until a failure is retried, if that cannot affect requests.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// How often a delivered file is compared with its version.
const EDIT_POLL: Duration = Duration::from_secs(10);
/// How long a node waits for the restarts of the others.
const RESTARTS_MAX: Duration = Duration::from_secs(600);

type Cause = Box<dyn std::error::Error + Send + Sync>;

/// The delivery of one file to this node's app.
pub struct Delivery {
    /// The shared files.
    pub files: Files,
    /// The file to deliver.
    pub id: FileId,
    /// Where to write it and how to reload.
    pub settings: FileSettings,
    /// Returns the app's current probe settings.
    pub probe: Box<dyn Fn() -> ProbeConfig + Send + Sync>,
    /// How long other nodes take to learn that this one is draining.
    pub drain_delay: Duration,
    /// The restart that is part of the reload, if the file has one.
    pub restart: Option<Restart>,
}

/// Restarts the app and its services, for a file with `restart = true`.
pub struct Restart {
    /// Waits until no deployment runs. A later one waits in turn, until the result is dropped.
    pub enter: Box<dyn Fn() -> BoxFuture<'static, Box<dyn Send>> + Send + Sync>,
    /// Notes how the app responds with the old file, for at most that time. PHP reads a new one without any restart.
    pub note_baseline: Box<dyn Fn(Duration) -> BoxFuture<'static, ()> + Send + Sync>,
    /// This node's place in the order of the restarts.
    pub turn: Box<dyn Fn() -> Turn + Send + Sync>,
    /// Returns once the app serves again, or has failed. For a new version, it gets the time for which to watch the app.
    pub run: Box<dyn Fn(Option<Duration>) -> Restarting + Send + Sync>,
}

type Restarting = BoxFuture<'static, Result<(), RestartFailure>>;

/// Why the app is unfit after a restart.
#[derive(Debug, thiserror::Error)]
pub enum RestartFailure {
    /// It has not started, or has exited.
    #[error("{0}")]
    Crashed(String),
    /// The app has moved to another node meanwhile, so nothing is known about the version.
    #[error("{0}")]
    Interrupted(String),
    /// Clearly more of its responses are errors than before.
    #[error("{0}")]
    Erring(String),
}

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("cannot write {0}: {1}")]
    Write(String, io::Error),
    #[error("the check failed: {0}")]
    Check(Cause),
    #[error("the reload failed: {0}")]
    Reload(Cause),
    #[error("the app was unhealthy after the reload: {0}")]
    Unhealthy(String),
    #[error("{0}")]
    Interrupted(String),
    #[error("{0}")]
    Erring(String),
}

impl Delivery {
    /// Registers the listener at once, so that activation waits for it, and returns the task.
    pub fn start(self) -> impl Future<Output = ()> {
        let path = self.settings.path.clone();
        self.files.0.delivered.insert(self.id.clone(), path);
        let name = self.settings.path.to_string_lossy();
        let mut follower = self
            .files
            .listen(self.id.clone(), &name, ListenerKind::File);
        async move {
            let _ = self
                .files
                .0
                .phase
                .subscribe()
                .wait_for(|phase| *phase > Phase::CatchingUp)
                .await;
            let mut delivered = None;
            loop {
                let next = tokio::select! {
                    next = follower.next() => next,
                    never = self.watch_for_edits(delivered.take()) => match never {},
                };
                self.files.0.applied.remove(&self.id);
                self.files.0.edited.remove(&self.id);
                match next {
                    Some(released) => {
                        self.deliver(released.clone(), &mut follower).await;
                        delivered = follower.has_applied().then_some(released);
                    }
                    None => {
                        if let Err(error) = self.withdraw().await {
                            warn!(file = %self.id, %error, "cannot return to the app's own file");
                        }
                        follower.acknowledge();
                    }
                }
            }
        }
    }

    /// Notes whether somebody has changed the file, which the next version or the agent's next start would undo.
    async fn watch_for_edits(&self, delivered: Option<Arc<Released>>) -> ! {
        let Some(delivered) = delivered else {
            std::future::pending::<!>().await;
        };
        let applied = delivered.clone();
        self.files.0.applied.insert(self.id.clone(), applied);
        loop {
            pace::tick(EDIT_POLL).await;
            let content = delivered.content.clone();
            if matches!(
                self.on_disk(move |swap| Ok(swap.holds(&content))).await,
                Ok(true)
            ) {
                self.files.0.edited.remove(&self.id);
            } else if self.files.0.edited.insert(self.id.clone()) {
                self.files.0.edit_found.notify_one();
            }
        }
    }

    /// Undoes an aborted first version. The app keeps its copy of a deleted file.
    async fn withdraw(&self) -> Result<(), Cause> {
        let history = self.files.load(&self.id)?;
        self.set_delivered(false).await;
        if !history.has_aborted() {
            return Ok(self.on_disk(Swap::discard_original).await?);
        }
        let _applying = self.files.0.applying.lock().await;
        if self.on_disk(Swap::revert).await? {
            info!(file = %self.id, "restored the app's own file");
            self.reload(history.is_secret(), None).await?;
        }
        Ok(())
    }

    async fn deliver(&self, released: Arc<Released>, follower: &mut Follower) {
        let content = released.content.clone();
        if self
            .on_disk(move |swap| Ok(swap.holds(&content)))
            .await
            .unwrap_or(false)
        {
            self.set_delivered(true).await;
            return follower.acknowledge();
        }
        let mut newer = follower.released.clone();
        let entered = match self.restart.as_ref().filter(|_| follower.is_fresh()) {
            Some(restart) => Some((restart.enter)().await),
            None => None,
        };
        let mut repeats = 0;
        let outcome = loop {
            match self.apply_in_turn(&released, follower).await {
                None => return,
                Some(Err(Failure::Interrupted(cause))) if repeats < REPEATS_MAX => {
                    info!(file = %self.id, cause, "the trial of a shared file is repeated");
                    repeats += 1;
                }
                Some(outcome) => break outcome,
            }
        };
        let retry = outcome.as_ref().is_err_and(|failure| {
            matches!(failure, Failure::Write(..)) || self.files.phase() == Phase::Applying
        });
        let deferred = matches!(outcome, Ok(true));
        let turn = self.restart.as_ref().map(|restart| (restart.turn)());
        let is_conclusive = order::is_conclusive(turn, matches!(outcome, Err(Failure::Erring(_))));
        follower
            .report_with(
                outcome.map(drop).map_err(|failure| failure.to_string()),
                is_conclusive,
            )
            .await;
        if retry && timeout(RETRY_INTERVAL, newer.changed()).await.is_err() {
            follower.released.mark_changed();
        } else if deferred {
            drop(entered);
            // An app that was starting may have read the old file.
            let probe = self.start_probe();
            let is_up = async {
                probe
                    .watch()
                    .wait_for(|health| health.is_healthy())
                    .await
                    .is_ok()
            };
            tokio::select! {
                _ = newer.changed() => {}
                true = is_up => if let Err(failure) = self.reload(released.secret, None).await {
                    follower.report(Err(failure.to_string())).await;
                },
            }
        }
    }

    /// `None` if a newer version has been released before this node's turn.
    async fn apply_in_turn(
        &self,
        released: &Released,
        follower: &Follower,
    ) -> Option<Result<bool, Failure>> {
        let mut newer = follower.released.clone();
        let waiting = async {
            let is_first = follower.is_fresh() && self.wait_for_turn(&released.version).await;
            (is_first, self.files.0.applying.lock().await)
        };
        let (is_first, _applying) = tokio::select! {
            biased;
            _ = newer.changed() => return None,
            turn = waiting => turn,
        };
        let drained = is_first && self.settings.drain && self.drain().await;
        let outcome = self.apply(released, follower.is_fresh()).await;
        if drained {
            self.announce(AnnouncedState::Draining, AnnouncedState::Active)
                .await;
            sleep(self.drain_delay).await;
        }
        Some(outcome)
    }

    /// Waits while a node with a smaller id tries the version. Returns whether this node has to try it.
    async fn wait_for_turn(&self, version: &str) -> bool {
        let Delivery {
            files,
            id,
            settings,
            ..
        } = self;
        // The writer may change during the wait.
        let turn = || self.restart.as_ref().map(|restart| (restart.turn)());
        let waiting = async {
            loop {
                let mut others = files.witnesses(id, ListenerKind::File).await;
                let Ok(history) = files.load(id) else {
                    return true;
                };
                others.retain(|other| {
                    history.released_to(&other.node) == history.released_to(files.node())
                });
                let others = Vec::from_iter(others.iter().map(|other| witness(other, version)));
                let turn = turn();
                if order::may_apply(files.node(), turn, &others) {
                    // A restart takes its node out of rotation by itself.
                    return turn.is_none() && !order::is_proven(&others);
                }
                sleep(TURN_POLL).await;
            }
        };
        // Long enough for every step of a trial and of its reversal.
        let limit = settings.timeout * 5 + (settings.observe + self.drain_delay) * 3;
        let limit = limit + turn().map_or(Duration::ZERO, |_| RESTARTS_MAX);
        timeout(limit, waiting).await.unwrap_or(turn().is_none())
    }

    /// Takes this node out of rotation, if another can serve. Returns whether it did.
    async fn drain(&self) -> bool {
        let members = self.files.0.cluster.members();
        let drained = members.iter().any(|member| {
            !member.is_self && member.state == MemberState::Active && member.metadata.app.healthy
        }) && self
            .announce(AnnouncedState::Active, AnnouncedState::Draining)
            .await;
        if drained {
            sleep(self.drain_delay).await;
        }
        drained
    }

    async fn announce(&self, from: AnnouncedState, to: AnnouncedState) -> bool {
        let mut changed = false;
        let announcing = self.files.0.cluster.set_metadata(|metadata| {
            changed = metadata.announced == from && self.files.phase() == Phase::Serving;
            if changed {
                metadata.announced = to;
            }
        });
        announcing.await.is_ok() && changed
    }

    /// Returns whether the app still has to be reloaded. Unless the version `is_new`, the cluster has accepted it before.
    async fn apply(&self, released: &Released, is_new: bool) -> Result<bool, Failure> {
        let probe = self.start_probe();
        let was_healthy = probe
            .watch()
            .wait_for(|health| health.state != AppState::Unknown)
            .await
            .is_ok_and(|health| health.is_healthy());
        drop(probe);
        if let Some(restart) = self.restart.as_ref().filter(|_| is_new) {
            (restart.note_baseline)(self.settings.observe).await;
        }
        self.keep_edit().await?;
        let (content, secret) = (released.content.clone(), released.secret);
        self.on_disk(move |swap| swap.begin(&content, secret))
            .await?;
        if let Err(cause) = self.run(&self.settings.check, secret).await {
            self.on_disk(Swap::undo).await?;
            return Err(Failure::Check(cause));
        }
        let mut deferred = false;
        // A restart tests the file whatever the app's state was, except on a standby and before the app's first start.
        let turn = self.restart.as_ref().map(|restart| (restart.turn)());
        let is_tried = turn.is_some_and(|turn| turn != Turn::AfterAnother)
            && self.files.phase() == Phase::Serving;
        if !was_healthy && !is_tried {
            // The app may need this file to start, so its failure says nothing about the file.
            if let Err(error) = self.reload(secret, None).await {
                warn!(file = %self.id, %error, "cannot reload the app, which is down; will retry when it is up");
                deferred = true;
            }
        } else if let Err(failure) = self.reload_and_observe(secret, is_new).await {
            self.on_disk(Swap::undo).await?;
            if let Err(error) = self.reload_and_observe(secret, false).await {
                warn!(file = %self.id, %error, "the old file is restored, but did not reload either");
            }
            return Err(failure);
        }
        info!(file = %self.id, version = released.version, "applied a shared file");
        let history = self.files.load(&self.id);
        let was_delivered = self.marker().exists();
        match history {
            Ok(history) if !history.may_need_original() => {
                self.on_disk(Swap::discard_original).await?;
            }
            // The replaced file is one of the cluster's versions, and may be an aborted one.
            Ok(history) if was_delivered && history.current().is_some() => {}
            _ => self.on_disk(Swap::keep_original).await?,
        }
        self.set_delivered(true).await;
        self.on_disk(Swap::commit).await.map(|()| deferred)
    }

    /// Saves the file if this node has delivered it before, and it is now none of the cluster's versions.
    async fn keep_edit(&self) -> Result<(), Failure> {
        let files = self.files.clone();
        let id = self.id.clone();
        let marker = self.marker();
        // A file that cannot be compared with the versions is saved.
        let history = files.load(&id).ok();
        let is_known = move |content: &[u8]| {
            let versions = history.iter().flat_map(|history| history.0.iter());
            let mut versions = versions.filter(|version| version.size == content.len());
            versions.any(|version| {
                files
                    .content(&id, version)
                    .is_ok_and(|stored| stored == content)
            })
        };
        self.on_disk(move |swap| match marker.try_exists().unwrap_or(true) {
            true => swap.keep_edit(is_known),
            false => Ok(()),
        })
        .await
    }

    /// This file exists while the app's file is a delivered one, and not the host's own.
    fn marker(&self) -> PathBuf {
        let name = self.id.to_string().replace('/', "%");
        self.files.0.markers.join(name)
    }

    async fn set_delivered(&self, is_delivered: bool) {
        let marker = self.marker();
        let marking = self.on_disk(move |_| match (marker.exists(), is_delivered) {
            (true, false) => std::fs::remove_file(marker),
            (false, true) => {
                paths::create_dir_all(atomic::directory_of(&marker), 0o700)?;
                atomic::replace(&marker, b"")
            }
            _ => Ok(()),
        });
        if let Err(error) = marking.await {
            warn!(file = %self.id, %error, "cannot note the delivery in the data directory");
        }
    }

    /// The app may be unhealthy until the timeout, as in a restart. It must then stay healthy.
    async fn reload_and_observe(&self, secret: bool, is_new: bool) -> Result<(), Failure> {
        let observe = self.settings.observe;
        self.reload(secret, is_new.then_some(observe)).await?;
        // A restart has watched a new version already.
        let is_watched = is_new && self.restart.is_some();
        // A further probe would blame the file for whatever happens after its trial, such as a handover.
        if is_watched && self.settings.signal.is_none() && self.settings.reload_url.is_none() {
            return Ok(());
        }
        let observe = if is_watched { Duration::ZERO } else { observe };
        // A node that has stopped being the writer has no app to probe.
        if self
            .restart
            .as_ref()
            .is_some_and(|restart| (restart.turn)() == Turn::AfterAnother)
        {
            return Ok(());
        }
        let probe = self.start_probe();
        let began = Instant::now();
        let mut healthy_since = began;
        loop {
            sleep(PROBE_INTERVAL).await;
            let health = probe.watch().borrow().clone();
            if !health.is_healthy() {
                if began.elapsed() >= self.settings.timeout {
                    return Err(Failure::Unhealthy(
                        health
                            .last_error
                            .unwrap_or_else(|| "no response".to_owned()),
                    ));
                }
                healthy_since = Instant::now();
            } else if health.consecutive_failures == 0 && healthy_since.elapsed() >= observe {
                return Ok(());
            }
        }
    }

    async fn reload(&self, secret: bool, observe: Option<Duration>) -> Result<(), Failure> {
        self.run(&self.settings.command, secret)
            .await
            .map_err(Failure::Reload)?;
        if let Some(restart) = &self.restart {
            (restart.run)(observe)
                .await
                .map_err(|failure| match failure {
                    RestartFailure::Crashed(cause) => Failure::Reload(cause.into()),
                    RestartFailure::Erring(cause) => Failure::Erring(cause),
                    RestartFailure::Interrupted(cause) => Failure::Interrupted(cause),
                })?;
        }
        self.notify().await.map_err(Failure::Reload)
    }

    /// Sends the signal and the request that make the app read the file.
    async fn notify(&self) -> Result<(), Cause> {
        let FileSettings {
            signal,
            pid_file,
            reload_url,
            timeout,
            ..
        } = &self.settings;
        let number = match signal {
            Some(ReloadSignal::Hup) | None => Signal::HUP,
            Some(ReloadSignal::Usr1) => Signal::USR1,
            Some(ReloadSignal::Usr2) => Signal::USR2,
        };
        if let Some(path) = pid_file {
            let file = path.clone();
            let sent = tokio::task::spawn_blocking(move || super::pid_file::signal(&file, number));
            let sent = sent.await.unwrap_or_else(|error| Err(error.into()));
            sent.map_err(|error| {
                format!("cannot signal the process in {}: {error}", path.display())
            })?;
        } else if signal.is_some() {
            self.files
                .0
                .signal_app
                .as_ref()
                .ok_or("signal needs pid_file, unless the agent launches the app")?(
                number
            )?;
        }
        if let Some(url) = reload_url {
            let scheme = if url.is_https() { "https" } else { "http" };
            let url = format!("{scheme}://{}{}", url.authority(), url.path_and_query()).parse()?;
            let client = basic_agent_cluster::outbound::Client::new(&url, *timeout)?;
            client
                .send(
                    client
                        .request(http::Method::POST, url)
                        .header(http::header::CONTENT_LENGTH, 0),
                )
                .await?;
        }
        Ok(())
    }

    async fn run(&self, command: &CommandLine, secret: bool) -> Result<(), Cause> {
        if let Some(command) = CommandHook::new(command, "the [files] table") {
            // `nginx -t` and others print the cause before a summary. The output may quote a secret file.
            command
                .with_time_limit(self.settings.timeout)
                .with_error_lines(if secret { 0 } else { 3 })
                .deliver(&[])
                .await?;
        }
        Ok(())
    }

    fn start_probe(&self) -> ProbeHandle {
        Probe::spawn(ProbeConfig {
            interval: PROBE_INTERVAL,
            healthy_threshold: 1,
            unhealthy_threshold: 2,
            ..(self.probe)()
        })
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        step: impl FnOnce(&Swap) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Failure> {
        let path = self.settings.path.clone();
        let done = tokio::task::spawn_blocking(move || step(&Swap::new(&path)?)).await;
        done.unwrap_or_else(|error| Err(error.into()))
            .map_err(|error| Failure::Write(self.settings.path.display().to_string(), error))
    }
}
