//! `handover --test`: makes each standby the writer in turn, and shows that the site works there.
//!
//! A standby may never have run the app, so nothing else shows that it can. The node that gets the command takes a
//! baseline from the writer, has each standby `visit` the role, and at the end gives the role back.
//!
//! - `host` and `programs`: what is compared before the role moves.
//! - `pages`: the pages that are compared afterwards.
//!
//! The stored result is in `rollout::proofs`, because every rollout reads it.

mod host;
mod programs;
mod visit;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use basic_agent_app::supervisor::Supervisor;
use basic_agent_cluster::backups::Flusher;
use basic_agent_cluster::conditions::{Conditions, Observer};
use basic_agent_cluster::instrumentation::{Encoder, Monitored};
use basic_agent_cluster::records::{RecordError, Records};
use basic_agent_cluster::rpc::Rpc;
use basic_agent_cluster::writer::Writer;
use basic_agent_config::{Config, Loaded, WITNESS_LABEL};
use basic_agent_site::pages::{Page, Visitor};
use basic_agent_site::ports::Forwarder;
use basic_agent_site::watch::SiteWatch;
use basic_agent_types::candidacy::{ConditionKind, NodeCondition};
use basic_agent_types::finding::{Finding, Kind};
use basic_agent_types::jobs::refuse_slot_loss;
use basic_agent_types::public::{Proof, ProofList};
use basic_agent_types::rfc3339;
use basic_database_types::{Code, Error};
use basic_membership::{Cluster, JoinMark, Member, MemberState};
use futures_util::FutureExt as _;
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, Semaphore, watch};
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use self::host::HostFacts;
use crate::deploy::Deployments;
use crate::rollout::driver::Driver;
use crate::rollout::machine::{Action, CallError, Event, Machine, Plan};
use crate::rollout::proofs::{Record, TABLE};
use crate::rollout::{self, Rollouts};

const BASELINE: &str = "proof.baseline.1";
const VISIT: &str = "proof.visit.1";
const BASELINE_TIMEOUT: Duration = Duration::from_secs(120);
/// A visit's own limits add up to less.
const VISIT_TIMEOUT: Duration = Duration::from_secs(600);
/// How long a node may take to qualify as the writer. One that has just had the role must be in sync again first.
const QUALIFY_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What the test works with.
pub struct Parts {
    /// The health check and the names can be reloaded.
    pub settings: watch::Receiver<Loaded>,
    /// The membership.
    pub cluster: Cluster,
    /// Reaches the other nodes.
    pub rpc: Rpc,
    /// Keeps the results.
    pub records: Records,
    /// Moves the role.
    pub writer: Writer,
    /// Completes the continuous backup before that.
    pub flusher: Flusher,
    /// Runs this node's app and services.
    pub supervisor: Arc<Supervisor>,
    /// Compares this host with the writer's.
    pub hosts: Option<basic_agent_mirror::Hosts>,
    /// Knows their other ports.
    pub forwarder: Arc<Forwarder>,
    /// Knows the web server's files.
    pub site: Arc<SiteWatch>,
    /// A deployment moves the writer too.
    pub deployments: Arc<Deployments>,
    /// Runs the test's machine, and gets this node its turn.
    pub rollouts: Arc<Rollouts>,
}

/// This node's part in the tests, and their results.
pub struct Proofs {
    parts: Parts,
    /// Held while this node coordinates a test.
    coordinating: Mutex<()>,
    /// Its one permit is held while this node is tested.
    visiting: Semaphore,
}

/// How the site is on the writer.
#[derive(Serialize, Deserialize)]
struct Baseline {
    host: HostFacts,
    pages: Vec<Page>,
    missing_files: BTreeSet<String>,
    /// How long visitors should wait for the app to start.
    trial_timeout: Duration,
    /// How long the requests for the pages have taken.
    survey_time: Duration,
}

