//! Findings: what needs attention, with cause, evidence and next step.

use std::time::SystemTime;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub use crate::finding_kind::Kind;
use crate::rfc3339;

/// How urgent a finding is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Severity {
    /// It does not work.
    Error,
    /// It works, and deserves a look. Unknown severities read as this.
    #[serde(other)]
    Warning,
}

/// One thing that needs attention.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Finding {
    /// How urgent it is.
    pub severity: Severity,
    /// The stable name of the problem. Newer agents add kinds.
    #[schema(example = "certificate-expiring")]
    pub kind: String,
    /// The same as `kind`.
    pub code: String,
    /// The member that it is about, if it is about one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// What else it is about, such as a sink. Findings with different subjects are separate alerts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    /// What is wrong.
    pub fact: String,
    /// Since when.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
    /// What is most likely behind it.
    pub cause: String,
    /// How that is known.
    pub evidence: String,
    /// What to do now.
    pub next: String,
}

impl Default for Finding {
    fn default() -> Self {
        Self::named(Severity::Warning, "", "")
    }
}

impl Finding {
    /// Something does not work.
    pub fn error(kind: Kind, fact: impl Into<String>) -> Self {
        Self::new(Severity::Error, kind, fact)
    }

    /// Something works but needs attention.
    pub fn warning(kind: Kind, fact: impl Into<String>) -> Self {
        Self::new(Severity::Warning, kind, fact)
    }

    /// Whether its severity is `error`.
    pub fn is_error(&self) -> bool {
        self.severity == Severity::Error
    }

    /// Whether it has this kind.
    pub fn is(&self, kind: Kind) -> bool {
        Kind::named(&self.kind) == Some(kind)
    }

    /// The [family](Kind::family) of its kind, if this version knows the kind.
    pub fn family(&self) -> Option<Kind> {
        Kind::named(&self.kind).map(Kind::family)
    }

    /// Sets the node concerned.
    pub fn about(self, node: impl ToString) -> Self {
        Self {
            node: Some(node.to_string()),
            ..self
        }
    }

    /// Sets the subject. Without a node, the finding then concerns the whole cluster.
    pub fn subject(self, subject: impl ToString) -> Self {
        Self {
            subject: Some(subject.to_string()),
            ..self
        }
    }

    /// Sets when it began.
    pub fn since(self, since: SystemTime) -> Self {
        Self {
            since: Some(rfc3339(since)),
            ..self
        }
    }

    /// Sets the likely cause.
    pub fn cause(self, cause: impl Into<String>) -> Self {
        Self {
            cause: cause.into(),
            ..self
        }
    }

    /// Sets the evidence.
    pub fn evidence(self, evidence: impl Into<String>) -> Self {
        Self {
            evidence: evidence.into(),
            ..self
        }
    }

    /// Sets the next step.
    pub fn next(self, next: impl Into<String>) -> Self {
        Self {
            next: next.into(),
            ..self
        }
    }

    /// A finding without cause, evidence or next step.
    pub fn new(severity: Severity, kind: Kind, fact: impl Into<String>) -> Self {
        Self::named(severity, &kind.to_string(), fact)
    }

    /// A finding whose kind is no [`Kind`], such as the name of a threshold.
    pub fn named(severity: Severity, kind: &str, fact: impl Into<String>) -> Self {
        Self {
            severity,
            kind: kind.to_owned(),
            code: kind.to_owned(),
            node: None,
            subject: None,
            fact: fact.into(),
            since: None,
            cause: String::new(),
            evidence: String::new(),
            next: String::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn the_code_is_the_kind() {
        let sent = json!(Finding::warning(Kind::CertificateExpiring, "soon"));
        assert_eq!(sent["kind"], "certificate-expiring");
        assert_eq!(sent["code"], "certificate-expiring");
    }

    #[test]
    fn an_unknown_kind_passes_through() {
        let finding: Finding = from_value(json!({"kind": "new"})).unwrap();
        assert_eq!(finding.family(), None);
        assert_eq!(json!(finding)["kind"], "new");
    }
}
