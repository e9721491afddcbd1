//! Replicates the SQLite files in the app's directories, beside a database server.
//!
//! Page replication needs a writer record, and the server has the cluster's. So the files get one of their own, as a further
//! server does. Unlike a server, they can be written only on their writer's host, so the app waits there for their role.
//!
//! Most sites have no such file, and must not pay for a second election. All of this therefore lies dormant until the
//! cluster's writer finds a file. That node then asks the others for their votes, which wakes them, and founds the record
//! with its own files.

use std::path::Path;
use std::time::Duration;

use basic_agent_config::Config;
use basic_database::Primary;
use basic_database_types::{Consent, Error, Primary as _};
use basic_writer::Voter;
use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::info;

use super::{POLL_INTERVAL, Parts, Server};
use crate::stores::primary::OpenedPrimary;
use crate::stores::{database, pause, voting};

/// The files' name among the further databases. The settings allow no dot in a server's name, and neither does a node of a
/// release that lacks this store, which therefore casts no vote.
pub const SQLITE_FILES: &str = "sqlite.files";
/// How long the app may go on while this node founds the record.
const FOUNDING_MAX: Duration = Duration::from_secs(30);
/// A founding that takes longer is reported.
const FOUNDING_NOTICE: Duration = Duration::from_secs(15);
/// The app does not run while the roles are apart, so the writer takes the files' role back soon.
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// The store of the SQLite files on this node. Clones share it.
#[derive(Clone, Debug)]
pub struct SqliteFiles {
    pub(super) server: Server,
    first: Primary,
    node: String,
    stage: watch::Sender<Stage>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Stage {
    Dormant,
    Awake,
    /// It has been awake for [`FOUNDING_NOTICE`] without a record.
    Overdue,
}

/// This node's vote for the files' writer.
pub(super) struct Vote {
    pub(super) voter: Voter,
    pub(super) voting: BoxFuture<'static, ()>,
    /// Whether another node has asked for it.
    pub(super) is_asked: watch::Receiver<bool>,
}

impl SqliteFiles {
    /// Returns the handle and its task, which begins once `is_running`. `None` unless the files need a store of their own.
    pub(super) fn open(
        settings: &Config,
        parts: &Parts,
        vote: Vote,
        mut is_running: watch::Receiver<bool>,
    ) -> Option<(Self, impl Future<Output = ()> + Send + use<>)> {
        let Vote {
            voter,
            voting,
            mut is_asked,
        } = vote;
        let node = parts.conditions.cluster().identity().id.to_string();
        let directory = Config::state_of_database(&settings.node.data_dir, SQLITE_FILES);
        let opened = OpenedPrimary::for_sqlite_files(
            settings,
            directory.clone(),
            &parts.conditions,
            &parts.rpc,
            voter.clone(),
            parts.launcher.clone(),
        );
        let primary = opened.primary.clone();
        let (database, _) = database::without_peers(settings, &node, primary.clone())?;
        let this = Self {
            server: Server {
                name: SQLITE_FILES.to_owned(),
                database,
                primary,
                voter: voter.clone(),
                awaits_source: false,
            },
            first: parts.first.clone()?,
            node,
            stage: watch::Sender::new(Stage::Dormant),
        };
        // These only receive a backup's files.
        let stays_dormant = settings.node.is_standby_site() || settings.node.is_rehearsal();
        let running = opened.run(parts.address, parts.records.clone(), None);
        let pausing = pause::follow(parts.records.clone(), voter);
        let handle = this.clone();
        let task = async move {
            if stays_dormant {
                return std::future::pending().await;
            }
            if !has_voted(&directory) {
                tokio::select! {
                    Ok(_) = is_asked.wait_for(|is_asked| *is_asked) => {}
                    () = this.until_writer_finds_file() => {}
                }
            }
            let working = async {
                let _ = is_running.wait_for(|is_running| *is_running).await;
                this.stage.send_replace(Stage::Awake);
                let (server, node, first) =
                    (this.server.clone(), this.node.clone(), this.first.clone());
                tokio::select! {
                    // Only the cluster's writer may found the record, which must be in force before the first round.
                    biased;
                    () = this.choose_founder() => {}
                    () = running => {}
                    () = pausing => {}
                    () = server.follow_first(node, first, BACKOFF_MAX) => {}
                }
            };
            tokio::select! {
                () = voting => {}
                () = working => {}
            }
        };
        Some((handle, task))
    }

    /// What replicates the files. It holds no response until it is [in force](Primary::is_in_force).
    pub fn pages(&self) -> &Primary {
        &self.server.primary
    }

    /// Whether this node is the cluster's writer, whose files count until the store is in force.
    fn is_on_writer(&self) -> bool {
        self.first.is_open_writer()
    }

    /// Waits until the app may write the files on this node.
    pub async fn until_app_may_start(&self) {
        if self.pages().is_in_force() {
            self.pages().app_permission_changes(false).await;
        }
    }

    /// Keeps the files' role on this node for the app. `None` if the app must not start. The future returns when it must stop;
    /// call [`SqliteFiles::release`] once it has.
    pub fn reserve(&self) -> Option<impl Future<Output = ()> + Send + '_> {
        let pages = self.pages();
        let was_in_force = pages.is_in_force();
        if was_in_force && !pages.set_app_running(true) {
            return None;
        }
        Some(async move {
            if !was_in_force {
                pages.until_in_force().await;
                let is_founder = pages.report().writer.as_ref() == Some(&self.node);
                let opening = timeout(FOUNDING_MAX, pages.app_permission_changes(false));
                if !is_founder || opening.await.is_err() || !pages.set_app_running(true) {
                    return;
                }
            }
            pages.app_permission_changes(true).await;
        })
    }

    /// Lets the files' role move again.
    pub fn release(&self) {
        self.pages().set_app_running(false);
    }

    /// Extends an operator's override of the cluster's voters to the files, without which `node` could not start the app.
    pub(super) async fn follow_override(&self, node: &str, consent: Consent) -> Result<(), Error> {
        if consent.overrides() && self.pages().is_in_force() {
            self.pages().change_writer(node, consent).await?;
        }
        Ok(())
    }

    pub(super) fn is_awake(&self) -> bool {
        *self.stage.borrow() != Stage::Dormant
    }

    /// Whether operators see the store. A founding is too short for that, unless something blocks it.
    pub(super) fn is_reported(&self) -> bool {
        self.pages().is_in_force() || *self.stage.borrow() == Stage::Overdue
    }

    async fn until_writer_finds_file(&self) {
        while !(self.is_on_writer() && self.pages().has_found_files()) {
            self.pages().until_files_found().await;
            self.first.until_open_writer().await;
        }
        info!("found a SQLite file beside the database server, and begins to replicate it");
    }

    /// Forbids the founding on every node but the cluster's writer, because the others have only stale copies. Never returns.
    async fn choose_founder(&self) {
        let pages = self.pages();
        let choosing = async {
            while !pages.is_in_force() {
                let reason = "waiting for the cluster's writer to begin with its SQLite files";
                pages.set_isolation((!self.is_on_writer()).then(|| reason.to_owned()));
                sleep(POLL_INTERVAL).await;
            }
            pages.set_isolation(None);
        };
        let noticing = async {
            sleep(FOUNDING_NOTICE).await;
            self.stage.send_replace(Stage::Overdue);
            std::future::pending::<()>().await;
        };
        tokio::join!(choosing, noticing);
    }
}

/// Whether this node has been awake before. After an error, opening the voter has failed already.
fn has_voted(directory: &Path) -> bool {
    !matches!(directory.join(voting::FILE_NAME).try_exists(), Ok(false))
}
