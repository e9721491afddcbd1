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
    /// Names an endpoint. Any text will do; printable ASCII survives into headers unchanged.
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
    /// Where it is.
    pub target: Target,
    /// Its share relative to others.
    pub weight: u32,
    /// Whether it runs beside this very proxy.
    pub local: bool,
    /// Whether it runs in the same zone as this proxy, whatever whoever names zones means by one.
    pub near: bool,
    /// What others have decided about it: membership, probes, operators.
    pub admission: Admission,
}

/// Whether an endpoint may be given new requests, as decided outside this crate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// It takes requests.
    Accepting,
    /// It finishes what it has. New requests reach it only when nothing else is left.
    Draining,
    /// It is not to be used, for this reason.
    Refusing(Refusal),
}

/// Why an endpoint is not to be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Its health probe says that it is down.
    Unhealthy,
    /// Membership no longer hears from its node.
    Unreachable,
    /// Its data is behind: it would answer with stale data.
    CatchingUp,
    /// Its node was away and may have missed what was written meanwhile; it is better than none.
    Returning,
    /// An operator took it out, or it left.
    Administrative,
}

impl Admission {
    /// Whether new requests go here in the ordinary course.
    pub(crate) fn accepts(self) -> bool {
        self == Admission::Accepting
    }
}
