//! An endpoint, its id and its eligibility for selection.
//!
//! The caller supplies the full endpoint list ([`crate::Balancer::set_endpoints`]). The balancer's
//! own observations are kept in `table.rs` and `health.rs`, so these types stay plain data. Nothing
//! here can fail.

use std::fmt;
use std::sync::Arc;

use crate::target::Target;

/// The name of an endpoint, unique in one table. Cheap to clone.
///
/// It is what clients see in the `Basic-Node` response header.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EndpointId(Arc<str>);

impl EndpointId {
    /// Creates an id from any text. Printable ASCII appears unchanged in headers.
    pub fn new(id: impl Into<Arc<str>>) -> Self {
        Self(id.into())
    }

    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl From<&str> for EndpointId {
    fn from(id: &str) -> Self {
        Self::new(id)
    }
}

impl fmt::Display for EndpointId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for EndpointId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

/// A server that requests can be sent to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// Its name.
    pub id: EndpointId,
    /// Its address.
    pub target: Target,
    /// Its share relative to others.
    pub weight: u32,
    /// Whether it runs on the same node as this proxy.
    pub local: bool,
    /// Whether it is in the same zone as this proxy. The caller defines zones.
    pub near: bool,
    /// Its eligibility according to membership, probes and operators.
    pub admission: Admission,
}

/// Whether an endpoint may be given new requests, as decided outside this crate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// It takes requests.
    Accepting,
    /// It finishes in-flight requests, and receives new ones only as a last resort.
    Draining,
    /// It is not to be used, for this reason.
    Refusing(Refusal),
}

/// Why an endpoint is not to be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Its health probe reports it down.
    Unhealthy,
    /// Membership no longer hears from its node.
    Unreachable,
    /// Its replica is behind, so it would serve stale data.
    CatchingUp,
    /// Its node was offline and may have missed writes. It can serve as a last resort.
    Returning,
    /// An operator disabled it, or it left.
    Administrative,
}

impl Admission {
    /// Whether it normally receives new requests.
    pub(crate) fn accepts(self) -> bool {
        self == Admission::Accepting
    }
}
