//! The state of all nodes' servers, for operators. No IO.

use basic_database_types::{Code, Error, Failover, NodeReport, Report, State, Topology};

use super::view::View;

const GIVE_UP: &str = "start those nodes and their Redis, with their data. If one is gone for good, `basic-agent remove NODE --lose-writes` gives up the writes that only it has. If one has returned empty, `basic-agent database writer NODE --lose-writes` does, on a NODE that has a copy";

impl View {
    pub(super) fn report(&self) -> (Report, Failover) {
        let others = self.others.iter().filter(|(_, member)| !member.left);
        let mut names = Vec::from_iter(others.map(|(node, _)| node));
        names.push(&self.quorum.node.name);
        names.sort();
        let nodes = Vec::from_iter(names.into_iter().map(|node| self.node_report(node)));
        let report = Report {
            mode: Topology::Primary,
            engine: Some("redis".to_owned()),
            state: Some(self.node_report(&self.quorum.node.name).state),
            writer: self.record().map(|record| record.writer.name.clone()),
            nodes,
            ..Report::default()
        };
        let describe = |record| Failover::new(record, &self.quorum, self.election.waiting_for());
        let mut failover = self.record().map(describe).unwrap_or_default();
        // Without writes, the record keeps a standby whose replication has failed.
        (failover.standbys)
            .retain(|node| self.status(node).is_some_and(|status| status.is_streaming));
        (report, failover)
    }

    /// The problems that only this node can detect.
    pub(super) fn local_problems(&self) -> Vec<Error> {
        let mut problems = self.local.warnings.clone();
        problems.extend(self.listening.clone().and_then(Result::err));
        problems.extend(self.socket_problem.clone());
        problems.extend(self.failure.clone());
        problems.extend(self.rejection.iter().map(|(error, _)| error.clone()));
        problems.extend(Failover::storage_problem(&self.quorum));
        problems
    }

    /// Why this node's relay leads nowhere.
    pub(super) fn refusal(&self) -> Error {
        let unfounded = || {
            let rivals = Vec::from_iter(self.rivals().map(String::as_str)).join(", ");
            let message = format!(
                "this node's Redis does not have the cluster's data; waiting for that of {rivals}"
            );
            let is_waiting = self.local.position.term.is_none() && !rivals.is_empty();
            is_waiting.then(|| Error::new(Code::NoWriter, message))
        };
        match Failover::refusal(&self.quorum, self.election.waiting_for()).or_else(unfounded) {
            Some(refusal) => refusal.next(GIVE_UP),
            None if self.access().is_open => Error::new(
                Code::Busy,
                "the writer cannot be reached, or has too many connections from other nodes",
            ),
            None => Error::new(Code::NoWriter, "no node's Redis is ready for writes")
                .next("wait for the failover, or correct what the other findings name"),
        }
    }

    fn node_report(&self, node: &str) -> NodeReport {
        let mut report = NodeReport {
            node: node.to_owned(),
            state: State::Unreachable,
            ..NodeReport::default()
        };
        let mut warn = |code, message: &str, next: &str| {
            report.problems.push(Error::new(code, message).next(next));
        };
        let Some(status) = self.status(node) else {
            // Membership reports a node that is down.
            if self.others.get(node).is_some_and(|member| member.live) {
                let next = "set [redis] on every node that is not a witness, and restart its agent";
                warn(Code::Peer, "its agent does not report a Redis", next);
            }
            return report;
        };
        let access = self.access();
        let writer = access.writer.as_ref().and_then(|node| self.status(node));
        let is_in_sync = status.is_leading || status.is_streaming;
        if status.is_stalled {
            let next = "wait for the slow command, which SLOWLOG GET then shows, or end a script with SCRIPT KILL";
            warn(Code::Busy, "its server is busy, so clients wait", next);
        }
        if status.position.is_none() && status.problems.is_empty() {
            let next = "wait while it loads its data; the agent restarts a server that hangs";
            warn(Code::Busy, "its server does not respond", next);
        } else if let Some(writer) = writer.filter(|_| status.position.is_some()) {
            if !is_in_sync {
                let next = "wait while it copies the data; otherwise compare the nodes' passwords and versions, and read the agent's output";
                warn(Code::Busy, "its server is not in sync", next);
            }
            if writer.server != status.server
                && !writer.server.is_empty()
                && !status.server.is_empty()
            {
                let message = format!(
                    "its server is {}, and the writer's is {}",
                    status.server, writer.server
                );
                let next =
                    "install the same server and modules on all hosts, first on the standbys";
                warn(Code::Advice, &message, next);
            }
            // A standby that is about to adopt the writer's users does not differ yet.
            let is_adopting = writer.profile != status.profile;
            if writer.users != status.users && !is_adopting {
                let message = "its ACL users or passwords differ from the writer's, so clients may be refused after a failover";
                let next = "the agent's own user does not follow the writer; put the same users in every node's configuration, and the agent's password in [redis] password_file or url; then restart the agents, the writer's last";
                warn(Code::Advice, message, next);
            }
        }
        report.state = match status.position {
            None => State::Unavailable,
            Some(_) if is_in_sync => State::Ready,
            Some(_) if status.source.is_some() => State::Copying,
            Some(_) => State::Waiting,
        };
        report.serving = writer.is_some();
        report.caught_up = is_in_sync;
        report.problems.extend(status.problems.iter().cloned());
        if node == self.quorum.node.name {
            let others = self.others.values().filter(|member| !member.left).count();
            let warnings = |record| Failover::warnings(record, &self.quorum, others);
            let is_handing_over =
                writer.is_some() && self.handover.is_draining() || self.awaits_successor();
            let refusal = (!access.is_open && !is_handing_over).then(|| self.refusal());
            report.problems.extend(refusal);
            report.problems.extend(is_handing_over.then(|| {
                Error::new(Code::Busy, "commands wait for a handover")
                    .next("wait until the commands in flight have finished")
            }));
            report.problems.extend(self.terms.problem());
            (report.problems).extend(self.record().into_iter().flat_map(warnings));
        }
        report
    }
}
