//! The connections to the other nodes: one for calls, and one for each directory's feed, in each direction.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use basic_os::backoff::Backoff;
use basic_os::pace;
use futures_util::future::join;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};
use tracing::debug;

use crate::calls::{self, CALLS_MAX, Call, Request};
use crate::hold::Outcome;
use crate::tree::Tree;
use crate::wire::{Blocking, FEED_SUFFIX, Hello};
use crate::{Directories, Members, Stream, codec, follower, source};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// A node that takes longer to respond is not waited for. Nothing is closed, since the link may only be saturated.
const SILENCE_MAX: Duration = Duration::from_secs(3);
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(1);

pub(crate) type Links = BTreeMap<String, Link>;

/// The connection for calls to a live member.
#[derive(Clone)]
pub(crate) enum Link {
    Up(mpsc::Sender<Call>),
    /// The peer's agent runs, but has no directories or is too old.
    Unsupported,
    Down(String),
}

impl Directories {
    /// Serves a connection that `peer` has opened.
    pub async fn serve(self, peer: String, mut stream: Box<dyn Stream>) {
        let serving = async {
            match timeout(HANDSHAKE_TIMEOUT, codec::receive(&mut stream)).await?? {
                Hello::Calls => {
                    codec::send(&mut stream, &self.names()).await?;
                    calls::serve(&self, &peer, stream).await
                }
                Hello::Push(name) => {
                    let tree = self.tree(&name).filter(|tree| tree.accepts_versions());
                    let tree = tree.ok_or(io::ErrorKind::NotFound)?;
                    let peer = peer.clone();
                    Blocking::run(stream, tree.stop.child_token(), move |link| {
                        follower::take_push(&tree, &peer, link)
                    })
                    .await
                }
                Hello::Feed(asked) => {
                    let name = asked.strip_suffix(FEED_SUFFIX).unwrap_or(&asked);
                    let is_outdated = name == asked;
                    let Some(tree) = self.tree(name) else {
                        return codec::send(&mut stream, &None::<u64>).await;
                    };
                    let session = timeout(HANDSHAKE_TIMEOUT, tree.session()).await?;
                    let peer = peer.clone();
                    Blocking::run(stream, session, move |link| {
                        link.is_outdated = is_outdated;
                        source::serve(&tree, &peer, link)
                    })
                    .await
                }
            }
        };
        let mut members = self.0.members.subscribe();
        let failing = async {
            // Gossip may report a member after its first connection.
            for is_live in [true, false] {
                let state = |members: &Members| members.get(&peer).is_some_and(|it| it.is_live);
                let _ = members.wait_for(|members| state(members) == is_live).await;
            }
        };
        tokio::select! {
            ended = serving => debug!(peer, ?ended, "a directory connection of a peer ended"),
            () = failing => {}
        }
    }

    /// Sends a request to a node. `None` if there is no connection, or it fails.
    pub(crate) async fn call(&self, node: &str, request: Request) -> Option<Outcome> {
        let Link::Up(queue) = self.0.links.borrow().get(node)?.clone() else {
            return None;
        };
        let (reply, response) = oneshot::channel();
        queue.send((request, reply)).await.ok()?;
        response.await.ok()
    }

    /// Keeps connections to the live members.
    pub(crate) async fn connect_members(&self) {
        let live = |members: &Members| {
            let live = members.iter().filter(|(_, member)| member.is_live);
            live.map(|(node, _)| node.clone()).collect()
        };
        let follow = |node| self.clone().follow(node);
        basic_writer::follow_peers(self.0.members.subscribe(), live, follow).await;
    }

    /// Returns once the member is no longer live at its address.
    async fn follow(self, node: String) {
        let mut members = self.0.members.subscribe();
        let live_address = |members: &Members| {
            let live = members.get(&node).filter(|member| member.is_live);
            live.map(|member| member.address)
        };
        let Some(address) = live_address(&members.borrow()) else {
            return;
        };
        let feeds = self.for_each_tree(|tree| self.keep_following(tree, &node, address));
        tokio::select! {
            _ = join(self.keep_calling(&node, address), feeds) => {}
            _ = members.wait_for(|members| live_address(members) != Some(address)) => {}
        }
        self.0.links.send_modify(|links| drop(links.remove(&node)));
    }

    async fn keep_calling(&self, node: &str, address: SocketAddr) {
        let set =
            |link| (self.0.links).send_modify(|links| drop(links.insert(node.to_owned(), link)));
        let note_names = |names: &[String]| {
            for tree in self.trees().iter() {
                tree.note_offer(node, names.contains(&tree.name));
            }
        };
        let mut reconnection = Reconnection::new();
        loop {
            let mut was_up = false;
            let calling = async {
                let mut stream = self.open_stream(node, address, &Hello::Calls).await?;
                let names = timeout(
                    HANDSHAKE_TIMEOUT,
                    codec::receive::<Vec<String>>(&mut stream),
                );
                let names = names.await?;
                // An agent that does not know this protocol closes the connection, but so does one that is just
                // starting or stopping.
                if names.is_err() && reconnection.is_slow() {
                    note_names(&[]);
                    return Ok(Link::Unsupported);
                }
                note_names(&names?);
                self.0.met.lock().insert(node.to_owned());
                let (sender, queue) = mpsc::channel(CALLS_MAX);
                set(Link::Up(sender));
                was_up = true;
                self.note_silence(node, false);
                tokio::select! {
                    made = calls::make(stream, queue) => made?,
                    () = self.probe(node) => {}
                }
                Err(io::Error::other("the node does not respond"))
            };
            let ended: io::Result<Link> = calling.await;
            // A node that hears nobody closes its connections, and so ends the probe. Its gossip still arrives.
            if ended.is_err() && !was_up {
                self.note_silence(node, true);
            }
            set(ended.unwrap_or_else(|error| Link::Down(error.to_string())));
            reconnection.wait().await;
        }
    }

