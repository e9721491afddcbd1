//! The votes on the writers of the further database servers.
//!
//! They share one method, and a connection begins with the server's name. So a witness, which has no such settings,
//! learns of a server when it is first asked for its vote.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use basic_agent_config::{Config, FURTHER_DATABASES_MAX};
use basic_agent_types::sinks::is_name;
use basic_membership::Cluster;
use basic_os::paths;
use basic_peer::Incoming;
use basic_writer::{Voter, frame};
use futures_util::future::{BoxFuture, FutureExt as _};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tracing::{debug, warn};

use super::Parts;
use super::sqlite_files::{SQLITE_FILES, Vote};
use crate::records::Records;
use crate::rpc::Rpc;
use crate::stores::voting::{self, Ballot};

const METHOD: &str = "databases.votes.1";
/// How long a peer may take to send the name.
const NAME_TIMEOUT: Duration = Duration::from_secs(5);
/// The connections that wait for their name, and those that wait for each voter.
const WAITING_MAX: usize = 64;

pub(super) struct Votes {
    cluster: Cluster,
    rpc: Rpc,
    records: Records,
    data_dir: PathBuf,
    incoming: mpsc::Receiver<Incoming>,
    ballots: BTreeMap<String, mpsc::Sender<Incoming>>,
    voters: watch::Sender<Vec<Voter>>,
    /// Whether a node has asked for the vote on the SQLite files' writer.
    is_asked: watch::Sender<bool>,
}

impl Votes {
    /// Each voter that is opened is added to `voters`.
    pub(super) fn new(settings: &Config, parts: &Parts, voters: watch::Sender<Vec<Voter>>) -> Self {
        Self {
            cluster: parts.conditions.cluster().clone(),
            rpc: parts.rpc.clone(),
            records: parts.records.clone(),
            data_dir: settings.node.data_dir.clone(),
            incoming: parts.rpc.accept(METHOD),
            ballots: BTreeMap::new(),
            voters,
            is_asked: watch::Sender::new(false),
        }
    }

    /// Returns the voter for the named server, and its task. Without the `server`'s settings, it is a witness.
    pub(super) fn open(
        &mut self,
        name: &str,
        server: Option<&Config>,
    ) -> io::Result<(Voter, BoxFuture<'static, ()>)> {
        let (voter, voting) = self.open_ballot(name, server)?;
        self.voters.send_modify(|all| all.push(voter.clone()));
        Ok((voter, voting))
    }

    /// The vote on the writer of the SQLite files. Its voter is added to `voters` only once its task runs.
    pub(super) fn open_for_sqlite_files(&mut self, settings: &Config) -> io::Result<Vote> {
        let (voter, voting) = self.open_ballot(SQLITE_FILES, Some(settings))?;
        let (voters, own) = (self.voters.clone(), voter.clone());
        let voting = async move {
            voters.send_modify(|all| all.push(own));
            voting.await;
        };
        Ok(Vote {
            voter,
            voting: voting.boxed(),
            is_asked: self.is_asked.subscribe(),
        })
    }

    fn open_ballot(
        &mut self,
        name: &str,
        server: Option<&Config>,
    ) -> io::Result<(Voter, BoxFuture<'static, ()>)> {
        let directory = Config::state_of_database(&self.data_dir, name);
        paths::create_dir_all(&directory, 0o700)?;
        let (sender, incoming) = mpsc::channel(WAITING_MAX);
        let ballot = Ballot {
            path: directory.join(voting::FILE_NAME),
            method: METHOD,
            subject: Some(name.to_owned()),
            incoming,
            is_witness: server.is_none(),
            disks: server.map_or_else(|| vec![directory.clone()], voting::disks),
            records: self.records.clone(),
        };
        let (voter, voting) = ballot.open(&self.cluster, &self.rpc)?;
        self.ballots.insert(name.to_owned(), sender);
        Ok((voter, voting.boxed()))
    }

    /// Passes each connection to the voter that it names. Returns only if a witness's voter has ended.
    pub(super) async fn serve(mut self) {
        let mut unnamed = FuturesUnordered::new();
        let mut witnesses = FuturesUnordered::new();
        loop {
            tokio::select! {
                Some(connection) = self.incoming.recv(), if unnamed.len() < WAITING_MAX => {
                    unnamed.push(read_name(connection));
                }
                Some(named) = unnamed.next() => match named {
                    Ok((name, connection)) => witnesses.extend(self.pass_on(&name, connection)),
                    Err(error) => debug!(%error, "a connection for votes names no database"),
                },
                Some(()) = witnesses.next() => return,
                else => std::future::pending().await,
            }
        }
    }

    /// Returns the task of a witness's voter, if this connection is the first to ask for it.
    fn pass_on(&mut self, name: &str, connection: Incoming) -> Option<BoxFuture<'static, ()>> {
        if name == SQLITE_FILES {
            self.is_asked.send_replace(true);
        }
        // The SQLite files come on top of the servers.
        let is_new =
            !self.ballots.contains_key(name) && self.ballots.len() <= FURTHER_DATABASES_MAX;
        let voting = match is_new.then(|| self.open(name, None)).transpose() {
            Ok(opened) => opened.map(|(_, voting)| voting),
            Err(error) => {
                warn!(name, %error, "cannot vote for the writer of this database");
                None
            }
        };
        // The peer connects again if this connection is dropped.
        if let Some(ballot) = self.ballots.get(name) {
            let _ = ballot.try_send(connection);
        }
        voting
    }
}

async fn read_name(mut connection: Incoming) -> io::Result<(String, Incoming)> {
    let name: String = timeout(NAME_TIMEOUT, frame::read(&mut connection.stream)).await??;
    // It becomes the name of a directory.
    if !is_name(&name) && name != SQLITE_FILES {
        return Err(io::ErrorKind::InvalidData.into());
    }
    Ok((name, connection))
}
