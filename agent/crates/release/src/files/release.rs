//! Gray releases: choosing their nodes, deciding on them, and aborting them automatically.
//!
//! Every agent judges a release by what its own proxy sees, so no agent's failure leaves it unwatched.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use basic_agent_app::responses::{Baseline, Responses};
use basic_agent_cluster::operations::Actor;
use basic_agent_cluster::owner;
use basic_agent_cluster::records::{Batch, RecordError};
use basic_agent_types::autopilot::{ServiceKind, ServiceProcess};
use basic_agent_types::condition::{Condition, Observer, SERVICES_METHOD};
use basic_agent_types::files::{Audience, FileId, FileVersion, ReleaseAction, ReleaseState};
use basic_balancer::Balancer;
use basic_membership::Hold;
use tracing::warn;

use super::{CALL_TIMEOUT, FileError, Files};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// Samples over which a release is judged.
const WINDOW: usize = 30;
/// Consecutive unhealthy samples that abort a release.
const UNHEALTHY_MIN: usize = 3;

/// The state of the nodes at one moment.
type Sample = HashMap<String, Reading>;

/// What this agent has seen of one gray release.
#[derive(Default)]
struct Watch {
    /// The newest sample is first.
    window: VecDeque<Sample>,
    /// One for each node of the release that was in order at some time since it began.
    observers: HashMap<String, Observer>,
}

#[derive(Clone, Copy, Default)]
struct Reading {
    unhealthy: bool,
    responses: Responses,
}

impl Files {
    /// Promotes, aborts or widens the gray release, which must be `expected` if that is given.
    pub async fn decide(
        &self,
        id: &FileId,
        action: &ReleaseAction,
        expected: Option<&str>,
        actor: &Actor,
    ) -> Result<FileVersion, FileError> {
        let edit = self.edit(id, actor).await?;
        let mut version = edit.history.gray().ok_or(FileError::NoRelease)?.clone();
        if expected.is_some_and(|name| edit.history.find(name).ok() != Some(&version)) {
            return Err(FileError::Stale);
        }
        let action = match action {
            ReleaseAction::Promote => {
                version.state = ReleaseState::Released;
                "config-promote"
            }
            ReleaseAction::Abort => {
                version.state = ReleaseState::Aborted;
                "config-abort"
            }
            ReleaseAction::Widen(audience) => {
                version.nodes.extend(self.choose(id, audience)?);
                version.nodes.sort();
                version.nodes.dedup();
                "config-widen"
            }
        };
        edit.save(action, &version, Batch::default()).await?;
        Ok(version)
    }

    /// Aborts gray releases whose nodes become unhealthy or return errors. Never returns.
    pub async fn guard(self, balancer: Balancer) {
        let mut watches: HashMap<String, Watch> = HashMap::new();
        loop {
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            let releases: Vec<_> = self
                .0
                .notable
                .iter()
                .filter_map(|file| Some((file.key().clone(), file.gray()?.clone())))
                .collect();
            let mut earlier = std::mem::take(&mut watches);
            if releases.is_empty() {
                self.0.gray_found.notified().await;
            }
            for (id, gray) in releases {
                let key = id.key(&gray.version);
                let mut watch = earlier.remove(&key).unwrap_or_default();
                let mut sample = self.sample(&balancer, &gray.time);
                let mut crash = None;
                for node in &gray.nodes {
                    match self.condition(node, &mut watch).await {
                        Some(Condition::Crashed(found)) => crash = Some(found.on(node)),
                        // An app that its agent has launched is unhealthy while it starts, which is no fault.
                        Some(_) => sample.entry(node.clone()).or_default().unhealthy = false,
                        None => {}
                    }
                }
                watch.window.push_front(sample);
                watch.window.truncate(WINDOW);
                let judged = gray
                    .nodes
                    .iter()
                    .find_map(|node| judge(node, &gray.nodes, &watch.window));
                if let Some(reason) = judged.or(crash) {
                    self.abort(&id, &gray.version, reason, false).await;
                }
                watches.insert(key, watch);
            }
        }
    }

    /// `None` if only the node's announced health can tell: its agent does not launch the app or does not respond, or
    /// something there has been failing since before the release.
    async fn condition(&self, node: &str, watch: &mut Watch) -> Option<Condition> {
        let members = self.0.cluster.members();
        let member = members.iter().find(|member| member.id.as_str() == node)?;
        if member.metadata.app.hold == Some(Hold::Update) {
            // A deployment judges what it changes.
            watch.observers.remove(node);
            return Some(Condition::Stopped);
        }
        let asking =
            self.0
                .rpc
                .call::<Vec<ServiceProcess>>(member, SERVICES_METHOD, &(), CALL_TIMEOUT);
        let services = asking.await.ok()?;
        services
            .iter()
            .find(|service| service.kind == ServiceKind::App)?;
        let has_crashed = |service| matches!(Condition::of(service), Condition::Crashed(_));
        if !watch.observers.contains_key(node) && services.iter().any(has_crashed) {
            return None;
        }
        Some(
            watch
                .observers
                .entry(node.to_owned())
                .or_default()
                .observe(&services),
        )
    }

