//! The metadata that a node announces through gossip.
//!
//! Metadata is small: addresses, what the node runs, app health and load weight. Each field is a
//! separate gossip key, so only changed fields are sent. Encoding a local [`Metadata`] and decoding
//! a peer's text apply the same validation. An invalid value from a peer is an error, and that
//! peer's last valid metadata stays in effect.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::directive::JoinMark;
use crate::error::MetadataError;
use crate::transport::keyring::KeyId;

pub(crate) mod codec;
pub mod sentence;

/// Maximum number of labels on a node.
pub const LABELS_MAX: usize = 16;
/// Maximum length of a label name, in bytes.
pub const LABEL_NAME_LEN_MAX: usize = 63;
/// Maximum length of a label value, in bytes.
pub const LABEL_VALUE_LEN_MAX: usize = 128;
/// Maximum encoded size of all labels, in bytes ([`labels_len`]). Leaves enough space for fields
/// that grow later, such as the app's failure reason or the key list.
pub const LABELS_LEN_MAX: usize = 1024;
/// Maximum length of an unhealthy app's reason, in bytes.
pub const REASON_LEN_MAX: usize = 120;
/// Maximum length of a replica name, in bytes.
pub const REPLICA_LEN_MAX: usize = 128;
/// Maximum encoded size of all fields, in bytes.
pub const METADATA_LEN_MAX: usize = 2048;

/// The size of the labels in bytes, encoded as a JSON object of strings.
pub fn labels_len(labels: &BTreeMap<String, String>) -> usize {
    codec::encode_labels(labels).len()
}

/// The lifecycle state that a node announces. Only the node itself changes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AnnouncedState {
    /// It has started and is not ready.
    Joining,
    /// It fetches what it missed and takes no traffic yet.
    CatchingUp,
    /// It takes traffic.
    Active,
    /// It finishes in-flight work and accepts no new work.
    Draining,
    /// It is about to stop.
    Leaving,
    /// It has left gracefully.
    Left,
}

impl AnnouncedState {
    /// All states.
    pub const ALL: [Self; 6] = [
        Self::Joining,
        Self::CatchingUp,
        Self::Active,
        Self::Draining,
        Self::Leaving,
        Self::Left,
    ];

    /// The name used in gossip and in the API, in kebab case.
    pub fn as_str(self) -> &'static str {
        match self {
            AnnouncedState::Joining => "joining",
            AnnouncedState::CatchingUp => "catching-up",
            AnnouncedState::Active => "active",
            AnnouncedState::Draining => "draining",
            AnnouncedState::Leaving => "leaving",
            AnnouncedState::Left => "left",
        }
    }
}

/// Why a node holds requests back from its app, whether or not the app is healthy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Hold {
    /// The app stands by, or is starting.
    Start,
    /// The agent is replacing the app's processes.
    Restart,
    /// A deployment is updating the app.
    Update,
    /// A deployment keeps the app out of rotation for another reason.
    Withdrawal,
}

impl Hold {
    const ALL: [Self; 4] = [Self::Start, Self::Restart, Self::Update, Self::Withdrawal];

    /// The name used in gossip.
    fn as_str(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Restart => "restart",
            Self::Update => "update",
            Self::Withdrawal => "withdrawal",
        }
    }
}

/// Begins the description of an app that has a [`Hold`].
const NOT_SERVING: &str = "not serving: ";

/// Describes an app for people, given the reason for its failure or its hold.
pub fn describe_app(hold: Option<Hold>, reason: &str) -> String {
    match hold {
        Some(_) => format!("{NOT_SERVING}{reason}"),
        None => reason.to_owned(),
    }
}

/// The node's local app, as seen by the node's own health probe.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppInfo {
    /// Where other nodes reach it, `host:port`; `None` if they go through the
    /// node's peer port.
    pub address: Option<String>,
    /// Whether it passed its last health checks.
    pub healthy: bool,
    /// When the current health status began, in milliseconds since the Unix epoch on the node's clock.
    pub since_ms: u64,
    /// Why requests for it must wait or go to another node, if they must.
    pub hold: Option<Hold>,
    /// Why it is unhealthy or has a hold, for people only; at most [`REASON_LEN_MAX`] bytes.
    pub reason: Option<String>,
}