    /// Notices that only the link to a node is cut. Gossip still hears of it through the others, and a connection takes
    /// minutes to time out. Meanwhile every response would wait for that node, and a transfer from it that has stalled
    /// would keep this node from fetching the same files elsewhere.
    async fn probe(&self, node: &str) {
        loop {
            pace::tick(PROBE_INTERVAL).await;
            // Every release responds to it at once.
            let mut call = std::pin::pin!(self.call(node, Request::CatchUp(Vec::new())));
            if timeout(SILENCE_MAX, &mut call).await.is_err() {
                self.note_silence(node, true);
                if call.await.is_none() {
                    return;
                }
                self.note_silence(node, false);
            }
        }
    }

    fn note_silence(&self, node: &str, is_silent: bool) {
        for tree in self.trees().iter() {
            let has_changed = tree.progress.send_if_modified(|progress| {
                let follower = progress.followers.get_mut(node);
                follower
                    .is_some_and(|it| std::mem::replace(&mut it.is_silent, is_silent) != is_silent)
            });
            if has_changed {
                debug!(
                    node,
                    directory = tree.name,
                    is_silent,
                    "a live node's link has changed"
                );
                // The sessions that wait for a claim check it again.
                tree.fetching.send_modify(|_| {});
            }
        }
    }

    async fn keep_following(&self, tree: Arc<Tree>, node: &str, address: SocketAddr) {
        let mut reconnection = Reconnection::new();
        loop {
            let following = async {
                let is_adopted = tree.adoption.is_some();
                // A peer names its directories when it connects, but may adopt a path at any time.
                if !is_adopted {
                    let mut progress = tree.progress.subscribe();
                    drop(progress.wait_for(|it| !it.lacking.contains(node)).await);
                }
                let session = tree.session().await;
                let name = format!("{}{FEED_SUFFIX}", tree.name);
                let mut opened = self.open_feed(node, address, name).await?;
                if is_adopted {
                    tree.note_offer(node, opened.is_some());
                }
                // Upgrade from 0.2.0: that release offers the feed only under the directory's own name.
                let is_outdated = opened.is_none() && !is_adopted;
                if is_outdated {
                    opened = self.open_feed(node, address, tree.name.clone()).await?;
                }
                let (stream, feed) = opened.ok_or(io::ErrorKind::NotFound)?;
                let (tree, node) = (tree.clone(), node.to_owned());
                Blocking::run(stream, session, move |link| {
                    link.is_outdated = is_outdated;
                    follower::follow(&tree, &node, feed, link)
                })
                .await
            };
            if let Err(error) = following.await {
                debug!(node, directory = tree.name, %error, "a directory's feed ended");
            }
            reconnection.wait().await;
        }
    }

    /// Returns the connection and the feed's id, or `None` if the node has no feed of this name.
    async fn open_feed(
        &self,
        node: &str,
        address: SocketAddr,
        name: String,
    ) -> io::Result<Option<(Box<dyn Stream>, u64)>> {
        let mut stream = self.open_stream(node, address, &Hello::Feed(name)).await?;
        let feed = codec::receive::<Option<u64>>(&mut stream);
        let feed = timeout(2 * HANDSHAKE_TIMEOUT, feed).await??;
        Ok(feed.map(|feed| (stream, feed)))
    }

    pub(crate) async fn open_stream(
        &self,
        node: &str,
        address: SocketAddr,
        hello: &Hello,
    ) -> io::Result<Box<dyn Stream>> {
        let connecting = (self.0.connect)(node.to_owned(), address);
        let mut stream = timeout(HANDSHAKE_TIMEOUT, connecting).await??;
        codec::send(&mut stream, hello).await?;
        Ok(stream)
    }
}

impl Tree {
    /// Notes whether a peer replicates this directory.
    fn note_offer(&self, node: &str, is_offered: bool) {
        self.progress.send_if_modified(|progress| {
            if is_offered {
                progress.lacking.remove(node)
            } else {
                progress.lacking.insert(node.to_owned())
            }
        });
    }
}

/// A backoff that doubles while attempts fail at once.
struct Reconnection {
    backoff: Backoff,
    attempted: Option<Instant>,
}

impl Reconnection {
    fn new() -> Self {
        Self {
            backoff: Backoff::new(BACKOFF_MIN, BACKOFF_MAX),
            attempted: None,
        }
    }

    fn is_slow(&self) -> bool {
        self.backoff.delay() == BACKOFF_MAX
    }

    async fn wait(&mut self) {
        match self.attempted {
            Some(at) if at.elapsed() <= 2 * BACKOFF_MAX => self.backoff.double(),
            _ => self.backoff.reset(),
        }
        sleep(self.backoff.delay()).await;
        self.attempted = Some(Instant::now());
    }
}
