//! The results of calling every node.

use std::io;
use std::time::Duration;

use basic_agent_types::series::UnreachableNode;
use basic_membership::NodeId;

/// How long a node may take to report what it has in memory.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(3);

/// Separates the responses, by node name, from the failures.
pub(crate) fn split<R>(
    results: Vec<(NodeId, io::Result<R>)>,
) -> (Vec<(String, R)>, Vec<UnreachableNode>) {
    let (mut responses, mut unreachable) = (Vec::new(), Vec::new());
    for (node, result) in results {
        let node = node.to_string();
        match result {
            Ok(response) => responses.push((node, response)),
            Err(error) => unreachable.push(UnreachableNode {
                node,
                error: error.to_string(),
            }),
        }
    }
    (responses, unreachable)
}
