//! What a node's candidacy means for a rollout. No IO.

use basic_agent_types::candidacy::{
    Candidacy, ConditionKind, Duty, NodeCondition, Rank, candidacy,
};

use super::cover::Presence;

/// A node's conditions, and the duty that it would have as the writer.
#[derive(Clone, Debug)]
pub(crate) struct Standing {
    pub(crate) conditions: Vec<NodeCondition>,
    pub(crate) duty: Duty,
}

impl Standing {
    pub(crate) fn condition(&self, kind: ConditionKind) -> Option<&NodeCondition> {
        self.conditions
            .iter()
            .find(|condition| condition.kind == kind)
    }

    /// Its rank by the conditions that no new version ends.
    pub(crate) fn lasting_rank(&self) -> Rank {
        self.lasting().rank
    }

    /// Why it should not get the writer's role now. The election would leave the role with a node that is being updated
    /// if the app runs on all nodes, but the jobs would wait.
    pub(crate) fn obstacle(&self) -> Option<String> {
        let updating = self.condition(ConditionKind::Updating).cloned();
        (obstacle(self.current()).or(updating)).map(|reason| reason.clause())
    }

    /// The same without the conditions that a new version may end.
    pub(crate) fn lasting_obstacle(&self) -> Option<String> {
        obstacle(self.lasting()).map(|reason| reason.clause())
    }

    /// Whether a standby that calls itself serving could take over an app that runs on the writer.
    pub(crate) fn presence(&self) -> Presence {
        match obstacle(self.current()).map(|reason| reason.kind) {
            None => Presence::Serving,
            Some(ConditionKind::NotInSync | ConditionKind::Updating) => Presence::Returning,
            Some(_) => Presence::Absent,
        }
    }

    fn current(&self) -> Candidacy {
        candidacy(&self.conditions, self.duty)
    }

    fn lasting(&self) -> Candidacy {
        let mut conditions = self.conditions.clone();
        conditions.retain(|condition| !condition.kind.makes_unhealthy());
        candidacy(&conditions, self.duty)
    }
}

fn obstacle(verdict: Candidacy) -> Option<NodeCondition> {
    verdict.reason.filter(|_| verdict.rank == Rank::LastResort)
}
