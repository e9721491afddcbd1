//! What other features need of the backups. The crate `backup` implements it, and `agent` connects the two sides.
//!
//! - [`archive`]: the mirror's share of a repository.
//! - [`unreplicated`]: the app's state that no backup has.
//! - [`Flusher`]: completes the continuous backup before a handover.

pub mod archive;
pub mod unreplicated;

use std::io;
use std::time::Duration;

use basic_membership::Cluster;

use crate::rpc::Rpc;

/// Returns once the writer has stored all that it had acknowledged.
pub const FLUSH: &str = "backups.flush.1";
/// How long the storage may delay a handover.
pub const HANDOVER_FLUSH_MAX: Duration = Duration::from_secs(10);
/// The time for the call itself.
const CALL_MARGIN: Duration = Duration::from_secs(5);

/// Asks the writer, on whichever node, to complete its continuous backup.
#[derive(Clone, Debug)]
pub struct Flusher {
    cluster: Cluster,
    rpc: Rpc,
}

impl Flusher {
    pub fn new(cluster: Cluster, rpc: Rpc) -> Self {
        Self { cluster, rpc }
    }

    /// Returns once the writer `node` has stored all that it had acknowledged.
    pub async fn flush_on(&self, node: &str) -> io::Result<()> {
        let members = self.cluster.members();
        let member = members.iter().find(|member| member.id.as_str() == node);
        let member = member.ok_or_else(|| io::Error::other("it has left"))?;
        let limit = HANDOVER_FLUSH_MAX + CALL_MARGIN;
        self.rpc.call(member, FLUSH, &(), limit).await
    }
}
