//! Keeps a new node from serving data of its own, if its settings lack a store that the cluster replicates.
//!
//! `join` refuses such settings, but a file can also be written by hand. So a node asks the members for their settings
//! before it first launches its app. Once it has all of their stores, it is admitted for good. The settings of admitted
//! nodes may differ, as they do while a change rolls through the cluster.
//!
//! A node that can ask no member cannot tell its cluster from one without stores. It serves, and withdraws if a member
//! later shows that it was wrong.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fmt, fs, io};

use basic_agent_config::{Config, HostPort, Loaded, WITNESS_LABEL};
use basic_agent_types::candidacy::{ConditionKind, NodeCondition};
use basic_agent_types::finding::{Finding, Kind};
use basic_membership::{AnnouncedState, Cluster, Member};
use basic_os::{atomic, pace, paths};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::sleep;
use toml_edit::{DocumentMut, Item};
use tracing::{debug, error, warn};

use crate::conditions::{Conditions, Observer};
use crate::instrumentation::{Encoder, Monitored};
use crate::rpc::Rpc;
use crate::settings::{self, choices};
use crate::stores::isolation;

/// This file is in the data directory until the node is admitted. It lists the cluster's stores as far as they are
/// known, so that a refusal outlasts a restart while the members are down.
const FILE_NAME: &str = "admission.json";
/// How many members are asked.
const ASKED_MAX: usize = 16;
/// How long the start waits for the members' responses, and for the first probe of an app. A member that is starting too
/// does not respond at first.
const RESPONSE_WAIT: Duration = Duration::from_secs(10);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How often a node that is not admitted asks again, unless the members change.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Whether this node may serve. Clones share the verdict.
#[derive(Clone, Debug)]
pub struct Admission {
    verdict: watch::Sender<Verdict>,
    /// `None` if the node has been admitted earlier, or never serves.
    applicant: Option<Applicant>,
}

/// Reports the members that are refused.
#[derive(Debug)]
pub struct Refusals(pub Conditions);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Verdict {
    Undecided,
    Allowed,
    Refused,
}

/// What the agents replicate for an app.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Store {
    Database,
    FurtherDatabase(String),
    Redis,
    Directory(String),
}

/// A node that has not been admitted yet.
#[derive(Clone, Debug)]
struct Applicant {
    file: PathBuf,
    own: BTreeSet<Store>,
    /// The cluster's stores, as far as they are known.
    known: BTreeSet<Store>,
    launches_processes: bool,
    /// Whether the settings have `[app] url`.
    names_app: bool,
    first_seed: Option<HostPort>,
}

/// The result of asking the members once.
struct Poll {
    stores: BTreeSet<Store>,
    asked: usize,
    responded: usize,
}

impl Admission {
    /// Call it before gossip starts. A node is new if gossip has never stored a roster for it.
    ///
    /// # Errors
    /// The data directory cannot be read.
    pub fn open(loaded: &Loaded) -> io::Result<Self> {
        let config = &loaded.config;
        let file = config.node.data_dir.join(FILE_NAME);
        let known = match paths::if_present(fs::read(&file))? {
            Some(json) => Some(serde_json::from_slice(&json).map_err(|error| {
                io::Error::other(format!("{} is corrupt: {error}", file.display()))
            })?),
            None if config.node.is_dormant() || settings::roster_file(config).try_exists()? => None,
            None => {
                save(&file, &BTreeSet::new());
                Some(BTreeSet::new())
            }
        };
        // A witness keeps the file, in case it gets an app later.
        let known = known.filter(|_| !config.node.is_witness() && !config.node.is_dormant());
        let names_app = || {
            let given = loaded.to_own_file().parse::<DocumentMut>();
            given.map_or(true, |given| setting(&given, "app", "url").is_some())
        };
        let applicant = known.map(|known| Applicant {
            file,
            own: Store::of_config(config),
            known,
            launches_processes: config.launches_processes(),
            names_app: names_app(),
            first_seed: config.peer.seeds.first().cloned(),
        });
        let verdict = match applicant {
            Some(_) => Verdict::Undecided,
            None => Verdict::Allowed,
        };
        Ok(Self {
            verdict: watch::Sender::new(verdict),
            applicant,
        })
    }

