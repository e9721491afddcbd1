//! Whole nodes on real directories, connected in memory.

mod acls;
mod additions;
mod adoptions;
mod backlogs;
mod chunks;
mod losses;
mod open_files;
mod random;
mod scenarios;
mod writers;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::{
    Config, Connect, Directories, Kept, Member, Outcome, ProblemKind, SqliteAccess, Stream,
};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Each path with its mode, and its content or target.
type Listing = BTreeMap<PathBuf, (u32, Vec<u8>)>;

struct Cluster {
    home: TempDir,
    network: Arc<Mutex<Network>>,
    tasks: BTreeMap<usize, JoinHandle<io::Result<()>>>,
    size: usize,
    configure: fn(&mut Config),
    /// Gives a node its access to the SQLite files.
    sqlite: fn(usize) -> Option<Box<dyn SqliteAccess>>,
}

#[derive(Default)]
struct Network {
    nodes: BTreeMap<usize, Directories>,
    isolated: BTreeSet<usize>,
}

impl Network {
    fn connects(&self, from: usize, to: usize) -> bool {
        [from, to]
            .iter()
            .all(|node| self.nodes.contains_key(node) && !self.isolated.contains(node))
    }
}

impl Cluster {
    async fn start(size: usize) -> Self {
        Self::start_with(size, |_| {}).await
    }

    async fn start_with(size: usize, configure: fn(&mut Config)) -> Self {
        Self::start_with_sqlite(size, configure, |_| None).await
    }

    async fn start_with_sqlite(
        size: usize,
        configure: fn(&mut Config),
        sqlite: fn(usize) -> Option<Box<dyn SqliteAccess>>,
    ) -> Self {
        let mut cluster = Self {
            home: tempfile::tempdir().unwrap(),
            network: Arc::default(),
            tasks: BTreeMap::new(),
            size,
            configure,
            sqlite,
        };
        for node in 0..size {
            cluster.launch(node).await;
        }
        cluster
    }

    fn root(&self, node: usize) -> PathBuf {
        self.home.path().join(format!("{node}/uploads"))
    }

    fn node(&self, node: usize) -> Directories {
        self.network.lock().nodes[&node].clone()
    }

    /// Starts a node, and waits until it has caught up.
    async fn launch(&mut self, node: usize) {
        let directories = self.spawn(node).await;
        timeout(TIMEOUT, directories.catch_up()).await.unwrap();
    }

    async fn spawn(&mut self, node: usize) -> Directories {
        let paths = BTreeMap::from([("uploads".to_owned(), self.root(node))]);
        let mut config = Config::new(paths, self.home.path().join(format!("{node}/state")));
        config.ignore = vec!["*.tmp".to_owned(), "cache/".to_owned()];
        config.trash_max = 4 << 20;
        config.host_root = self.home.path().join(node.to_string());
        (self.configure)(&mut config);
        let started = Instant::now();
        let directories = loop {
            match Directories::open(&config, self.connector(node), (self.sqlite)(node)) {
                Ok(directories) => break directories,
                // The threads of its former run still have the index.
                Err(error) => assert!(started.elapsed() < TIMEOUT, "{error}"),
            }
            sleep(Duration::from_millis(10)).await;
        };
        self.network.lock().nodes.insert(node, directories.clone());
        self.announce();
        let running = directories.clone();
        let task = tokio::spawn(async move { running.run().await });
        self.tasks.insert(node, task);
        directories
    }

    /// Stops a node without a checkpoint.
    async fn crash(&mut self, node: usize) {
        let directories = self.network.lock().nodes.remove(&node).unwrap();
        let task = self.tasks.remove(&node).unwrap();
        task.abort();
        let _ = task.await;
        directories.set_members(BTreeMap::new());
        directories.trees()[0].watcher.touch(b"wake", false);
        self.announce();
    }

    async fn stop(&mut self, node: usize) {
        self.node(node).flush().await;
        self.crash(node).await;
    }

    fn isolate(&self, nodes: &[usize]) {
        self.network.lock().isolated = nodes.iter().copied().collect();
        self.announce();
    }

    fn announce(&self) {
        let network = self.network.lock();
        for (own, directories) in &network.nodes {
            let others = (0..self.size).filter(|other| other != own).map(|other| {
                let mut member = Member::new(([127, 0, 0, 1], 0).into());
                member.is_live = network.connects(*own, other);
                (other.to_string(), member)
            });
            directories.set_members(others.collect());
        }
    }

