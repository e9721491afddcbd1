//! What a request to change the writer may risk.

/// Whether a change of the writer needs the voters' agreement.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Consent {
    /// The change loses no acknowledged write, or it fails.
    Vote,
    /// If the voters cannot agree, the change takes place without them.
    Override(Override),
}

/// A person's permission to override the voters. It can leave two writers, and lose acknowledged writes.
///
/// Only the routes behind `basic-agent database writer NODE --lose-writes` may obtain one. `.clippy.toml` forbids its
/// constructor everywhere else.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Override(());

impl Override {
    /// The permission that comes with an operator's request.
    pub fn by_operator() -> Self {
        Self(())
    }
}

impl Consent {
    /// The operator is warned of an override only if one is needed when the request arrives. A vote that becomes
    /// impossible later must therefore fail.
    pub fn if_blocked(self, is_blocked: bool) -> Self {
        if is_blocked { self } else { Self::Vote }
    }

    /// Whether the voters may be overridden.
    pub fn overrides(self) -> bool {
        matches!(self, Self::Override(_))
    }
}