    /// Waits until this node may launch its app and take visitors.
    pub async fn allowed(&self) {
        self.until(Verdict::Allowed).await;
    }

    /// Waits until this node is refused. After [`Self::allowed`], that lasts until the agent restarts.
    pub async fn refused(&self) {
        self.until(Verdict::Refused).await;
    }

    /// Whether this node is refused now.
    pub(crate) fn is_refused(&self) -> bool {
        *self.verdict.borrow() == Verdict::Refused
    }

    /// Spawn it once the other members have been discovered. `own` is this node's peer address. Never returns.
    pub async fn run(mut self, conditions: Conditions, rpc: Rpc, own: SocketAddr) {
        if let Some(applicant) = self.applicant.take() {
            self.apply(applicant, &conditions, &rpc, own).await;
        }
        std::future::pending::<()>().await;
    }

    /// Returns once the verdict is final.
    async fn apply(
        &self,
        mut applicant: Applicant,
        conditions: &Conditions,
        rpc: &Rpc,
        own: SocketAddr,
    ) {
        let cluster = conditions.cluster();
        let mut members = cluster.watch();
        let began = Instant::now();
        loop {
            members.mark_unchanged();
            let poll = Poll::take(cluster, rpc).await;
            applicant.learn(&poll);
            let before = *self.verdict.borrow();
            let missing = Vec::from_iter(applicant.missing().map(Store::to_string));
            let app = cluster.metadata().app;
            let is_unchecked = !missing.is_empty() && !app.healthy && app.reason.is_none();
            let is_awaited =
                (poll.responded < poll.asked || is_unchecked) && began.elapsed() < RESPONSE_WAIT;
            let has_app = |member: &Member| member.is_self && applicant.has_app(member);
            if !missing.is_empty() && cluster.members().iter().any(has_app) {
                let reason = format!("its settings lack {}", missing.join(", "));
                if before != Verdict::Refused {
                    error!(
                        reason,
                        "this node would serve its own data, so it takes no visitors and launches nothing"
                    );
                }
                let condition = NodeCondition::new(ConditionKind::StoresMissing, reason);
                conditions.report(Observer::Admission, [condition]);
                self.verdict.send_replace(Verdict::Refused);
                if before == Verdict::Allowed {
                    return;
                }
            } else if before == Verdict::Allowed || !is_awaited {
                conditions.report(Observer::Admission, []);
                self.verdict.send_replace(Verdict::Allowed);
                if missing.is_empty()
                    && (poll.is_complete() || applicant.is_founder(cluster, own).await)
                {
                    if let Err(error) = paths::remove_file(&applicant.file) {
                        warn!(%error, "cannot note that this node has all of the cluster's stores");
                    }
                    return;
                }
            }
            sleep(RETRY_INTERVAL).await;
            if !is_awaited {
                let _ = pace::until_tick(POLL_INTERVAL, members.changed()).await;
            }
        }
    }

    async fn until(&self, wanted: Verdict) {
        let mut verdict = self.verdict.subscribe();
        // The wait cannot fail, because `self` holds a sender.
        let _ = verdict.wait_for(|verdict| *verdict == wanted).await;
    }
}

impl Applicant {
    fn missing(&self) -> impl Iterator<Item = &Store> {
        self.known.difference(&self.own)
    }

    fn learn(&mut self, poll: &Poll) {
        let known = poll.known_after(&self.known);
        if known != self.known {
            save(&self.file, &known);
        }
        self.known = known;
    }

    /// A node without an app has no data to serve. `own` is what this node announces.
    fn has_app(&self, own: &Member) -> bool {
        self.launches_processes || own.weight() > 0 && (self.names_app || own.metadata.app.healthy)
    }

    /// Whether this node is alone, and its seeds name no cluster that it has yet to reach.
    async fn is_founder(&self, cluster: &Cluster, own: SocketAddr) -> bool {
        if cluster.members().iter().any(|member| !member.is_self) {
            return false;
        }
        match &self.first_seed {
            Some(seed) => isolation::is_running(seed, cluster, own).await,
            None => true,
        }
    }
}

