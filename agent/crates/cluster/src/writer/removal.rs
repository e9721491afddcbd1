//! Finds the stores of which a node may have the only copy of acknowledged writes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use tokio::time::sleep;

use super::Writer;
use crate::operations::SoleCopies;
use crate::rpc::Rpc;

const METHOD: &str = "writer.sole-copies.1";
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// A node reports no position for a moment in each change of the writer, which must not cause a refusal.
const SETTLE_MAX: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Writer {
    /// The check that precedes a removal. Also begins to serve the witnesses, which have no stores and so must ask.
    pub fn sole_copies(&self, rpc: &Rpc, is_witness: bool) -> SoleCopies {
        if is_witness {
            let rpc = rpc.clone();
            return Arc::new(move |node| ask_others(rpc.clone(), node).boxed());
        }
        let this = self.clone();
        rpc.handle(METHOD, move |node: String| {
            std::future::ready(Ok(this.stores_that_need(&node)))
        });
        let this = self.clone();
        Arc::new(move |node| this.clone().stores_that_keep_needing(node).boxed())
    }

    async fn stores_that_keep_needing(self, node: String) -> Vec<String> {
        let began = Instant::now();
        loop {
            let stores = self.stores_that_need(&node);
            if stores.is_empty() || began.elapsed() >= SETTLE_MAX {
                return stores;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn stores_that_need(&self, node: &str) -> Vec<String> {
        let mut stores = Vec::new();
        if (self.replicated()).is_some_and(|database| database.may_hold_only_copy(node)) {
            stores.push("the database".to_owned());
        }
        if (self.bare.as_ref())
            .is_some_and(|bare| basic_database_types::Primary::may_hold_only_copy(bare, node))
        {
            stores.push("the directories".to_owned());
        }
        let further = self.databases.roles();
        let further = further.filter(|(_, server)| server.database.may_hold_only_copy(node));
        stores.extend(further.map(|(name, _)| format!("the database {name}")));
        if (self.redis.store()).is_some_and(|redis| redis.may_hold_only_copy(node)) {
            stores.push("Redis".to_owned());
        }
        stores
    }
}

/// One node that sees every write elsewhere is proof enough.
async fn ask_others(rpc: Rpc, node: String) -> Vec<String> {
    let responses = rpc
        .call_all::<Vec<String>>(METHOD, &node, CALL_TIMEOUT)
        .await;
    let others = responses.into_iter().filter(|(id, _)| id.as_str() != node);
    let found = others.filter_map(|(_, response)| response.ok());
    let unknown =
        || vec!["the site's data, about which no node responds to this witness".to_owned()];
    found.min_by_key(Vec::len).unwrap_or_else(unknown)
}
