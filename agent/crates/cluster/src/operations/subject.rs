//! The subject of a decision: any node known to this agent.

use std::collections::BTreeSet;
use std::time::{SystemTime, UNIX_EPOCH};

use basic_membership::{Cluster, JoinMark, Member, NodeId};
use basic_sync::model::PeerId;
use basic_sync::net::Handle;
use serde_json::Value;

use crate::records::{RecordError, Records, System};
use basic_agent_config::nearest;

/// The key suffix of a server's registration.
const SERVER_SUFFIX: &str = "/server";

/// A node or a server that decisions can be about.
#[derive(Debug, Clone)]
pub(super) enum Subject {
    /// A member as gossip shows it.
    Member(Member),
    /// An offline node from the roster, and when it last joined.
    Away(NodeId, JoinMark),
    /// A registered server without an agent; when it was registered.
    Server(NodeId, JoinMark),
}

/// An unknown node, with the known names to suggest.
#[derive(Debug)]
pub(super) struct NotFound {
    pub(super) nearest: Option<String>,
    pub(super) known: Vec<String>,
}

impl Subject {
    pub(super) fn id(&self) -> &NodeId {
        match self {
            Self::Member(member) => &member.id,
            Self::Away(id, _) | Self::Server(id, _) => id,
        }
    }

    /// When it last joined. For a server, when it was registered.
    pub(super) fn joined(&self) -> JoinMark {
        match self {
            Self::Member(member) => member.metadata.joined,
            Self::Away(_, joined) | Self::Server(_, joined) => *joined,
        }
    }

    pub(super) fn member(&self) -> Option<&Member> {
        match self {
            Self::Member(member) => Some(member),
            Self::Away(..) | Self::Server(..) => None,
        }
    }
}

/// Looks up `name` among the members, the offline nodes, the servers in `documents`, and the nodes
/// with an unfenced replica. The last source is needed for nodes that were gone before this node
/// joined.
pub(super) fn find(
    name: &str,
    cluster: &Cluster,
    replica: &Handle,
    documents: &[(String, Value)],
) -> Result<Subject, NotFound> {
    let members = cluster.members();
    let roster = cluster.roster();
    let copies = copies(replica);
    let servers: Vec<(&str, &Value)> = documents
        .iter()
        .filter_map(|(key, document)| Some((key.strip_suffix(SERVER_SUFFIX)?, document)))
        .collect();
    if let Ok(id) = name.parse::<NodeId>() {
        if let Some(member) = members.find(&id) {
            return Ok(Subject::Member(member.clone()));
        }
        if let Some((_, document)) = servers.iter().find(|(server, _)| *server == id.as_str()) {
            return Ok(Subject::Server(id, registered(document)));
        }
        if let Some(entry) = roster.iter().find(|entry| entry.id == id) {
            return Ok(Subject::Away(id, entry.joined));
        }
        if copies.contains(&PeerId::new(id.as_str())) {
            return Ok(Subject::Away(id, joined_by_now()));
        }
    }
    let mut known: Vec<String> = members.iter().map(|member| member.id.to_string()).collect();
    known.extend(roster.iter().map(|entry| entry.id.to_string()));
    known.extend(servers.iter().map(|(server, _)| (*server).to_owned()));
    known.extend(copies.iter().map(ToString::to_string));
    known.sort();
    known.dedup();
    let nearest = nearest(name, known.iter().map(String::as_str)).map(str::to_owned);
    Err(NotFound { nearest, known })
}

/// The nodes that have an unfenced replica.
pub(super) fn copies(replica: &Handle) -> BTreeSet<PeerId> {
    let status = replica.status();
    let status = status.borrow();
    let lines = status.roster.iter().filter(|line| !line.fenced);
    lines.map(|line| line.name.clone()).collect()
}

/// The mark for a node whose join time is unknown. A decision with it applies until the node
/// rejoins.
fn joined_by_now() -> JoinMark {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    let now = u64::try_from(since.unwrap_or_default().as_millis()).unwrap_or(u64::MAX);
    JoinMark(now.min(JoinMark::MAX.0))
}

/// When a server was registered. If the record lacks the time, the maximum is used: decisions can
/// still be made, and no removal of an earlier node with the same name applies.
fn registered(document: &Value) -> JoinMark {
    let registered = document.get("registered").and_then(Value::as_u64);
    registered.map_or(JoinMark::MAX, JoinMark)
}

/// All documents about nodes.
pub(super) fn documents(records: &Records) -> Result<Vec<(String, Value)>, RecordError> {
    records.all(System::Members)
}
