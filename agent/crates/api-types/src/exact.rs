//! Findings and alerts with their `kind`, as the agent computes and sends them.
//!
//! Programs build the released types with struct literals, so those cannot gain a field. These types wrap them,
//! and have the same JSON plus `kind`. It is a string, so that a newer agent's kinds pass through.

use std::ops::{Deref, DerefMut};
use std::time::SystemTime;

use serde::{Deserialize, Deserializer, Serialize};

use crate::alerts::{self, AlertReceiverStatus, Silence};
use crate::finding::{self, Severity};
pub use crate::finding_kind::Kind;
use crate::series::UnreachableNode;

pub type Finding = WithKind<finding::Finding>;
pub type Alert = WithKind<alerts::Alert>;

/// A released finding or alert, and the exact name of its problem.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct WithKind<T> {
    pub kind: String,
    #[serde(flatten)]
    pub released: T,
    /// It came without a kind, so `kind` is only its code.
    #[serde(skip)]
    pub is_fallback: bool,
}

/// [`alerts::AlertList`] with kinds.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AlertList {
    pub alerts: Vec<Alert>,
    pub silences: Vec<Silence>,
    pub receivers: Vec<AlertReceiverStatus>,
    pub unreachable: Vec<UnreachableNode>,
}

/// [`alerts::ClusterFindings`] with kinds.
#[derive(Clone, Debug, Serialize)]
pub struct ClusterFindings {
    pub findings: Vec<WithKind<alerts::ClusterFinding>>,
    pub unreachable: Vec<UnreachableNode>,
}

impl<T> WithKind<T> {
    pub fn named(kind: impl ToString, released: T) -> Self {
        Self {
            kind: kind.to_string(),
            released,
            is_fallback: false,
        }
    }

    /// Changes the released part, and keeps the kind.
    pub fn map<U>(self, change: impl FnOnce(T) -> U) -> WithKind<U> {
        WithKind {
            kind: self.kind,
            released: change(self.released),
            is_fallback: self.is_fallback,
        }
    }

    /// The released parts of a list.
    pub fn strip(list: Vec<Self>) -> Vec<T> {
        list.into_iter().map(|item| item.released).collect()
    }

    fn fallback(code: String, released: T) -> Self {
        Self {
            is_fallback: true,
            ..Self::named(code, released)
        }
    }
}

/// The constructors and setters of [`finding::Finding`].
impl Finding {
    pub fn new(severity: Severity, kind: Kind, fact: impl Into<String>) -> Self {
        Self::named(kind, finding::Finding::new(severity, kind.code(), fact))
    }

    pub fn error(kind: Kind, fact: impl Into<String>) -> Self {
        Self::new(Severity::Error, kind, fact)
    }

    pub fn warning(kind: Kind, fact: impl Into<String>) -> Self {
        Self::new(Severity::Warning, kind, fact)
    }

    pub fn about(self, node: impl ToString) -> Self {
        self.map(|finding| finding.about(node))
    }

    pub fn subject(self, subject: impl ToString) -> Self {
        self.map(|finding| finding.subject(subject))
    }

    pub fn since(self, since: SystemTime) -> Self {
        self.map(|finding| finding.since(since))
    }

    pub fn cause(self, cause: impl Into<String>) -> Self {
        self.map(|finding| finding.cause(cause))
    }

    pub fn evidence(self, evidence: impl Into<String>) -> Self {
        self.map(|finding| finding.evidence(evidence))
    }

    pub fn next(self, next: impl Into<String>) -> Self {
        self.map(|finding| finding.next(next))
    }
}

impl From<finding::Finding> for Finding {
    fn from(finding: finding::Finding) -> Self {
        Self::fallback(finding.code.to_string(), finding)
    }
}

impl From<alerts::Alert> for Alert {
    fn from(alert: alerts::Alert) -> Self {
        Self::fallback(alert.name.clone(), alert)
    }
}

impl<'de, T: Deserialize<'de> + Into<Self>> Deserialize<'de> for WithKind<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        struct Wire<T> {
            kind: Option<String>,
            #[serde(flatten)]
            released: T,
        }

        let Wire::<T> { kind, released } = Wire::deserialize(deserializer)?;
        Ok(match kind {
            Some(kind) => Self::named(kind, released),
            None => released.into(),
        })
    }
}

impl<T> Deref for WithKind<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.released
    }
}

impl<T> DerefMut for WithKind<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.released
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_released_reader_ignores_the_kind() {
        let finding = Finding::warning(Kind::CertificateExpiring, "soon").about("n1");
        let sent = json!(finding);
        assert_eq!(sent["kind"], "certificate-expiring");
        assert_eq!(sent["code"], "token-expiring");
        let read: finding::Finding = from_value(sent).unwrap();
        assert_eq!(read, finding.released);
    }

    #[test]
    fn a_missing_kind_reads_as_the_code() {
        let finding: Finding = from_value(json!({"code": "token-expiring"})).unwrap();
        assert_eq!(finding.kind, "token-expiring");
        assert!(finding.is_fallback);
    }

    #[test]
    fn an_unknown_kind_passes_through() {
        let finding: Finding = from_value(json!({"code": "database", "kind": "new"})).unwrap();
        assert_eq!(json!(finding)["kind"], "new");
    }
}
