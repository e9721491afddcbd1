//! Applies the changes that this node has missed, and reports settings that differ from another node's.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fmt, io};

use basic_agent_cluster::instrumentation::{Encoder, Monitored};
use basic_agent_cluster::operations::AuditLog;
use basic_agent_cluster::rpc::Rpc;
use basic_agent_config::Loaded;
use basic_agent_types::finding::{Finding, Kind};
use basic_membership::{AnnouncedState, Cluster};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};

use super::change::{Change, Phase, Records};
use super::edits::{self, Key};
use super::remote::{self, Ability, Request, Responder, Response};
use crate::node::quoted;
use crate::systemd::service::CONFIG;

const METHOD: &str = "settings.state.1";
const INTERVAL: Duration = Duration::from_secs(30);
/// The interval while the node is starting, and while the settings differ or are being changed.
const SHORT_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub struct Follower {
    responder: Responder,
    cluster: Cluster,
    rpc: Rpc,
    findings: watch::Sender<Vec<Finding>>,
}

/// What a node tells the others about its settings.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct State {
    ability: Ability,
    /// A hash of each setting that should be the same on all nodes.
    digests: BTreeMap<String, String>,
    /// The phase of each change that it knows of, by id.
    changes: BTreeMap<String, Phase>,
    /// It has no use for changes from before this time, in milliseconds. It has joined since, or has forgotten them.
    horizon: u64,
}

impl Follower {
    /// Responds to the other nodes from now on.
    pub fn serve(
        rpc: &Rpc,
        cluster: &Cluster,
        loaded: &Loaded,
        audit: AuditLog,
    ) -> io::Result<Arc<Self>> {
        let responder = Responder::serve(rpc, loaded, audit)?;
        let joined = cluster.identity().joined.0;
        let own = responder.clone();
        rpc.handle(METHOD, move |()| {
            let own = own.clone();
            async move {
                let state = spawn_blocking(move || State::read(&own, joined)).await;
                state
                    .map_err(io::Error::from)
                    .flatten()
                    .map_err(|error| error.to_string())
            }
        });
        Ok(Arc::new(Self {
            responder,
            cluster: cluster.clone(),
            rpc: rpc.clone(),
            findings: watch::Sender::default(),
        }))
    }

    /// Never returns.
    pub async fn run(self: Arc<Self>) {
        if !self.responder.ability.is_compared() {
            return std::future::pending().await;
        }
        let mut differs_since = None;
        loop {
            sleep(SHORT_INTERVAL).await;
            if self.cluster.metadata().announced != AnnouncedState::Active || !self.compare().await
            {
                differs_since = None;
                continue;
            }
            let delay = if self.findings.borrow().is_empty() {
                differs_since = None;
                INTERVAL
            } else {
                // A new difference is likely to be corrected soon, and an old one is not.
                INTERVAL.min(differs_since.get_or_insert_with(Instant::now).elapsed() / 10)
            };
            let _ = timeout(delay, self.responder.settled.notified()).await;
        }
    }

    /// Returns whether no change is under way.
    async fn compare(&self) -> bool {
        let own_id = self.cluster.identity().id.to_string();
        let mut states = BTreeMap::new();
        for (node, state) in self
            .rpc
            .call_all::<State>(METHOD, &(), remote::TIMEOUT)
            .await
        {
            match state {
                Ok(state) if state.ability.is_compared() => {
                    states.insert(node.to_string(), state);
                }
                // A node that is down, or whose file is invalid, has a finding of its own.
                outcome => debug!(%node, ?outcome, "a node's settings are not compared"),
            }
        }
        if let Some((id, source)) = next_change(&own_id, &states) {
            info!(
                id,
                source, "applying a change of the settings that this node has missed"
            );
            if let Err(error) = self.follow(id, source).await {
                warn!(%error, id, "cannot apply a change of the settings");
            }
            return false;
        }
        let is_changing = states
            .values()
            .flat_map(|it| it.changes.values())
            .any(Phase::is_pending);
        if !is_changing {
            self.findings.send_replace(findings(&own_id, &states));
        }
        !is_changing
    }

    async fn follow(&self, id: &str, source: &str) -> io::Result<()> {
        let members = self.cluster.members();
        let member = members
            .iter()
            .find(|it| it.id.as_str() == source)
            .ok_or(io::ErrorKind::NotFound)?;
        let request = Request::Read(id.to_owned());
        let Response::Record(record) = self
            .rpc
            .call(member, remote::METHOD, &request, remote::TIMEOUT)
            .await?
        else {
            return Err(io::ErrorKind::NotFound.into());
        };
        let responder = self.responder.clone();
        spawn_blocking(move || responder.begin(&record.change, Phase::Following)).await?
    }
}

