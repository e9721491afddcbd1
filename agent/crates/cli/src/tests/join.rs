//! `join` on a node that is set up already.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use super::run;

#[test]
fn a_join_with_a_conflicting_configured_secret_is_not_recorded() {
    let directory = tempfile::tempdir().unwrap();
    let place = |name: &str| directory.path().join(name);
    let (first, data) = (place("first.toml"), place("first"));
    let (first, data) = (first.to_str().unwrap(), data.to_str().unwrap());
    let made = run(&["init", "--config", first, "--data-dir", data]);
    assert_eq!(made.code, 0, "{}", made.stderr);

    let secret = place("peer.secret");
    fs::write(&secret, "x".repeat(64)).unwrap();
    fs::set_permissions(&secret, Permissions::from_mode(0o600)).unwrap();
    let (file, data) = (place("second.toml"), place("second"));
    let settings = format!("[node]\ndata_dir = {data:?}\n[peer]\nsecret_file = {secret:?}\n");
    fs::write(&file, settings).unwrap();
    let file = file.to_str().unwrap();
    let refused = run(&["join", made.stdout.trim(), "--config", file]);
    assert_eq!(refused.code, 2, "{}", refused.stderr);
    assert!(
        refused.stderr.contains("remove that setting"),
        "{}",
        refused.stderr
    );
    // Otherwise the directory would hold a join mark, which brings a removed node back.
    assert!(!data.exists());
}
