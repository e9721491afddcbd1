//! Route settings: path validation and value syntax.

use basic_balancer::{Access, HashKey, Repeat};

use super::address::HealthPath;
use super::problem::Fault;
use super::value::{Choice, Setting, ValueError};

/// A document with which the proxy responds in the app's stead.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd)]
pub enum RouteResponse {
    /// That of the API's `/api/v1/cluster/status`.
    ClusterStatus,
    /// That of the API's `/api/v1/cluster/nodes`.
    ClusterNodes,
}

/// Validates a route's path.
///
/// # Errors
/// The path is malformed; the error describes the expected form.
pub fn check_path(path: &str) -> Result<(), Fault> {
    if !path.starts_with('/') || path.contains('?') {
        return Err(ValueError::malformed::<HealthPath>(path).into());
    }
    HealthPath::from_text(path)?;
    Ok(())
}

impl Setting for HashKey {
    const EXPECTED: &'static str = "\"client\", \"path\", \"header:NAME\" or \"cookie:NAME\"";

    fn from_text(text: &str) -> Result<Self, ValueError> {
        text.parse()
            .map_err(|_| ValueError::malformed::<Self>(text))
    }

    fn to_text(&self) -> String {
        self.to_string()
    }
}

impl Choice for Repeat {
    const EXPECTED: &'static str = "\"idempotent\", \"never\" or \"always\"";
    const CHOICES: &'static [(&'static str, Self)] = &[
        ("idempotent", Self::Idempotent),
        ("never", Self::Never),
        ("always", Self::Always),
    ];
}

impl Choice for Access {
    const EXPECTED: &'static str = "\"read\" or \"write\"";
    const CHOICES: &'static [(&'static str, Self)] =
        &[("read", Self::Read), ("write", Self::Write)];
}

impl Choice for RouteResponse {
    const EXPECTED: &'static str = "\"cluster-status\" or \"cluster-nodes\"";
    const CHOICES: &'static [(&'static str, Self)] = &[
        ("cluster-status", Self::ClusterStatus),
        ("cluster-nodes", Self::ClusterNodes),
    ];
}
