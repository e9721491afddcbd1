//! Connects the writer record to membership, the peer port and the data directory.

use std::io;
use std::num::NonZeroUsize;
use std::path::{PathBuf, absolute};
use std::sync::{Arc, LazyLock};
use std::time::SystemTime;

use basic_agent_config::Config;
use basic_agent_types::millis;
use basic_membership::{Cluster, MemberState};
use basic_os::meter;
use basic_os::reserved::ReservedFile;
use basic_peer::Incoming;
use basic_writer::{Connect, Members, Register, Stream, Threads, Voter};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::members::known::known_members;
use crate::operations::apply::removed_names;
use crate::records::Records;
use crate::rpc::Rpc;
use crate::stores;

pub(crate) const FILE_NAME: &str = "writer.json";
const METHOD: &str = "writer.messages";
/// The low bits of a node's id are random, and the others are the time of its first start.
const ID_RANDOM_BITS: u32 = 20;

/// Returns this node's voter and the task that runs it, if it is a witness or its cluster has a writer.
///
/// # Errors
/// If the stored record cannot be read.
pub fn open(
    settings: &Config,
    cluster: &Cluster,
    rpc: &Rpc,
    records: Records,
) -> io::Result<Option<(Voter, impl Future<Output = ()> + Send + use<>)>> {
    let is_witness = settings.node.is_witness();
    let has_writer =
        settings.database.is_replicated() || settings.needs_writer() || settings.redis.is_some();
    if !is_witness && !has_writer {
        return Ok(None);
    }
    let ballot = Ballot {
        path: settings.node.data_dir.join(FILE_NAME),
        method: METHOD,
        subject: None,
        incoming: rpc.accept(METHOD),
        is_witness,
        disks: disks(settings),
        records,
    };
    ballot.open(cluster, rpc).map(Some)
}

/// This node's part in the votes on one writer record.
pub(crate) struct Ballot {
    pub(crate) path: PathBuf,
    pub(crate) method: &'static str,
    /// What each connection begins with, if several records share the method.
    pub(crate) subject: Option<String>,
    /// The connections with that method.
    pub(crate) incoming: mpsc::Receiver<Incoming>,
    pub(crate) is_witness: bool,
    pub(crate) disks: Vec<PathBuf>,
    /// With them, a removal also counts if gossip has not seen the node since this agent started.
    pub(crate) records: Records,
}

impl Ballot {
    pub(crate) fn open(
        self,
        cluster: &Cluster,
        rpc: &Rpc,
    ) -> io::Result<(Voter, impl Future<Output = ()> + Send + use<>)> {
        let Self {
            path,
            method,
            subject,
            incoming,
            is_witness,
            disks,
            records,
        } = self;
        let unreadable = |error: io::Error| {
            let advice = "if it is corrupt, move it away. The node then votes as a new one, and `basic-agent database status` shows whether the cluster waits for its data";
            io::Error::other(format!("cannot read {}: {error}; {advice}", path.display()))
        };
        let saved = match std::fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            other => Some(other.map_err(unreadable)?),
        };
        let random = getrandom::u32().map_err(io::Error::other)? >> (u32::BITS - ID_RANDOM_BITS);
        let id = (millis(SystemTime::now()).max(1) << ID_RANDOM_BITS) | u64::from(random);
        let name = cluster.identity().id.as_str();
        let register =
            Register::open(name, is_witness, saved.as_deref(), id).map_err(unreadable)?;

        let mut file = ReservedFile::new(path.clone());
        // The file that an earlier release has stored has no reserve, and the next vote may be the one about a full disk.
        if let Some(saved) = saved.filter(|_| !file.is_reserved())
            && let Err(error) = file.replace(&saved)
        {
            tracing::warn!(%error, ?path, "cannot reserve disk space for this node's votes");
        }

        let (known, caller) = (cluster.clone(), rpc.clone());
        let connect: Connect = Arc::new(move |node| {
            let (member, rpc) = (known_members(&known).remove(&node), caller.clone());
            let subject = subject.clone();
            Box::pin(async move {
                let address = member.ok_or(io::ErrorKind::NotFound)?.address;
                let mut stream = rpc.open(&node, address, method).await?;
                if let Some(subject) = subject {
                    basic_writer::frame::write(&mut stream, &subject).await?;
                }
                Ok(Box::new(stream) as Box<dyn Stream>)
            })
        });
        let (voter, running) = Voter::new(
            register,
            Box::new(move |state| file.replace(state)),
            connect,
        );
        let (handle, cluster) = (voter.clone(), cluster.clone());
        let server = voter.clone();
        let voting = async move {
            tokio::select! {
                () = stores::serve("votes", incoming, |peer, stream| Some(server.clone().serve(peer, stream))) => {}
                () = running => {}
                // The task below reads records, so a hung disk may block it.
                () = server.watch_disks(disks) => {}
            }
        };
        let task = async move {
            tokio::select! {
                // A leader that knew no members would take the absent voters for gone.
                biased;
                () = stores::follow_members(&cluster, &records, || voter.set_members(members(&cluster, &records))) => {}
                () = on_own_thread(voting) => {}
            }
        };
        Ok((handle, task))
    }
}

/// A heartbeat then wakes one thread, and no other work of the agent delays it. All voters share that thread.
async fn on_own_thread(voting: impl Future<Output = ()> + Send + 'static) {
    static THREAD: LazyLock<Threads> = LazyLock::new(|| Threads::new("votes", NonZeroUsize::MIN));
    let mut task = JoinSet::new();
    task.spawn_on(meter::named("votes", voting), &THREAD.next_runtime());
    task.join_next().await;
}

/// The directories on whose disks a write depends.
pub(crate) fn disks(settings: &Config) -> Vec<PathBuf> {
    let mut directories = vec![settings.node.data_dir.clone()];
    if let Some(server) = &settings.database.server {
        directories.extend([server.data_dir.clone(), server.data_dir.join("pg_wal")]);
    }
    let file = settings.database.sqlite_file();
    directories.extend(file.and_then(|file| Some(absolute(file).ok()?.parent()?.to_owned())));
    directories
}

fn members(cluster: &Cluster, records: &Records) -> Members {
    let (mut members, gossiped) = (Members::default(), cluster.members());
    // A removed node that still runs is about to hand over its roles.
    let is_running = |node: &str| {
        gossiped
            .iter()
            .any(|member| member.id.as_str() == node && member.live)
    };
    let known = known_members(cluster);
    let mut removed = removed_names(cluster, records).unwrap_or_default();
    removed.retain(|node| !known.contains_key(node));
    members.removed.extend(removed);
    for (node, member) in known {
        match member.state {
            MemberState::Left => {}
            MemberState::Removed if !is_running(&node) => drop(members.removed.insert(node)),
            _ => drop(members.expected.insert(node)),
        }
    }
    members
}