impl AppInfo {
    /// Records the health probe's result. The reason may quote the app, so it is stripped of
    /// control characters and truncated.
    pub fn set_health(&mut self, healthy: bool, since_ms: u64, reason: Option<&str>) {
        self.healthy = healthy;
        self.since_ms = since_ms;
        self.reason = reason.map(shorten).filter(|reason| !reason.is_empty());
    }

    /// The hold and the reason in words.
    pub fn description(&self) -> Option<String> {
        Some(describe_app(self.hold, self.reason.as_ref()?))
    }
}

/// The metadata that a node announces. It omits the peer address, which every gossip message
/// carries ([`Member::peer`](crate::Member::peer)).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Metadata {
    /// The node's lifecycle state.
    pub announced: AnnouncedState,
    /// The newest peer protocol version that the node supports.
    pub protocol: u16,
    /// The address at which other hosts can reach its API.
    pub api: Option<SocketAddr>,
    /// Its local app.
    pub app: AppInfo,
    /// Its relative load-balancing weight.
    pub weight: u32,
    /// Free-form labels for operators and rules, such as `zone = "a"`; at most [`LABELS_MAX`].
    pub labels: BTreeMap<String, String>,
    /// Identifies the node's replica to the replication protocol; opaque to this crate.
    pub replica: Option<String>,
    /// The node has detected that its clock is ahead of most other nodes' clocks.
    pub clock_ahead: bool,
    /// It cannot store writes at present.
    pub writes_refused: bool,
    /// When the node last explicitly joined the cluster. Set by
    /// [`Cluster::join`](crate::Cluster::join) from the identity.
    pub joined: JoinMark,
    /// Its installed gossip keys, primary key first; at most
    /// [`KEYS_MAX`](crate::transport::keyring::KEYS_MAX).
    pub keys: Vec<KeyId>,
}

impl Metadata {
    /// Metadata for a joining node, with weight 100, no labels and an app that has not been probed yet.
    pub fn new(protocol: u16) -> Metadata {
        Metadata {
            announced: AnnouncedState::Joining,
            protocol,
            api: None,
            app: AppInfo {
                address: None,
                healthy: false,
                since_ms: 0,
                hold: None,
                reason: None,
            },
            weight: 100,
            labels: BTreeMap::new(),
            replica: None,
            clock_ahead: false,
            writes_refused: false,
            joined: JoinMark::default(),
            keys: Vec::new(),
        }
    }

    /// Checks every field and the size of the whole, as `set_metadata` does.
    ///
    /// # Errors
    /// The first field that is not valid, or [`MetadataError::TooLarge`].
    pub fn check(&self) -> Result<(), MetadataError> {
        codec::encode(self).map(drop)
    }
}

fn shorten(reason: &str) -> String {
    let mut text = String::new();
    for c in reason.chars() {
        let c = if c.is_control() { ' ' } else { c };
        if text.len() + c.len_utf8() > REASON_LEN_MAX {
            break;
        }
        text.push(c);
    }
    text.trim().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The exhaustive match stops compiling when a state is added.
    #[test]
    fn every_state_is_in_the_list() {
        let place = |state| match state {
            AnnouncedState::Joining => 0,
            AnnouncedState::CatchingUp => 1,
            AnnouncedState::Active => 2,
            AnnouncedState::Draining => 3,
            AnnouncedState::Leaving => 4,
            AnnouncedState::Left => 5,
        };
        for (index, state) in AnnouncedState::ALL.into_iter().enumerate() {
            assert_eq!(place(state), index);
        }
    }

    #[test]
    fn a_long_reason_with_line_breaks_is_sanitized() {
        let mut metadata = Metadata::new(1);
        metadata
            .app
            .set_health(false, 7, Some(&format!("line\n{}", "é".repeat(200))));
        let reason = metadata.app.reason.clone().unwrap();
        assert!(reason.starts_with("line é") && reason.len() <= REASON_LEN_MAX);
        metadata.check().unwrap();
        metadata.app.set_health(true, 8, Some("\n"));
        assert_eq!(metadata.app.reason, None);
    }
}