    /// Aborts `version` if it is the gray release or, with `even_current`, the current version.
    pub(super) async fn abort(
        &self,
        id: &FileId,
        version: &str,
        reason: String,
        even_current: bool,
    ) {
        let actor = Actor::new(Some("basic-agent"), None, None).expect("the name is short");
        let aborting = async {
            let edit = self.edit(id, &actor).await?;
            let candidates = [
                edit.history.gray(),
                edit.history.current().filter(|_| even_current),
            ];
            if let Some(found) = candidates
                .into_iter()
                .flatten()
                .find(|found| found.version == version)
            {
                warn!(file = %id, version, reason, "aborting the release");
                let aborted = FileVersion {
                    state: ReleaseState::Aborted,
                    reason: Some(reason),
                    ..found.clone()
                };
                edit.save("config-abort", &aborted, Batch::default())
                    .await?;
                self.0.counters.aborted.fetch_add(1, Ordering::Relaxed);
            }
            Ok::<_, RecordError>(())
        };
        if let Err(error) = aborting.await {
            warn!(file = %id, version, %error, "cannot abort the release");
        }
    }

    /// The running nodes in an audience. A larger percentage includes the nodes of a smaller one.
    pub(super) fn choose(
        &self,
        id: &FileId,
        audience: &Audience,
    ) -> Result<Vec<String>, FileError> {
        let refuse = |reason: &str| Err(FileError::Audience(reason.to_owned()));
        let percent = usize::from(audience.percent.unwrap_or(100));
        if *audience == Audience::default() || !(1..=100).contains(&percent) {
            return refuse("give nodes, labels or a percentage from 1 to 100");
        }
        let members = self.0.cluster.members();
        let mut nodes: Vec<String> = members
            .iter()
            .filter(|member| member.is_present())
            .filter(|member| {
                audience
                    .labels
                    .iter()
                    .all(|(name, value)| member.metadata.labels.get(name) == Some(value))
            })
            .map(|member| member.id.to_string())
            .filter(|node| audience.nodes.is_empty() || audience.nodes.contains(node))
            .collect();
        if let Some(missing) = audience.nodes.iter().find(|node| !nodes.contains(node)) {
            return refuse(&format!(
                "{missing:?} is not a running node, or lacks the labels"
            ));
        }
        if nodes.is_empty() {
            return refuse("no running node has these labels");
        }
        nodes.sort_by_cached_key(|node| owner::score(&[&id.key(""), node]));
        nodes.truncate((nodes.len() * percent).div_ceil(100));
        nodes.sort();
        Ok(nodes)
    }

    /// An app that was already unhealthy at `began` does not count against the release.
    fn sample(&self, balancer: &Balancer, began: &str) -> Sample {
        let began_ms = humantime::parse_rfc3339(began).map_or(0, basic_agent_types::millis);
        let mut sample = Sample::new();
        for member in self.0.cluster.members().iter() {
            let app = &member.metadata.app;
            sample.entry(member.id.to_string()).or_default().unhealthy = member.state
                == basic_membership::MemberState::Active
                && !app.healthy
                && app.since_ms >= began_ms;
        }
        for endpoint in balancer.snapshot(Instant::now()) {
            let reading = sample
                .entry(endpoint.endpoint.id.as_str().to_owned())
                .or_default();
            reading.responses = Responses::of(&endpoint);
        }
        sample
    }
}

/// Why `node` shows that the release to `gray` is bad. `window` has the newest sample first.
fn judge(node: &str, gray: &[String], window: &VecDeque<Sample>) -> Option<String> {
    let read = |sample: &Sample, node: &str| sample.get(node).copied().unwrap_or_default();
    if window
        .iter()
        .take_while(|sample| read(sample, node).unhealthy)
        .count()
        >= UNHEALTHY_MIN
    {
        return Some(format!("{node}: the app became unhealthy"));
    }
    let (newest, oldest) = (window.front()?, window.back()?);
    let traffic = |node: &str| {
        read(newest, node)
            .responses
            .since(read(oldest, node).responses)
    };
    let others = newest
        .keys()
        .filter(|other| !gray.contains(other))
        .map(|other| traffic(other))
        .fold(Responses::default(), Responses::plus);
    let evidence = traffic(node).regression(Baseline::OtherNodes(others))?;
    Some(format!("{node}: {evidence}"))
}
