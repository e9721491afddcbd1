//! `join` on a node that is set up already.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use basic_agent_cluster::keys::{Credential, JoinToken};
use basic_agent_config::PeerSecret;

use super::run_in;

#[test]
fn a_join_with_a_conflicting_configured_secret_is_not_recorded() {
    let directory = tempfile::tempdir().unwrap();
    let place = |name: &str| directory.path().join(name);
    // A token with the secret needs no running node.
    let credential = Credential::Secret(PeerSecret::random().unwrap());
    let addresses = vec!["127.0.0.1:1".parse().unwrap()];
    let token = JoinToken::new("jobfirst-cluster-1".parse().unwrap(), addresses, credential);
    let token = token.unwrap().expose();

    let secret = place("peer.secret");
    fs::write(&secret, "x".repeat(64)).unwrap();
    fs::set_permissions(&secret, Permissions::from_mode(0o600)).unwrap();
    let (file, data) = (place("second.toml"), place("second"));
    let settings = format!("[node]\ndata_dir = {data:?}\n[peer]\nsecret_file = {secret:?}\n");
    fs::write(&file, settings).unwrap();
    let file = file.to_str().unwrap();
    let refused = run_in(
        &[("BASIC_AGENT_JOIN_TOKEN", &token)],
        &["join", "--config", file],
    );
    assert_eq!(refused.code, 2, "{}", refused.stderr);
    assert!(
        refused.stderr.contains("remove that setting"),
        "{}",
        refused.stderr
    );
    // Otherwise the directory would hold a join mark, which brings a removed node back.
    assert!(!data.exists());
}