impl Proofs {
    /// Also begins to serve other agents' calls.
    pub fn new(parts: Parts) -> Arc<Self> {
        let this = Arc::new(Self {
            parts,
            coordinating: Mutex::default(),
            visiting: Semaphore::new(1),
        });
        let asked = Arc::downgrade(&this);
        this.parts.rpc.handle(BASELINE, move |()| {
            let this = asked.upgrade();
            async move { this.ok_or("the agent is stopping")?.baseline().await }
        });
        let asked = Arc::downgrade(&this);
        this.parts.rpc.handle(VISIT, move |baseline: Baseline| {
            let this = asked.upgrade();
            async move {
                let this = this.ok_or("the agent is stopping")?;
                // A task of its own goes on if the caller disconnects.
                let visiting = tokio::spawn(async move { this.prove(&baseline).await });
                visiting.await.map_err(|error| error.to_string())?
            }
        });
        this
    }

    /// The last result of each node.
    pub fn list(&self) -> Result<ProofList, RecordError> {
        let mut list = ProofList {
            writer: self.writer(),
            ..ProofList::default()
        };
        for member in self.candidates() {
            let node = member.id.to_string();
            let known = self.proof_of(&node, member.metadata.joined)?;
            list.items.push(known.unwrap_or(Proof {
                node,
                ..Proof::default()
            }));
        }
        Ok(list)
    }

    /// Reports a failed test of this node as its condition. Never returns.
    pub async fn report_failure(self: Arc<Self>, conditions: Conditions) {
        let mut changes = self.parts.records.changes(TABLE);
        loop {
            let failed = || {
                NodeCondition::new(
                    ConditionKind::TestFailed,
                    "it has failed `basic-agent handover --test`",
                )
            };
            conditions.report(Observer::Test, self.favours_another().then(failed));
            if self
                .own_proof()
                .is_some_and(|proof| !proof.causes.is_empty())
            {
                sleep(10 * POLL_INTERVAL).await;
            } else {
                changes.changed().await;
            }
        }
    }

    /// Whether this node has failed its last test, and another running standby has not. A new test and a deployment
    /// must be able to give it the role.
    fn favours_another(&self) -> bool {
        let has_failed = |node: &str, joined| {
            let proof = self.proof_of(node, joined);
            proof.map(|proof| proof.is_some_and(|proof| !proof.causes.is_empty()))
        };
        let writer = self.writer();
        let is_alternative = |member: &Member| {
            member.live
                && Some(member.id.as_str()) != writer.as_deref()
                && matches!(
                    has_failed(member.id.as_str(), member.metadata.joined),
                    Ok(false)
                )
        };
        // A store that cannot be read has a finding of its own.
        matches!(has_failed(self.own_id(), self.joined()), Ok(true))
            && self.visiting.available_permits() > 0
            && !self.parts.deployments.is_in_progress()
            && self.candidates().iter().any(is_alternative)
    }

    /// Tests `only` that standby, or else all. The result lists those. Dropping the future does not end the test.
    pub async fn test(
        self: Arc<Self>,
        only: Option<String>,
        may_lose_slots: bool,
    ) -> Result<ProofList, Error> {
        if !may_lose_slots {
            refuse_slot_loss(&self.parts.writer.logical_slots())?;
        }
        let testing = tokio::spawn(async move { self.coordinate(only.as_deref()).await });
        let panicked = |error: tokio::task::JoinError| Error::new(Code::Invalid, error.to_string());
        testing.await.map_err(panicked)?
    }

    async fn coordinate(&self, only: Option<&str>) -> Result<ProofList, Error> {
        let refusal =
            |code, text: &str, next: &str| Error::new(code, text.to_owned()).next(next.to_owned());
        let turn = self.coordinating.try_lock().ok();
        if turn.is_none() || self.parts.deployments.is_in_progress() {
            let text = "a deployment or another test is running";
            return Err(refusal(
                Code::Busy,
                text,
                "repeat the command when it has ended",
            ));
        }
        let mut standbys = self.candidates();
        let writer = self.writer();
        let first = standbys
            .iter()
            .position(|member| Some(member.id.as_str()) == writer.as_deref());
        let Some(first) = first.map(|index| standbys.remove(index)) else {
            return Err(refusal(
                Code::NoWriter,
                "this cluster has no writer",
                "see `basic-agent status`",
            ));
        };
        standbys.retain(|member| only.is_none_or(|id| member.id.as_str() == id));
        if standbys.is_empty() {
            let text = only.map_or("the cluster has no standby".to_owned(), |id| {
                format!("{id} is no standby")
            });
            return Err(refusal(
                Code::NotFound,
                &text,
                "`basic-agent members` lists the nodes",
            ));
        }
        let rpc = &self.parts.rpc;
        let baseline = rpc
            .call::<Baseline>(&first, BASELINE, &(), BASELINE_TIMEOUT)
            .await;
        let baseline = baseline.map_err(|error| {
            let text = format!(
                "the site cannot be examined on the writer {}: {error}",
                first.id
            );
            refusal(
                Code::Invalid,
                &text,
                "see `basic-agent status`; the writer has not moved",
            )
        })?;
        Ok(self
            .visit_all(first.id.as_str(), &standbys, &baseline)
            .await)
    }

