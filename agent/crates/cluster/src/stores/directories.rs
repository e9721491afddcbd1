//! Connects the replicated directories to membership, the peer port and the proxy.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use basic_agent_config::Config;
use basic_agent_types::candidacy::{ConditionKind, NodeCondition};
use basic_directories::{AdoptedPath, Connect, Directories, Member, SqliteAccess, Stream};
use basic_membership::AnnouncedState;
use basic_writer::Quorum;
use basic_writer::Voter;
use tracing::error;

use crate::conditions::Conditions;
use crate::records::Records;
use crate::rpc::Rpc;
use crate::settings::placement::runs_on_all_nodes;
use crate::stores::{self, database};

mod certificates;
pub mod operate;
pub mod origins;
pub mod sqlite;

const METHOD: &str = "directories.1";
/// How long a file that is durable waits for the other standbys, if they run nothing that could ask for it, ...
const IDLE_LAG_MAX: Duration = Duration::from_millis(500);
/// ... and if they do. The database then takes a lagging node out of rotation.
const SERVING_LAG_MAX: Duration = Duration::from_secs(3);

/// The settings; `None` on a node that has no directories, and can adopt none.
pub fn settings(settings: &Config) -> Option<basic_directories::Config> {
    let directories = &settings.directories;
    // Paths stay adopted when the mirror is turned off.
    let has_some = || adopted_paths(settings).is_ok_and(|paths| !paths.is_empty());
    if directories.paths.is_empty() && !settings.may_adopt_paths() && !has_some()
        || settings.node.is_witness()
    {
        return None;
    }
    let mut own = basic_directories::Config::new(directories.paths.clone(), state_dir(settings));
    // After an error, reading the file fails too, and ends the agent's start.
    own.has_run_before = !matches!(origins::path(settings).try_exists(), Ok(false));
    own.ignore.clone_from(&directories.ignore);
    own.replicates_wipes = directories.replicates_wipes;
    if !runs_on_all_nodes(settings) {
        own.lag_max = IDLE_LAG_MAX;
    } else if settings.database.is_primary() {
        own.lag_max = SERVING_LAG_MAX;
    }
    own.warns_of_databases = !settings.replicates_sqlite_files();
    own.database = settings.database.sqlite_file().map(Into::into);
    // No rollback changes the web server's files, which would then name missing or expired certificates.
    own.is_never_rolled_back = certificates::is_store;
    // The temporary agent of a recovery is labelled as a rehearsal, but is no service. Neither it nor a standby site restores
    // a backup that an API client has sent.
    let is_recovery = settings.node.is_rehearsal() && !basic_os::systemd::is_service();
    own.adopts_from_backups = is_recovery || settings.node.is_standby_site();
    own.dismissed = settings.dismissed_paths();
    Some(own)
}

/// The paths that this node replicates although no setting names them. Blocks.
///
/// # Errors
/// The data directory cannot be read.
pub fn adopted_paths(settings: &Config) -> io::Result<Vec<PathBuf>> {
    let stored = AdoptedPath::stored(&state_dir(settings))?;
    Ok(stored.iter().map(AdoptedPath::path).collect())
}

/// Returns the handle and its task. With `voter`, the writer record decides whose copy makes a file durable.
///
/// # Errors
/// The directories overlap, or their indexes cannot be opened.
pub fn open(
    settings: &basic_directories::Config,
    sqlite: Box<dyn SqliteAccess>,
    voter: Option<Voter>,
    conditions: Conditions,
    rpc: &Rpc,
    records: Records,
) -> io::Result<(Directories, impl Future<Output = ()> + Send + use<>)> {
    let caller = rpc.clone();
    let connect: Connect = Box::new(move |node, address| {
        let rpc = caller.clone();
        Box::pin(async move {
            let stream = rpc.open(&node, address, METHOD).await?;
            stream.allow_unread_data()?;
            Ok(Box::new(stream) as Box<dyn Stream>)
        })
    });
    let directories = Directories::open(settings, connect, Some(sqlite))?;
    let (handle, incoming) = (directories.clone(), rpc.accept(METHOD));
    let task = async move {
        let serving = stores::serve("directories for peers", incoming, |peer, stream| {
            stream.allow_unread_data().ok()?;
            Some(directories.clone().serve(peer, stream))
        });
        let apply = || {
            let quorum = voter.as_ref().map(|voter| voter.quorum().borrow().clone());
            set_members(&directories, &conditions, &records, quorum.as_ref());
        };
        let following_votes = async {
            let mut quorum = voter.as_ref().map(Voter::quorum);
            while let Some(quorum) = &mut quorum
                && quorum.changed().await.is_ok()
            {
                apply();
            }
            std::future::pending::<()>().await;
        };
        let following_conditions = async {
            let mut changes = conditions.peer_changes();
            while changes.changed().await.is_ok() {
                apply();
            }
        };
        tokio::select! {
            biased;
            () = stores::follow_members(conditions.cluster(), &records, apply) => {}
            () = following_conditions => {}
            () = following_votes => {}
            () = serving => {}
            Err(error) = directories.run() => error!(%error, "cannot replicate the directories"),
        }
    };
    Ok((handle, task))
}

/// What is the matter with this node's files. With `lags`, the writer has stopped waiting for this node.
pub(crate) fn conditions(directories: &Directories, lags: bool) -> Vec<NodeCondition> {
    let mut conditions = Vec::new();
    let mut add = |kind, reason: &str| conditions.push(NodeCondition::new(kind, reason));
    if let Some(reason) = directories.unwritable() {
        add(ConditionKind::FilesUnwritable, &reason);
    }
    if directories.lacks_storage() {
        add(
            ConditionKind::FilesNotStored,
            "it cannot store the other nodes' files",
        );
    } else if directories.lacks_files() {
        add(
            ConditionKind::FilesMissing,
            "it lacks the files of a replicated directory",
        );
    } else if lags {
        add(
            ConditionKind::FilesLagging,
            "it is still receiving the writer's latest files",
        );
    }
    conditions
}

fn state_dir(settings: &Config) -> PathBuf {
    settings.node.data_dir.join("directories")
}

fn set_members(
    directories: &Directories,
    conditions: &Conditions,
    records: &Records,
    quorum: Option<&Quorum>,
) {
    let cluster = conditions.cluster();
    let record = quorum.and_then(Quorum::record_in_use);
    let current = cluster.members();
    let members = database::others(cluster, records)
        .into_iter()
        .map(|(node, known)| {
            let mut member = Member::new(known.address);
            // Votes travel by TCP, as files do. So they count even if gossip's datagrams are lost.
            let votes =
                quorum.is_some_and(|quorum| quorum.connected.iter().any(|peer| peer.name == node));
            member.is_live = known.live || votes && !known.left;
            member.has_left = known.left;
            member.is_in_sync =
                record.is_none_or(|record| record.holders().any(|holder| holder.name == node));
            member.is_lossy = conditions
                .of_node(&node)
                .iter()
                .any(|condition| condition.kind == ConditionKind::PacketLoss);
            member.is_serving = current.iter().any(|current| {
                current.id.as_str() == node && current.metadata.announced == AnnouncedState::Active
            });
            (node, member)
        });
    directories.set_members(members.collect());
}