impl Poll {
    /// Asks the members that serve. Only if there is none do the starting ones count, so that one node's mistake does not
    /// keep out another that joins at the same time.
    async fn take(cluster: &Cluster, rpc: &Rpc) -> Self {
        let members = cluster.members();
        let mut asked = Vec::from_iter(members.iter().filter(|member| {
            !member.is_self
                && member.is_present()
                && !member.metadata.labels.contains_key(WITNESS_LABEL)
        }));
        let serves = |member: &&Member| {
            member.metadata.announced == AnnouncedState::Active
                && member.metadata.app.healthy
                && member.weight() > 0
        };
        if asked.iter().any(serves) {
            asked.retain(serves);
        }
        asked.truncate(ASKED_MAX);
        let mut poll = Self {
            stores: BTreeSet::new(),
            asked: asked.len(),
            responded: 0,
        };
        let calls = asked
            .iter()
            .map(|member| choices::of_member(rpc, member, CALL_TIMEOUT));
        for response in join_all(calls).await {
            match response.and_then(|choices| choices.document()) {
                Ok(settings) => {
                    poll.stores.extend(Store::of_document(&settings));
                    poll.responded += 1;
                }
                Err(error) => debug!(%error, "a member did not report its settings"),
            }
        }
        poll
    }

    fn is_complete(&self) -> bool {
        self.asked > 0 && self.responded == self.asked
    }

    /// Only a complete poll shows that the cluster no longer has a store.
    fn known_after(&self, before: &BTreeSet<Store>) -> BTreeSet<Store> {
        if self.is_complete() {
            self.stores.clone()
        } else {
            &self.stores | before
        }
    }
}

impl Store {
    fn of_config(config: &Config) -> BTreeSet<Self> {
        let mut stores = BTreeSet::new();
        stores.extend(config.database.is_replicated().then_some(Self::Database));
        stores.extend(config.databases.keys().cloned().map(Self::FurtherDatabase));
        stores.extend(config.redis.is_some().then_some(Self::Redis));
        let directories = config.directories.paths.keys();
        stores.extend(directories.cloned().map(Self::Directory));
        stores
    }

    /// Another host's settings cannot be loaded here, because they name its files and accounts.
    fn of_document(settings: &DocumentMut) -> BTreeSet<Self> {
        let mut stores = BTreeSet::new();
        let topology = setting(settings, "database", "topology").and_then(Item::as_str);
        if setting(settings, "database", "url").is_some() && topology != Some("shared") {
            stores.insert(Self::Database);
        }
        stores.extend(names(settings.get("databases")).map(Self::FurtherDatabase));
        stores.extend(setting(settings, "redis", "url").map(|_| Self::Redis));
        let directories = setting(settings, "app", "directories");
        let listed = directories.and_then(Item::as_array).into_iter().flatten();
        let listed = listed.filter_map(|path| Path::new(path.as_str()?).file_name()?.to_str());
        let all = listed.map(str::to_owned).chain(names(directories));
        stores.extend(all.map(Self::Directory));
        stores
    }
}

/// The setting that adds the store.
impl fmt::Display for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Database => f.write_str("a replicated [database]"),
            Self::FurtherDatabase(name) => write!(f, "[databases.{name}]"),
            Self::Redis => f.write_str("[redis]"),
            Self::Directory(name) => write!(f, "{name:?} in [app] directories"),
        }
    }
}

impl Monitored for Refusals {
    fn findings(&self) -> Vec<Finding> {
        let finding = |member: &Member| {
            let mut conditions = self.0.of(member).into_iter();
            let refusal = conditions.find(|own| own.kind == ConditionKind::StoresMissing)?;
            let node = &member.id;
            let fact = format!("{node} takes no visitors, because {}", refusal.reason);
            Some(
                Finding::error(Kind::StoresMissing, fact)
                    .about(node)
                    .cause("the cluster replicates that, and this node's app would use data of its own")
                    .evidence("the node has compared its settings with the members' when it joined")
                    .next(format!(
                        "add that to the settings of {node}, and restart its agent; `basic-agent config show` on another node has the cluster's values. If {node} has no app, set [app] weight = 0, and give it no command or unit"
                    )),
            )
        };
        let members = self.0.cluster().members();
        members.iter().filter_map(finding).collect()
    }

