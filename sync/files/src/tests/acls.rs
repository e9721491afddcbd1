//! Paths with POSIX ACLs.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use basic_os::acl::ATTRIBUTE;
use rustix::fs::{XattrFlags, getxattr, setxattr};

use super::Cluster;
use crate::Outcome;

/// An ACL with the rights of the owner, of the user 4242, of the owning group, of the mask, and of the others.
fn acl(rights: [u8; 5]) -> Vec<u8> {
    let mut bytes = 2_u32.to_le_bytes().to_vec();
    for (tag, rights) in [0x01, 0x02, 0x04, 0x10, 0x20].into_iter().zip(rights) {
        bytes.extend([tag, 0, rights, 0]);
        bytes.extend(if tag == 0x02 { 4242 } else { u32::MAX }.to_le_bytes());
    }
    bytes
}

fn set(path: &Path, attribute: &str, rights: [u8; 5]) -> std::io::Result<()> {
    Ok(setxattr(
        path,
        attribute,
        &acl(rights),
        XattrFlags::empty(),
    )?)
}

#[tokio::test]
async fn a_copy_grants_nobody_more_than_the_acl_of_its_original() {
    let cluster = Cluster::start(2).await;
    cluster.upload(0, "folder/file", "secret").await;
    let cases = [
        ("folder", [7, 7, 0, 7, 0], 0o700),
        ("folder/file", [6, 6, 4, 6, 0], 0o640),
        // The mask stays, so the original's mode does not show this change.
        ("folder/file", [6, 6, 0, 6, 0], 0o600),
        ("folder/file", [6, 0, 4, 4, 4], 0o600),
    ];
    for (path, rights, expected) in cases {
        let outcome = cluster.request(0, |root| set(&root.join(path), ATTRIBUTE, rights));
        assert_eq!(outcome.await, Outcome::Replicated);
        let mode = fs::metadata(cluster.root(1).join(path)).unwrap().mode();
        assert_eq!(mode & 0o777, expected, "{rights:?}");
    }
}

#[tokio::test]
async fn a_named_user_keeps_its_rights_where_both_hosts_have_a_default_acl() {
    let cluster = Cluster::start(2).await;
    for node in [0, 1] {
        let root = cluster.root(node);
        set(&root, "system.posix_acl_default", [7, 7, 0, 7, 0]).unwrap();
    }
    assert_eq!(cluster.upload(0, "file", "text").await, Outcome::Replicated);
    for node in [0, 1] {
        let mut found = [0; 256];
        let length = getxattr(cluster.root(node).join("file"), ATTRIBUTE, &mut found[..]).unwrap();
        assert_eq!(found[..length], acl([6, 7, 0, 6, 0]));
    }
}
