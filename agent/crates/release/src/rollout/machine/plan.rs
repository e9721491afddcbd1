//! The stages of each kind of rollout, in their order.

use std::collections::VecDeque;
use std::time::Duration;

use basic_agent_app::responses::Responses;

use crate::rollout::protocol::Step;

/// What a rollout brings to the nodes.
#[derive(Clone, Debug, PartialEq)]
pub enum Kind {
    /// A version of the app. Only this kind has a stored record.
    Deployment,
    /// A new version of a shared file, which the one node of the plan has written.
    File,
    /// New processes. It halts at the first node that fails.
    Restart,
    /// A change by `configure`. The `writer` gets its role back in the end.
    Settings { writer: Option<String> },
    /// The writer's role, for a test of each node.
    Test { writer: String },
}

/// What is known before a rollout starts.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) kind: Kind,
    /// The responses from before its start, with which the new version's are compared.
    pub(crate) baseline: Responses,
    /// In the order of their updates. It is not empty.
    pub(crate) nodes: Vec<String>,
    pub(crate) is_app_on_writer: bool,
    pub(crate) migration: Migration,
    /// It waits for an operator after the first node.
    pub(crate) pauses: bool,
    /// The id of the deployment to which the nodes return after a failure.
    pub(crate) previous: Option<String>,
    /// Without such a deployment, the nodes can still return to a Compose project's own image.
    pub(crate) has_own_image: bool,
    pub(crate) script_timeout: Duration,
    pub(crate) observe: Duration,
    pub(crate) start_timeout: Duration,
    /// Replaces `start_timeout` where visitors wait for the start.
    pub(crate) trial_timeout: Option<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Migration {
    None,
    OnAnyNode,
    /// The database is in files that only the writer may change.
    OnWriter,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Stage {
    /// Adds a line to the record.
    Note(String),
    /// Also records when the migration begins, which is a recovery point.
    NoteMigration(String),
    Call(String, Step),
    /// Waits for the scheduled runs that are in progress on this node.
    AwaitJobs(String),
    HandOver(String),
    /// Waits until the rollouts that have begun earlier have ended.
    AwaitOthers,
    /// Fails unless this node can become the writer once it has the new version.
    RequireCandidate(String),
    /// Waits until this node is as fit as it was before the restart of its agent.
    AwaitStandby(String),
    /// Gives the writer's role back. If that fails, the rollout has still succeeded.
    ReturnRole(String),
    /// Ends an undo that has only calls.
    End,
    /// Waits until the proxies use this node.
    AwaitRotation(String),
    /// Lasts this long at least, and until the new version serves.
    Watch(Duration),
    /// Waits for an operator.
    Pause,
    /// Withdraws this node and watches again, if the proxies prefer it so much that no request has tried the new version.
    DivertRequests(String),
    /// Watches again if this node runs the writer's services, because no earlier node has run their new version.
    WatchWorkers(String),
    /// After a failure: withdraws the new version, if this node is still there to serve the old one.
    FallBack(Option<String>),
    /// After a failure: tells the nodes to return to the previous version.
    AnnounceRollback {
        has_fallback: bool,
    },
    /// After a failure: waits until their disks have that version.
    AwaitReturn,
}

impl Plan {
    /// A plan without a migration, a pause or an observation.
    pub(crate) fn of(kind: Kind, nodes: Vec<String>) -> Self {
        Self {
            kind,
            baseline: Responses::default(),
            nodes,
            is_app_on_writer: false,
            migration: Migration::None,
            pauses: false,
            previous: None,
            has_own_image: false,
            script_timeout: Duration::ZERO,
            observe: Duration::ZERO,
            start_timeout: Duration::ZERO,
            trial_timeout: None,
        }
    }

    /// Whether the app must serve as well as before.
    pub(super) fn has_trial(&self) -> bool {
        matches!(self.kind, Kind::Deployment | Kind::File)
    }

    pub(super) fn stages(&self, version: &str) -> VecDeque<Stage> {
        let on_each = |step| {
            self.nodes
                .iter()
                .map(move |node| Stage::Call(node.clone(), step))
        };
        match &self.kind {
            Kind::Deployment => self.deployment(version),
            Kind::File => on_each(Step::Activate)
                .chain([Stage::Watch(self.observe)])
                .collect(),
            Kind::Restart => on_each(Step::Activate).collect(),
            Kind::Settings { .. } => {
                let changes = self
                    .nodes
                    .iter()
                    .flat_map(|node| Self::change(node, Step::Install));
                changes
                    .chain(on_each(Step::Commit).take(1))
                    .chain(self.return_role())
                    .collect()
            }
            Kind::Test { .. } => on_each(Step::Visit).chain(self.return_role()).collect(),
        }
    }

    /// Applies or reverts a change of the settings on one node, within its turn.
    pub(super) fn change(node: &str, step: Step) -> [Stage; 4] {
        let call = |step| Stage::Call(node.to_owned(), step);
        [
            call(Step::Withdraw),
            call(step),
            call(Step::Activate),
            Stage::AwaitStandby(node.to_owned()),
        ]
    }

    /// The visitors may reach only the first writer's host.
    pub(super) fn return_role(&self) -> Vec<Stage> {
        match &self.kind {
            Kind::Test { writer } => vec![Stage::ReturnRole(writer.clone())],
            // Until the standbys follow that writer again, the operator's next command could be refused.
            Kind::Settings {
                writer: Some(writer),
                ..
            } => {
                let standbys = self.nodes.iter().cloned().map(Stage::AwaitStandby);
                [Stage::ReturnRole(writer.clone())]
                    .into_iter()
                    .chain(standbys)
                    .collect()
            }
            _ => Vec::new(),
        }
    }

    fn deployment(&self, version: &str) -> VecDeque<Stage> {
        let (first, rest) = self.nodes.split_first().expect("a plan has a node");
        let call = |node: &String, step| Stage::Call(node.clone(), step);
        let activate = |node: &String| {
            [
                Stage::Note(format!("starting {version} on {node}")),
                call(node, Step::Activate),
            ]
        };
        let migrate = [
            Stage::NoteMigration(first.clone()),
            call(first, Step::Migrate),
        ];
        let old_writer = rest.last().filter(|_| self.is_app_on_writer);

        let mut stages = vec![Stage::AwaitOthers];
        stages.extend(old_writer.map(|_| Stage::RequireCandidate(first.clone())));
        stages.extend(self.update(first));
        if let Some(writer) = old_writer.filter(|_| self.migration == Migration::OnWriter) {
            stages.push(Stage::AwaitJobs(writer.clone()));
            stages.push(call(first, Step::AwaitMigration));
            stages.push(Stage::HandOver(first.clone()));
            stages.extend(migrate);
            stages.extend(activate(first));
        } else {
            if self.migration != Migration::None {
                stages.extend(migrate);
            }
            stages.extend(old_writer.cloned().map(Stage::AwaitJobs));
            stages.extend(activate(first));
            stages.extend(old_writer.map(|_| Stage::HandOver(first.clone())));
        }
        stages.push(Stage::AwaitRotation(first.clone()));
        stages.extend(self.watch(version));
        stages.extend(self.pauses.then_some(Stage::Pause));

        for node in rest {
            if !self.is_app_on_writer && Some(node) == rest.last() {
                stages.push(Stage::DivertRequests(node.clone()));
            }
            stages.extend(self.update(node));
            stages.extend(activate(node));
            if !self.is_app_on_writer {
                stages.push(Stage::AwaitRotation(node.clone()));
                stages.push(Stage::WatchWorkers(node.clone()));
            }
            stages.push(Stage::Watch(Duration::ZERO));
        }
        // The outcome rests on a view that is newer than every step.
        stages.push(Stage::Watch(Duration::ZERO));
        stages.into()
    }

    pub(super) fn watch(&self, version: &str) -> [Stage; 2] {
        let text = format!("watching {version} for {:?}", self.observe);
        [Stage::Note(text), Stage::Watch(self.observe)]
    }

    /// How long the new version may take to start.
    ///
    /// Visitors wait for an app on the writer, and for the only node. Giving up early helps them only if an older
    /// version can serve instead.
    pub(crate) fn start_limit(&self) -> Duration {
        let is_alone = self.nodes.len() == 1;
        let can_return =
            !is_alone || self.previous.is_some() || self.has_own_image || self.kind == Kind::File;
        let is_urgent = (self.is_app_on_writer || is_alone) && can_return;
        let trial_timeout = self.trial_timeout.filter(|_| is_urgent);
        trial_timeout.unwrap_or(self.start_timeout)
    }

    /// The only node is updated in place, as a single server would be.
    fn update(&self, node: &str) -> Vec<Stage> {
        let mut stages = vec![Stage::Note(format!("updating {node}"))];
        if self.nodes.len() > 1 {
            stages.push(Stage::Call(node.to_owned(), Step::Withdraw));
        }
        stages.push(Stage::AwaitJobs(node.to_owned()));
        stages.push(Stage::Call(node.to_owned(), Step::Install));
        stages
    }
}
