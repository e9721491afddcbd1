//! Checks that the nodes of topology `shared` use one database. No IO.
//!
//! The node that captures writes its position into the database, and reports it. Every other node must then find that
//! position through its own connection. A copy of the database is noticed at the first write after the copy.

use std::time::{Duration, Instant};

use basic_database_types::{Code, Error};

use super::view::Status;
use crate::replica::Lineage;
use crate::vector::Vector;

/// The members of a multi-primary database cluster may lag behind each other.
const LAG_MAX: Duration = Duration::from_secs(5);

/// A position in the agent's tables.
#[derive(Clone)]
pub(super) struct Mark {
    pub(super) lineage: Option<Lineage>,
    pub(super) vector: Vector,
}

#[derive(Default)]
pub(super) struct Sharing {
    missing: Option<Missing>,
}

/// A position of the capturing node that this node's database lacks.
struct Missing {
    node: String,
    mark: Mark,
    since: Instant,
}

impl Mark {
    pub(super) fn of(status: &Status) -> Self {
        Self {
            lineage: status.lineage,
            vector: status.vector.clone(),
        }
    }

    fn covers(&self, other: &Self) -> bool {
        self.lineage.map(|it| it.id) == other.lineage.map(|it| it.id)
            && self.vector.covers(&other.vector)
    }
}

impl Sharing {
    /// `own` must have been read after `node` reported `theirs`.
    pub(super) fn compare(&mut self, node: &str, theirs: Mark, own: &Mark, now: Instant) {
        // A restore takes the other node's position back.
        self.missing
            .take_if(|it| own.covers(&it.mark) || !theirs.covers(&it.mark));
        if self.missing.is_none() && !own.covers(&theirs) {
            self.missing = Some(Missing {
                node: node.to_owned(),
                mark: theirs,
                since: now,
            });
        }
    }

    pub(super) fn problem(&self, now: Instant) -> Option<Error> {
        let missing = (self.missing.as_ref()).filter(|it| now >= it.since + LAG_MAX)?;
        let message = format!(
            "the topology is shared, but this node's database is not the one that {} uses, so each has only its own writes",
            missing.node
        );
        let next = "point [database] url and the app of every node to one server; for a server on each host, use topology \"primary\" or \"per-node\"";
        Some(Error::new(Code::Invalid, message).next(next))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vector::Dot;

    fn mark(id: u64, seq: u64) -> Mark {
        let mut vector = Vector::default();
        vector.insert(Dot { origin: 1, seq });
        let lineage = Lineage {
            id: (id, 1),
            priority: 0,
            populated: None,
        };
        Mark {
            lineage: (id > 0).then_some(lineage),
            vector,
        }
    }

    /// The capturing node advances every second.
    fn is_reported(own: impl Fn(u64) -> Mark) -> bool {
        let start = Instant::now();
        let mut sharing = Sharing::default();
        (1..20).any(|second| {
            let now = start + Duration::from_secs(second);
            sharing.compare("a", mark(1, second), &own(second), now);
            sharing.problem(now).is_some()
        })
    }

    #[test]
    fn another_database_or_a_copy_is_reported_but_a_short_lag_is_not() {
        assert!(!is_reported(|second| mark(1, second)));
        assert!(!is_reported(|second| mark(1, second.saturating_sub(2))));
        assert!(is_reported(|_| mark(0, 0)), "nothing is installed");
        assert!(is_reported(|second| mark(2, second)), "another founding");
        assert!(is_reported(|_| mark(1, 3)), "a copy");
    }
}