    fn metrics(&self, _: &mut Encoder<'_>) -> fmt::Result {
        Ok(())
    }
}

/// A full disk must not keep the agent from starting, and the verdict of this run does not depend on the file.
fn save(file: &Path, known: &BTreeSet<Store>) {
    let json = serde_json::to_vec(known).map_err(io::Error::from);
    if let Err(error) = json.and_then(|json| atomic::replace(file, &json)) {
        warn!(%error, "cannot note which stores the cluster has");
    }
}

fn setting<'a>(settings: &'a DocumentMut, table: &str, key: &str) -> Option<&'a Item> {
    settings.get(table)?.get(key)
}

/// The keys of an item that is a table.
fn names(item: Option<&Item>) -> impl Iterator<Item = String> {
    let table = item.and_then(Item::as_table_like).into_iter();
    table.flat_map(|table| table.iter().map(|(name, _)| name.to_owned()))
}

#[cfg(test)]
mod tests {
    use basic_agent_config::Sources;

    use super::*;

    fn load(directory: &Path, settings: &str) -> Loaded {
        let file = directory.join("agent.toml");
        let text = format!("[node]\ndata_dir = {directory:?}\n{settings}");
        fs::write(&file, text).unwrap();
        let sources = Sources {
            file: Some(file),
            ..Sources::default()
        };
        Config::load(&sources).unwrap()
    }

    #[test]
    fn a_member_reports_the_stores_that_it_has() {
        use Store::{Database, Directory, Redis};
        let directory = tempfile::tempdir().unwrap();
        let database = "[database]\nurl = 'postgres://app@127.0.0.1/app'\ntopology";
        let uploads = || vec![Directory("uploads".to_owned())];
        for (settings, expected) in [
            (String::new(), vec![]),
            (format!("{database} = 'shared'"), vec![]),
            (format!("{database} = 'per-node'"), vec![Database]),
            (
                "[redis]\nurl = 'redis://127.0.0.1:6379'\ndata_dir = '/srv/redis'".to_owned(),
                vec![Redis],
            ),
            ("[app]\ndirectories = ['/srv/uploads/']".into(), uploads()),
            ("[app]\ndirectories.uploads = '/srv/a'".into(), uploads()),
        ] {
            let loaded = load(directory.path(), &settings);
            let expected = BTreeSet::from_iter(expected);
            assert_eq!(Store::of_config(&loaded.config), expected, "{settings}");
            let reported = loaded.to_own_file().parse().unwrap();
            assert_eq!(Store::of_document(&reported), expected, "{settings}");
        }
        let further = "[databases.queue]\nurl = 'postgres://127.0.0.1:5433/queue'";
        assert_eq!(
            Store::of_document(&further.parse().unwrap()),
            [Store::FurtherDatabase("queue".to_owned())].into()
        );
    }

    #[test]
    fn a_silent_member_never_counts_as_one_without_stores() {
        let before = BTreeSet::from([Store::Redis]);
        let known = |asked, responded| {
            let poll = Poll {
                stores: BTreeSet::new(),
                asked,
                responded,
            };
            poll.known_after(&before)
        };
        assert_eq!(known(0, 0), before);
        assert_eq!(known(2, 1), before);
        assert_eq!(known(2, 2), BTreeSet::new());
    }

    #[test]
    fn a_node_is_checked_until_it_is_admitted_and_a_former_member_is_not() {
        let directory = tempfile::tempdir().unwrap();
        let loaded = load(directory.path(), "");
        let verdict = || *Admission::open(&loaded).unwrap().verdict.borrow();
        assert_eq!(verdict(), Verdict::Undecided);
        fs::write(settings::roster_file(&loaded.config), "").unwrap();
        assert_eq!(verdict(), Verdict::Undecided);
        fs::remove_file(directory.path().join(FILE_NAME)).unwrap();
        assert_eq!(verdict(), Verdict::Allowed);
    }
}
