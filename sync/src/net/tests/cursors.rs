//! Resuming from a cursor after a restart or a rollback to an old copy of the store.

use super::*;
use crate::storage::{Finish, Table};

/// The cursor at the head of a node's feed.
fn end(node: &Node) -> Cursor {
    node.handle.watch(None, "", None).unwrap().cursor()
}

/// The key name of the first change after a cursor.
async fn name_after(node: &Node, cursor: Cursor) -> String {
    let mut watch = node.handle.watch(None, "", Some(cursor)).unwrap();
    let seen = timeout(TIMEOUT, watch.next()).await.unwrap().unwrap();
    seen.item.change.key.name().to_owned()
}

#[tokio::test]
async fn a_cursor_stays_valid_after_restarts() {
    let network = Network::default();
    let disk = MemoryStorage::default();
    let mut cursors = Vec::new();
    for name in ["a", "b"] {
        // Every other run has no writes.
        for writes in [false, true] {
            let node = node_on(&network, 1, "c", disk.clone());
            cursors.push((end(&node), name));
            if writes {
                write(&node, put(name, "1")).await.unwrap();
            }
            node.handle.shutdown().await;
        }
    }
    let node = node_on(&network, 1, "c", disk);
    for (cursor, name) in cursors {
        assert_eq!(name_after(&node, cursor).await, name, "{cursor}");
    }
}

/// New changes reuse the lost positions. A watcher that saw the lost changes would miss the new ones.
#[tokio::test]
async fn a_cursor_beyond_a_restored_copy_is_refused_however_far_its_feed_has_advanced() {
    let network = Network::default();
    let disk = MemoryStorage::default();
    let node = node_on(&network, 1, "c", disk.clone());
    write(&node, put("kept", "1")).await.unwrap();
    let kept = end(&node);
    let copy = disk.fork();
    write(&node, put("lost", "1")).await.unwrap();
    let mut lost = vec![end(&node)];
    node.handle.shutdown().await;
    // The copy does not know this run's epoch.
    let node = node_on(&network, 1, "c", disk);
    lost.push(end(&node));
    node.handle.shutdown().await;

    let node = node_on(&network, 1, "c", copy);
    for name in ["a", "b", "c"] {
        write(&node, put(name, "1")).await.unwrap();
    }
    for cursor in lost {
        assert!(cursor.position < end(&node).position, "{cursor}");
        let refused = node.handle.watch(None, "", Some(cursor));
        assert!(matches!(refused, Err(WatchError::Gone)), "{cursor}");
    }
    assert_eq!(name_after(&node, kept).await, "a");
}

#[tokio::test]
async fn a_cursor_from_before_feed_epochs_is_accepted() {
    let network = Network::default();
    let disk = MemoryStorage::default();
    let node = node_on(&network, 1, "c", disk.clone());
    write(&node, put("before", "1")).await.unwrap();
    let Cursor {
        replica, position, ..
    } = end(&node);
    node.handle.shutdown().await;
    let without_epochs = disk.write(&mut |writer| {
        writer.remove(Table::Meta, b"epochs")?;
        Ok(Finish::Commit)
    });
    without_epochs.unwrap();

    let node = node_on(&network, 1, "c", disk);
    write(&node, put("after", "1")).await.unwrap();
    let cursor = format!("{replica}-{position:x}").parse().unwrap();
    assert_eq!(name_after(&node, cursor).await, "after");
}