impl Monitored for Follower {
    fn findings(&self) -> Vec<Finding> {
        self.findings.borrow().clone()
    }

    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        encoder.flag(
            "settings_differ",
            "Whether settings that should be equal differ from another node's",
            !self.findings.borrow().is_empty(),
        )
    }
}

impl Ability {
    /// An agent that is run by hand may have its settings from flags and variables.
    fn is_compared(self) -> bool {
        matches!(self, Self::Applies | Self::Unprivileged)
    }
}

impl State {
    fn read(responder: &Responder, joined: u64) -> io::Result<Self> {
        let mut state = Self {
            ability: responder.ability,
            ..Self::default()
        };
        if !state.ability.is_compared() {
            return Ok(state);
        }
        let text = crate::node::existing(CONFIG.as_ref())
            .map_err(io::Error::other)?
            .to_own_file();
        state.digests = digests(edits::flatten(
            &edits::parse(&text).map_err(io::Error::other)?,
        ));
        let records = responder.records().all()?;
        state.horizon = joined.max(Records::horizon(&records));
        for record in records {
            let id = record.change.id;
            let phase = if record.phase.is_pending() {
                responder.read(&id)?.phase
            } else {
                record.phase
            };
            state.changes.insert(id, phase);
        }
        Ok(state)
    }

    fn lacks(&self, id: &str) -> bool {
        self.ability == Ability::Applies
            && !self.changes.contains_key(id)
            && Change::time_of(id).is_some_and(|time| time > self.horizon)
    }
}

/// Paths, units and commands that the agent launches may differ from host to host, so only their presence counts.
fn digests(settings: BTreeMap<Key, String>) -> BTreeMap<String, String> {
    let mut digests = BTreeMap::new();
    for (key, value) in settings {
        let digest = || blake3::hash(value.as_bytes()).to_string();
        match Vec::from_iter(key.iter().map(String::as_str))[..] {
            [.., last] if last.ends_with("_file") || last == "working_dir" => {}
            ["app", "directories", _] => drop(digests.insert(key.join("."), String::new())),
            ["services", _, "run_on" | "ports"]
            | [
                "public",
                "ports" | "passthrough" | "web_ports" | "writer_ports",
            ]
            | [
                "app",
                "run_on" | "ignore" | "ports" | "mirror" | "mirror_paths",
            ]
            | ["database", "peer_authentication" | "exclude"]
            | ["gossip", "interval"]
            | [
                "jobs" | "deploy" | "alerts" | "alert_rules" | "alert_receivers" | "routes"
                | "collections" | "stores",
                ..,
            ] => {
                digests.insert(key.join("."), digest());
            }
            [family @ ("services" | "databases"), name, _] => {
                digests.insert(format!("{family}.{name}"), String::new());
            }
            _ => {}
        }
    }
    digests
}

/// The oldest change that this node is to apply now, and a node that has it. Applying one may restart the agent, so the
/// nodes take turns.
fn next_change<'a>(
    own_id: &str,
    states: &'a BTreeMap<String, State>,
) -> Option<(&'a str, &'a str)> {
    let own = states.get(own_id)?;
    let all = states.iter().flat_map(|(node, state)| {
        state
            .changes
            .iter()
            .map(move |(id, phase)| (id, phase, node))
    });
    if all.clone().any(|(_, phase, _)| phase.is_pending()) {
        return None;
    }
    let missed = all.filter(|(id, phase, _)| **phase == Phase::Committed && own.lacks(id));
    let (id, _, source) = missed.min_by_key(|(id, ..)| *id)?;
    let (first, _) = states.iter().find(|(_, state)| state.lacks(id))?;
    (first == own_id).then_some((id, source))
}

