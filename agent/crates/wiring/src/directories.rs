//! Connects the replicated directories to membership, the peer port and the proxy.

use std::io;
use std::sync::Arc;

use basic_agent_config::{ApplicationConfig, Config, Settings};
use basic_agent_control::records::Records;
use basic_agent_control::rpc::Rpc;
use basic_balancer::ResponseGate;
use basic_directories::{Connect, Directories, Member, SqliteAccess, Stream};
use basic_membership::{AnnouncedState, Cluster};
use basic_writer::Voter;
use tracing::error;

use crate::hold::Holds;
use crate::{database, stores};

mod certificates;
pub mod operate;
pub mod sqlite;

const METHOD: &str = "directories.1";

/// The settings; `None` on a node without directories.
pub fn settings(config: &Config, app: &ApplicationConfig) -> Option<basic_directories::Config> {
    settings_for(&Settings::new(config, app))
}

/// Like [`settings`], from [`Settings`].
#[doc(hidden)]
pub fn settings_for(settings: &Settings) -> Option<basic_directories::Config> {
    let directories = &settings.directories;
    if directories.paths.is_empty() || settings.node.is_witness() {
        return None;
    }
    let state_dir = settings.node.data_dir.join("directories");
    let mut own = basic_directories::Config::new(directories.paths.clone(), state_dir);
    own.ignore.clone_from(&directories.ignore);
    own.replicates_wipes = directories.replicates_wipes;
    own.warns_of_databases = !settings.replicates_sqlite_files();
    own.database = settings.database.sqlite_file().map(Into::into);
    // No rollback changes the web server's files, which would then name missing or expired certificates.
    own.is_never_rolled_back = certificates::is_store;
    Some(own)
}

/// Returns the handle and its task.
///
/// # Errors
/// The directories overlap, or their indexes cannot be opened.
pub fn open(
    settings: &basic_directories::Config,
    cluster: &Cluster,
    rpc: &Rpc,
    records: Records,
) -> io::Result<(Directories, impl Future<Output = ()> + Send + use<>)> {
    open_with(settings, None, cluster, rpc, records)
}

/// Like [`open`]. With `sqlite`, backups include the SQLite files in the directories.
#[doc(hidden)]
pub fn open_with(
    settings: &basic_directories::Config,
    sqlite: Option<Box<dyn SqliteAccess>>,
    cluster: &Cluster,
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
    let directories = Directories::with_sqlite(settings, connect, sqlite)?;
    let (handle, cluster, incoming) = (directories.clone(), cluster.clone(), rpc.accept(METHOD));
    let task = async move {
        let serving = stores::serve(incoming, |peer, stream| {
            stream.allow_unread_data().ok()?;
            Some(directories.clone().serve(peer, stream))
        });
        tokio::select! {
            biased;
            () = stores::follow_members(&cluster, || set_members(&directories, &cluster, &records)) => {}
            () = serving => {}
            Err(error) = directories.run() => error!(%error, "cannot replicate the directories"),
        }
    };
    Ok((handle, task))
}

/// Holds responses until their files are replicated. With a voter, a write whose files are on no other node is not
/// acknowledged, unless the writer has no standby.
pub fn gate(
    directories: Directories,
    cluster: &Cluster,
    voter: Option<&Voter>,
) -> Arc<dyn ResponseGate> {
    Holds::new(cluster, voter, Some(directories), None)
}

fn set_members(directories: &Directories, cluster: &Cluster, records: &Records) {
    let current = cluster.members();
    let members = database::others(cluster, records)
        .into_iter()
        .map(|(node, known)| {
            let mut member = Member::new(known.address);
            (member.is_live, member.has_left) = (known.live, known.left);
            member.is_serving = current.iter().any(|current| {
                current.id.as_str() == node && current.metadata.announced == AnnouncedState::Active
            });
            (node, member)
        });
    directories.set_members(members.collect());
}
