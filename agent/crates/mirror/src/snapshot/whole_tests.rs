//! The decisions that concern snapshots of the whole server, on indexes that no disk has.

use std::path::PathBuf;
use std::sync::Arc;

use super::entries::Unsorted;
use super::entry::{Content, Entry, Name};
use super::merge::{self, OwnChanges};
use super::*;
use crate::system::System;

/// The app's tree is `/srv/shop`. Each word is a directory, or `PATH=CONTENT`.
fn server(words: &str) -> Index {
    let mut entries = Unsorted::default();
    for word in words.split(' ') {
        let (path, content) = match word.split_once('=') {
            Some((path, text)) => (path, Content::Link(Name::Text(text.to_owned()))),
            None => (word, Content::Directory),
        };
        let owner = Arc::new(Owner {
            user: "root".to_owned(),
            group: "root".to_owned(),
        });
        let mode = 0o755;
        entries.push(
            path.into(),
            Entry {
                content,
                owner,
                mode,
            },
        );
    }
    let scope = Scope {
        roots: ["/srv/shop".into()].into(),
        system: Some(System::default()),
        ..Scope::default()
    };
    let entries = entries.sorted();
    Index { scope, entries }
}

fn changed(base: &Index, local: &Index, own: OwnChanges) -> Vec<PathBuf> {
    let changes = merge::changes(&base.entries, local, base, own);
    changes
        .iter()
        .map(|change| change.path.to_owned())
        .collect()
}

#[test]
fn a_rollback_takes_back_the_apps_trees_and_nothing_else() {
    let earlier = || server("/opt /opt/a=old /opt/gone=old /srv /srv/shop /srv/shop/app=old");
    let current = server(
        "/data /data/a=new /opt /opt/a=new /srv /srv/shop /srv/shop/added=new /srv/shop/app=new",
    );
    assert_ne!(current.digest_of_trees(), earlier().digest_of_trees());
    let combined = current.with_trees_of(earlier());
    assert_eq!(
        combined,
        server("/data /data/a=new /opt /opt/a=new /srv /srv/shop /srv/shop/app=old")
    );
    assert_eq!(combined.digest_of_trees(), earlier().digest_of_trees());
}

#[test]
fn only_the_command_mirror_replaces_a_hosts_changes_outside_the_trees() {
    let base = server("/opt /opt/a=1 /srv /srv/shop /srv/shop/a=1");
    let local = server("/opt /opt/a=own /opt/empty /srv /srv/shop /srv/shop/a=own");
    let [elsewhere, in_tree] = ["/opt/a", "/srv/shop/a"].map(PathBuf::from);
    assert!(changed(&base, &local, OwnChanges::Keep).is_empty());
    assert_eq!(
        changed(&base, &local, OwnChanges::ReplaceInTrees),
        [in_tree.as_path()]
    );
    assert_eq!(
        changed(&base, &local, OwnChanges::Replace),
        [elsewhere, in_tree]
    );
}

#[test]
fn a_deleted_home_goes_although_it_has_got_another_owner() {
    let (base, target) = (server("/home /home/ann"), server("/home"));
    let mut local = server("/home /home/ann");
    let (_, home) = local.entries.iter_mut().last().unwrap();
    Arc::make_mut(&mut home.owner).user = "bob".to_owned();
    let changes = merge::changes(&base.entries, &local, &target, OwnChanges::Keep);
    let paths = Vec::from_iter(changes.iter().map(|change| change.path.to_str().unwrap()));
    assert_eq!(paths, ["/home/ann"]);
}

#[test]
fn a_login_on_a_standby_is_no_difference() {
    let writer = server("/home /home/ann /root /srv /srv/shop");
    let visited = "/home /home/ann /home/ann/.cache /home/ann/.cache/motd=1 /root /root/.wget-hsts=1 /srv /srv/shop";
    assert_eq!(differences(&server(visited), &writer).count, 0);
    let edited = server(&format!("{visited} /home/ann/notes=1 /srv/shop/.env=1"));
    let listing = differences(&edited, &writer);
    assert_eq!((listing.count, listing.elsewhere), (2, 1));
}

#[test]
fn a_download_into_a_home_on_a_standby_is_no_difference() {
    let shared = "/home /home/ann /opt /root";
    let writer = server(&format!("{shared} /root/list=1"));
    let added = "/home/ann/agent.deb=1 /opt/a=1 /root/dump.sql=1 /root/list=2";
    let mut standby = server(&format!("{shared} {added}"));
    for (_, entry) in standby.entries.iter_mut() {
        entry.mode = if entry.is_directory() { 0o755 } else { 0o644 };
    }
    let named = differences(&standby, &writer).named;
    assert_eq!(named, ["/opt/a (added)", "/root/list (changed)"]);
}

#[test]
fn a_snapshot_cannot_bring_what_belongs_to_a_host() {
    let directory = tempfile::tempdir().unwrap();
    let store = Store::at(directory.path().to_owned());
    let sent = server("/etc /etc/fstab=1 /etc/motd=1 /etc/ssh /etc/ssh/sshd_config=1");
    let read = Index::read(&store, sent.store(&store).unwrap());
    assert_eq!(read.unwrap(), server("/etc /etc/motd=1"));
}

#[test]
fn changes_elsewhere_do_not_displace_the_versions_of_the_app() {
    let mut state = State::default();
    for number in 0..50 {
        let index = Blob {
            digest: Digest([number; 32]),
            size: 0,
        };
        let mut head = Head::after(state.current(), index, "n1", 1, None);
        head.trees = Some(Digest([number.min(2); 32]));
        state.push(head);
    }
    let versions = Head::without_rejected(&state.history);
    let newest = Vec::from_iter(versions.iter().map(|head| head.index.digest.0[0]));
    assert_eq!(newest, [49, 1, 0]);
}