fn findings(own_id: &str, states: &BTreeMap<String, State>) -> Vec<Finding> {
    let Some(own) = states.get(own_id) else {
        return Vec::new();
    };
    let mut keys = BTreeSet::new();
    let mut nodes = Vec::new();
    for (node, other) in states {
        let all = own.digests.keys().chain(other.digests.keys());
        let differing =
            Vec::from_iter(all.filter(|key| own.digests.get(*key) != other.digests.get(*key)));
        nodes.extend((!differing.is_empty()).then_some(node.as_str()));
        keys.extend(differing.into_iter().map(String::as_str));
    }
    if keys.is_empty() {
        return Vec::new();
    }
    let is_committed = |id: &String| {
        states
            .values()
            .any(|it| it.changes.get(id) == Some(&Phase::Committed))
    };
    let finding = match own.changes.iter().rfind(|(id, _)| is_committed(id)) {
        Some((_, Phase::Failed(cause))) => Finding::warning(
            Kind::ChangeNotFollowed,
            format!("{own_id} could not apply a change of the settings that it has missed"),
        )
        .cause(cause),
        _ => Finding::warning(
            Kind::SettingsDiffer,
            format!(
                "settings that should be equal differ between {own_id} and {}",
                nodes.join(", ")
            ),
        )
        .cause("a file was edited on one host only, or `configure` was interrupted"),
    };
    // One command has all keys, because a job with only some of its own would run at other times.
    let flag = |key: &&str| match own.digests.contains_key(*key) {
        true => format!(" --copy {}", quoted(key.as_ref())),
        false => format!(" --unset {}", quoted(key.as_ref())),
    };
    // Neither flag can add a server, or remove one.
    let next = match keys.iter().find(|key| key.starts_with("databases.")) {
        Some(key) => format!(
            "run `sudo basic-agent configure --add-database PORT` on the host whose server has the data of [{key}], with that server's port"
        ),
        None => format!(
            "if the settings of {own_id} are the right ones, run `sudo basic-agent configure{}` there; otherwise follow this advice on another node",
            String::from_iter(keys.iter().map(flag))
        ),
    };
    vec![
        finding
            .about(own_id)
            .evidence(Vec::from_iter(keys).join(", "))
            .next(next),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: &str = "0000000000005-01";
    const NEW: &str = "0000000000020-01";

    fn state(text: &str, changes: &[(&str, Phase)]) -> State {
        State {
            ability: Ability::Applies,
            digests: digests(edits::flatten(&edits::parse(text).unwrap())),
            changes: changes
                .iter()
                .map(|(id, phase)| ((*id).to_owned(), phase.clone()))
                .collect(),
            horizon: 10,
        }
    }

    fn cluster(states: [State; 3]) -> BTreeMap<String, State> {
        ["n1", "n2", "n3"]
            .map(str::to_owned)
            .into_iter()
            .zip(states)
            .collect()
    }

    #[test]
    fn nodes_follow_a_committed_change_one_at_a_time() {
        let committed = || state("", &[(OLD, Phase::Committed), (NEW, Phase::Committed)]);
        let next = |node, second: &[(&str, Phase)]| {
            let states = cluster([committed(), state("", second), state("", &[])]);
            next_change(node, &states).map(|(id, _)| id.to_owned())
        };
        assert_eq!(
            next("n2", &[]).as_deref(),
            Some(NEW),
            "the older one is from before it joined"
        );
        assert_eq!(next("n3", &[]), None);
        assert_eq!(next("n3", &[(NEW, Phase::Following)]), None);
        let failed = [(NEW, Phase::Failed(String::new()))];
        assert_eq!(
            (next("n2", &failed), next("n3", &failed).as_deref()),
            (None, Some(NEW))
        );
        let undecided = cluster([
            state("", &[(NEW, Phase::Applied)]),
            state("", &[]),
            state("", &[]),
        ]);
        assert_eq!(next_change("n2", &undecided), None);
    }

    #[test]
    fn an_interrupted_addition_of_a_server_is_repeated_and_not_copied() {
        let states = cluster(["", "databases.ai.url = 'u'", ""].map(|it| state(it, &[])));
        for node in ["n1", "n2"] {
            assert!(findings(node, &states)[0].next.contains("--add-database"));
        }
    }

    #[test]
    fn only_settings_that_should_be_equal_are_compared() {
        let own =
            "app.directories = ['/srv/uploads']\nservices.mail.unit = 'a.service'\nnode.id = 'n1'";
        let other = "app.directories = { uploads = '/mnt' }\nservices.mail.unit = 'b.service'";
        assert_eq!(
            findings("n1", &cluster([own, other, other].map(|it| state(it, &[])))),
            []
        );
        let with_job = format!("{other}\njobs.report.schedule = '@daily'");
        let found = findings(
            "n1",
            &cluster([own, other, &with_job].map(|it| state(it, &[]))),
        );
        assert_eq!(found[0].evidence, "jobs.report.schedule");
        assert!(found[0].fact.ends_with("n1 and n3"));
        let whole_job = format!("{with_job}\njobs.report.command = ['true']");
        let states = cluster([&whole_job, other, other].map(|it| state(it, &[])));
        for (node, flag) in [("n1", "--copy"), ("n2", "--unset")] {
            let command =
                format!("configure {flag} jobs.report.command {flag} jobs.report.schedule`");
            assert!(findings(node, &states)[0].next.contains(&command));
        }
    }
}