    async fn visit_all(&self, writer: &str, standbys: &[Member], baseline: &Baseline) -> ProofList {
        let _entered = self.parts.rollouts.enter().await;
        let nodes = Vec::from_iter(standbys.iter().map(|member| member.id.to_string()));
        let plan = Plan::of(
            rollout::Kind::Test {
                writer: writer.to_owned(),
            },
            nodes.clone(),
        );
        let results = &parking_lot::Mutex::new(BTreeMap::new());
        let perform = |action| match action {
            Action::Call(id, node, _) => async move {
                let standby = standbys
                    .iter()
                    .find(|member| member.id.as_str() == node)
                    .expect("the plan has only these");
                let visited = self
                    .parts
                    .rpc
                    .call::<Proof>(standby, VISIT, baseline, VISIT_TIMEOUT)
                    .await;
                results
                    .lock()
                    .insert(node, visited.map_err(|error| error.to_string()));
                Event::Returned(id, Ok(()))
            }
            .boxed(),
            Action::HandOver(id, node) => async move {
                Event::Returned(
                    id,
                    self.hand_over(&node)
                        .await
                        .map_err(|error| CallError::of(error.message)),
                )
            }
            .boxed(),
            Action::Store(_) => unreachable!("only a deployment has a stored record"),
        };
        let machine = Machine::unrecorded(plan, Instant::now().into_std());
        let machine = Driver::new(machine)
            .run(&self.parts.rollouts, &perform)
            .await;
        let proof = |node: String| {
            let result = results
                .lock()
                .remove(&node)
                .unwrap_or_else(|| Err("the node is down".to_owned()));
            result.unwrap_or_else(|error| Proof {
                node,
                causes: vec![format!("it could not be tested: {error}")],
                ..Proof::default()
            })
        };
        ProofList {
            items: nodes.into_iter().map(proof).collect(),
            return_error: machine.return_error,
            writer: self.writer(),
        }
    }

    async fn baseline(&self) -> Result<Baseline, String> {
        // The errors of an app that is just starting must not become the standard.
        self.await_start(
            &self.parts.supervisor.describe(),
            Duration::ZERO,
            visit::START_MAX,
        )
        .await
        .map_err(|(_, cause)| cause)?;
        let settings = self.settings();
        let app = Visitor::of_app(&settings, &self.parts.supervisor.context.app);
        let began = Instant::now();
        let pages = app.survey().await?;
        let survey_time = began.elapsed();
        if pages.iter().all(|page| page.status >= 500) {
            return Err("all of its pages fail there".to_owned());
        }
        let host = self.host_facts(&settings).await?;
        let missing_files = self.missing_files().await?;
        Ok(Baseline {
            host,
            pages,
            missing_files,
            trial_timeout: self.parts.supervisor.cold_trial_timeout(),
            survey_time,
        })
    }

    async fn missing_files(&self) -> Result<BTreeSet<String>, String> {
        programs::missing_files(&self.parts.supervisor)
            .await
            .map_err(|error| format!("its units cannot be read: {error}"))
    }

