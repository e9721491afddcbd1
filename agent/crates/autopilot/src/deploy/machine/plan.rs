//! The stages of a deployment, in their order.

use std::collections::VecDeque;
use std::time::Duration;

use crate::deploy::protocol::Step;

/// What is known before a deployment starts.
#[derive(Clone, Debug)]
pub(in crate::deploy) struct Plan {
    /// In the order of their updates. It is not empty.
    pub(in crate::deploy) nodes: Vec<String>,
    pub(in crate::deploy) is_app_on_writer: bool,
    pub(in crate::deploy) migration: Migration,
    /// It waits for an operator after the first node.
    pub(in crate::deploy) pauses: bool,
    /// The id of the deployment to which the nodes return after a failure.
    pub(in crate::deploy) previous: Option<String>,
    /// Without such a deployment, the nodes can still return to a Compose project's own image.
    pub(in crate::deploy) has_own_image: bool,
    pub(in crate::deploy) script_timeout: Duration,
    pub(in crate::deploy) observe: Duration,
    pub(in crate::deploy) start_timeout: Duration,
    /// Replaces `start_timeout` where visitors wait for the start.
    pub(in crate::deploy) trial_timeout: Option<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(in crate::deploy) enum Migration {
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
    pub(super) fn stages(&self, version: &str) -> VecDeque<Stage> {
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

        let mut stages = self.update(first);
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
    pub(super) fn start_limit(&self) -> Duration {
        let is_alone = self.nodes.len() == 1;
        let can_return = !is_alone || self.previous.is_some() || self.has_own_image;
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