    fn connector(&self, from: usize) -> Connect {
        let network = Arc::downgrade(&self.network);
        Box::new(move |to, _| {
            let to = to.parse().unwrap();
            let target = network.upgrade().and_then(|network| {
                let network = network.lock();
                (network.connects(from, to)).then(|| network.nodes[&to].clone())
            });
            Box::pin(async move {
                let target = target.ok_or(io::ErrorKind::ConnectionRefused)?;
                let (near, far) = tokio::io::duplex(1 << 16);
                tokio::spawn(target.serve(from.to_string(), Box::new(far)));
                Ok(Box::new(near) as Box<dyn Stream>)
            })
        })
    }

    /// Runs `change` on a node's directory as a write request would, and holds its response.
    async fn request(&self, node: usize, change: impl FnOnce(&Path) -> io::Result<()>) -> Outcome {
        let sent = Instant::now();
        change(&self.root(node)).unwrap();
        self.node(node).hold_here(sent, true).await
    }

    async fn upload(&self, node: usize, path: &str, content: impl AsRef<[u8]>) -> Outcome {
        self.request(node, |root| write(&root.join(path), content))
            .await
    }

    fn read(&self, node: usize, path: &str) -> Option<String> {
        fs::read_to_string(self.root(node).join(path)).ok()
    }

    fn listing(&self, node: usize) -> io::Result<Listing> {
        let (root, mut listing) = (self.root(node), Listing::new());
        let mut directories = vec![root.clone()];
        while let Some(directory) = directories.pop() {
            for item in fs::read_dir(directory)? {
                let (path, metadata) = item.and_then(|item| Ok((item.path(), item.metadata()?)))?;
                let mut content = Vec::new();
                if metadata.is_dir() {
                    directories.push(path.clone());
                } else if metadata.is_symlink() {
                    content = fs::read_link(&path)?.into_os_string().into_vec();
                } else if metadata.is_file() {
                    content = fs::read(&path)?;
                }
                let path = path.strip_prefix(&root).unwrap().to_owned();
                listing.insert(path, (metadata.mode(), content));
            }
        }
        Ok(listing)
    }

    fn is_equal(&self) -> bool {
        let first = self.listing(0).ok();
        first.is_some() && (1..self.size).all(|node| self.listing(node).ok() == first)
    }

    /// The contents of the kept versions on all nodes.
    fn kept(&self, kept: Kept) -> BTreeSet<String> {
        let files = (0..self.size).flat_map(|node| self.node(node).kept(kept, ""));
        files
            .filter_map(|kept| fs::read_to_string(kept.file).ok())
            .collect()
    }
}

fn has_problem(cluster: &Cluster, node: usize, kind: ProblemKind, path: &str) -> bool {
    let problems = cluster.node(node).status().remove(0).problems;
    let mut examples = problems
        .iter()
        .filter(|it| it.kind == kind)
        .flat_map(|it| &it.examples);
    examples.any(|line| line.contains(path))
}

async fn filled(files: usize) -> Cluster {
    filled_with(files, |_| {}).await
}

/// Like [`filled`], with nodes that refill a directory which neither a request nor a job has emptied.
async fn refilling(files: usize) -> Cluster {
    filled_with(files, |config| config.replicates_wipes = false).await
}

async fn filled_with(files: usize, configure: fn(&mut Config)) -> Cluster {
    let cluster = Cluster::start_with(2, configure).await;
    let paths = || (0..files).map(|number| format!("{}/{number}", number % 3));
    let fill = |root: &Path| paths().try_for_each(|path| write(&root.join(path), "content"));
    assert_eq!(cluster.request(0, fill).await, Outcome::Replicated);
    assert!(paths().all(|path| cluster.read(1, &path).as_deref() == Some("content")));
    // If the response has pushed its files, the feed may still be staging its own copy of one.
    until("the nodes are equal", || cluster.is_equal()).await;
    cluster
}

fn write(path: &Path, content: impl AsRef<[u8]>) -> io::Result<()> {
    fs::create_dir_all(path.parent().unwrap())?;
    fs::write(path, content)
}

async fn until(what: &str, condition: impl Fn() -> bool) {
    let started = Instant::now();
    while !condition() {
        assert!(
            started.elapsed() < TIMEOUT,
            "timed out waiting until {what}"
        );
        sleep(Duration::from_millis(10)).await;
    }
}
