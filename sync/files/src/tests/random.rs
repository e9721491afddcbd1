//! Seeded random operations with partitions and crashes. `SEED` selects the first seed, and `SEEDS` their number.
//! The seed fixes the operations, but not the threads' timing.

use std::collections::BTreeSet;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;
use std::time::Instant;
use std::{fs, io};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::{Cluster, until, write};
use crate::Kept;

const NODES: usize = 3;
const STEPS: usize = 120;
/// Some are files at one time and directories at another.
const PATHS: [&str; 8] = ["a", "b", "c", "d/a", "d/b", "d/e", "d/e/f", "c/a"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_trees_end_equal_and_no_acknowledged_version_is_lost() {
    let variable = |name| std::env::var(name).ok().map(|text| text.parse().unwrap());
    let first: u64 = variable("SEED").unwrap_or(1);
    for seed in first..first + variable("SEEDS").unwrap_or(2) {
        eprintln!("SEED={seed}");
        run(&mut StdRng::seed_from_u64(seed)).await;
    }
}

async fn run(random: &mut StdRng) {
    let mut cluster = Cluster::start(NODES).await;
    // The versions that no operation has knowingly replaced or deleted.
    let mut expected = BTreeSet::new();
    for step in 0..STEPS {
        let node = random.random_range(0..NODES);
        let is_running = cluster.tasks.contains_key(&node);
        match random.random_range(0..20) {
            0 => cluster.isolate(&[node]),
            1 => cluster.isolate(&[]),
            2 if is_running => cluster.crash(node).await,
            3 if is_running => cluster.stop(node).await,
            _ if !is_running => cluster.launch(node).await,
            _ => {
                let (directories, sent) = (cluster.node(node), Instant::now());
                {
                    // Keeps peers' versions out, so that it is known what the operation has replaced.
                    let trees = directories.trees();
                    let _index = trees[0].index();
                    let before = versions(&cluster, node);
                    let _ = operate(&cluster.root(node), &format!("version {step}"), random);
                    let after = versions(&cluster, node);
                    expected.retain(|version| !before.contains(version) || after.contains(version));
                    expected.extend(after.difference(&before).cloned());
                }
                directories.hold_here(sent, true).await;
            }
        }
    }
    cluster.isolate(&[]);
    for node in 0..NODES {
        if !cluster.tasks.contains_key(&node) {
            cluster.launch(node).await;
        }
    }
    for node in 0..NODES {
        cluster.node(node).catch_up().await;
    }
    until("the trees are equal", || cluster.is_equal()).await;
    let found = &versions(&cluster, 0) | &cluster.kept(Kept::Conflicts);
    let lost: Vec<_> = expected.difference(&found).collect();
    assert!(lost.is_empty(), "lost: {lost:?}");
}

/// An operation may fail, for example because its path is missing.
fn operate(root: &Path, version: &str, random: &mut StdRng) -> io::Result<()> {
    let [path, other] = [(); 2].map(|()| root.join(PATHS[random.random_range(0..PATHS.len())]));
    match random.random_range(0..12) {
        0..4 => write(&path, version),
        4 | 5 => {
            write(&root.join("lock"), version)?;
            fs::rename(root.join("lock"), path)
        }
        6 => fs::remove_file(path),
        7 => fs::remove_dir_all(path),
        8 => fs::rename(path, other),
        9 => fs::create_dir_all(path),
        10 => fs::set_permissions(path, fs::Permissions::from_mode(0o750)),
        _ => symlink("missing/target", path),
    }
}

fn versions(cluster: &Cluster, node: usize) -> BTreeSet<String> {
    // Only a staged file can vanish meanwhile.
    let listing = std::iter::repeat_with(|| cluster.listing(node)).find_map(Result::ok);
    let files = listing.into_iter().flatten();
    let placed = files.filter(|(path, _)| !path.to_string_lossy().starts_with('.'));
    let texts = placed.map(|(_, (_, content))| String::from_utf8(content).unwrap());
    texts.filter(|text| text.starts_with("version")).collect()
}
