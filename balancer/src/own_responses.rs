//! Routes to which the proxy responds itself.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use arc_swap::ArcSwap;

/// Produces a JSON document. It runs on a worker's thread, so it must not wait.
pub type JsonSource = Arc<dyn Fn() -> String + Send + Sync>;

/// The documents with which a proxy responds to safe requests, by the paths of their routes. Clones share them, and
/// a change applies to the next request.
#[derive(Clone, Default)]
pub struct OwnResponses(Arc<ArcSwap<BTreeMap<String, JsonSource>>>);

impl OwnResponses {
    /// Replaces all of them. A path has no effect unless it is also that of a [`crate::RouteConfig`].
    pub fn set(&self, sources: BTreeMap<String, JsonSource>) {
        self.0.store(Arc::new(sources));
    }

    pub(crate) fn document(&self, route: &str) -> Option<String> {
        self.0.load().get(route).map(|source| source())
    }
}

impl fmt::Debug for OwnResponses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.load().keys()).finish()
    }
}