    async fn prove(&self, baseline: &Baseline) -> Result<Proof, String> {
        let _turn = self
            .visiting
            .try_acquire()
            .map_err(|_| "it is being tested already")?;
        // That is no fault of the host, so it is not recorded as one.
        let standing = self.parts.rollouts.standing(self.own_id());
        if let Some(drained) = standing.condition(ConditionKind::Drained) {
            return Err(drained.clause());
        }
        let causes = self.visit(baseline).await.err().unwrap_or_default();
        info!(?causes, "this node was tested as the writer");
        let proof = Proof {
            node: self.own_id().to_owned(),
            at: Some(rfc3339(SystemTime::now())),
            pages: u32::try_from(baseline.pages.len()).unwrap_or(u32::MAX),
            causes,
        };
        let record = Record {
            proof,
            joined: Some(self.joined()),
        };
        if let Err(error) = self.parts.records.put(TABLE, self.own_id(), &record).await {
            warn!(%error, "cannot record the result of the test");
        }
        Ok(record.proof)
    }

    /// Hands the role to `node` by a vote, as soon as that node qualifies.
    async fn move_writer(&self, node: &str) -> Result<(), String> {
        let deadline = Instant::now() + QUALIFY_MAX;
        loop {
            match self.hand_over(node).await {
                Ok(()) => return Ok(()),
                Err(error) if Instant::now() >= deadline => return Err(error.message),
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
    }

    async fn hand_over(&self, node: &str) -> Result<(), Error> {
        let present = self.writer();
        if present.as_deref() == Some(node) {
            return Ok(());
        }
        self.parts.writer.successor(Some(node))?;
        if let Some(present) = &present
            && let Err(error) = self.parts.flusher.flush_on(present).await
        {
            warn!(%error, "the writer has not completed the continuous backup before a test");
        }
        self.parts.writer.hand_over(node).await
    }

    async fn host_facts(&self, settings: &Config) -> Result<HostFacts, String> {
        let site_files = self.parts.site.site_files().await.into_iter().collect();
        let facts = HostFacts::gather(settings, site_files).await;
        facts.map_err(|error| format!("a command cannot be run as the app: {error}"))
    }

    /// The nodes with a copy of the data, also those that are down.
    fn candidates(&self) -> Vec<Member> {
        let has_data = |member: &&Member| {
            member.state != MemberState::Removed
                && !member.metadata.labels.contains_key(WITNESS_LABEL)
        };
        self.parts
            .cluster
            .members()
            .iter()
            .filter(has_data)
            .cloned()
            .collect()
    }

    fn settings(&self) -> Config {
        self.parts.settings.borrow().config.clone()
    }

    fn writer(&self) -> Option<String> {
        self.parts.writer.status().status.report.writer
    }

    fn own_id(&self) -> &str {
        self.parts.cluster.identity().id.as_str()
    }

    /// A store that cannot be read has a finding of its own.
    fn own_proof(&self) -> Option<Proof> {
        self.proof_of(self.own_id(), self.joined()).ok()?
    }

    fn proof_of(&self, node: &str, joined: JoinMark) -> Result<Option<Proof>, RecordError> {
        let record = self.parts.records.get::<Record>(TABLE, node)?;
        Ok(record.and_then(|record| record.about(joined)))
    }

    fn joined(&self) -> JoinMark {
        self.parts.cluster.identity().joined
    }
}

impl Monitored for Proofs {
    fn findings(&self) -> Vec<Finding> {
        let failed = self.own_proof().filter(|proof| !proof.causes.is_empty());
        let finding = |Proof {
                           node, at, causes, ..
                       }| {
            Finding::warning(Kind::StandbyUnproven, format!("{node} has failed its test as the writer, so the site may not work after a failover"))
                .about(&node)
                .cause(causes.join("; "))
                .evidence(format!("`basic-agent handover --test` at {}", at.unwrap_or_default()))
                .next(format!("correct that on {node}, and run `basic-agent handover --test {node}`"))
        };
        Vec::from_iter(failed.map(finding))
    }

    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        let proven = self.own_proof().filter(|proof| proof.causes.is_empty());
        let time = proven.and_then(|proof| proof.at?.parse::<jiff::Timestamp>().ok());
        encoder.gauge(
            "proven_timestamp_seconds",
            "When this node has passed `handover --test`; 0 if it never was tested, or has failed its last test.",
            time.map_or(0, jiff::Timestamp::as_second),
        )
    }
}

impl fmt::Debug for Proofs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Proofs").finish_non_exhaustive()
    }
}
