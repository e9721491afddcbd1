//! Compares the app's code and settings files between the nodes, and reports a difference that lasts.
//!
//! Hashes travel only between agents, under a key that is new at each start of the one that asks, and are never shown.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use basic_agent_app::CALL_TIMEOUT;
use basic_agent_cluster::conditions::{Conditions, Observer};
use basic_agent_cluster::instrumentation::{Encoder, Monitored};
use basic_agent_cluster::rpc::Rpc;
use basic_agent_cluster::writer::Writer;
use basic_agent_config::Loaded;
use basic_agent_mirror::node::Mirror;
use basic_agent_types::candidacy::{ConditionKind, NodeCondition};
use basic_agent_types::finding::{Finding, Kind};
use basic_membership::Cluster;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::deploy::Deployments;
use crate::files::Files;
use crate::scans::Scan;
use crate::scans::files::Hashes;
use crate::scans::tasks::Tasks;

const METHOD: &str = "app.fingerprint.1";
/// The time between comparisons, for every three nodes.
const INTERVAL: Duration = Duration::from_secs(8);
/// The names of the web server's files begin with this, and every fingerprint has this name itself.
const WEB_SERVER: &str = "/web server";
/// Likewise for the further sources. An agent that compares those in a directory has the directory's name.
///
/// Upgrade from 0.2.0: that release compares these names, so the further sources cannot join the other files yet.
const FURTHER: &str = "/further files:";
/// The files that a finding names.
const NAMED_MAX: usize = 3;
/// Each agent asks with a new key after a restart.
const SUMMARIES_MAX: usize = 64;

/// What the comparison works with.
pub struct Parts {
    /// `[app] dismiss` can be reloaded.
    pub settings: watch::Receiver<Loaded>,
    /// The membership.
    pub cluster: Cluster,
    /// Reaches the other nodes.
    pub rpc: Rpc,
    /// Its node has the code that counts.
    pub writer: Writer,
    /// During one, a difference is no fault.
    pub deployments: Arc<Deployments>,
    /// Knows the web server's files, which are part of the app.
    pub site: Arc<basic_agent_site::watch::SiteWatch>,
    /// A shared file may be meant to differ, and its delivery reports an edit by hand.
    pub files: Files,
    /// Learns whether this node's code differs.
    pub conditions: Conditions,
    /// One that copies the whole server reports by itself how a host differs, and knows which changes are on their way.
    pub mirror: Option<Arc<Mirror>>,
}

/// This node's fingerprint, and the differences that it has found.
pub struct Fingerprints {
    parts: Parts,
    key: [u8; 32],
    last: Mutex<Last>,
    differences: Mutex<Vec<Difference>>,
}

#[derive(Default)]
struct Last {
    scan: Arc<Scan>,
    of_web_server: BTreeMap<PathBuf, blake3::Hash>,
    /// Those of both, and of the tasks.
    hashes: Arc<Hashes>,
    /// The summary of `hashes` under each key that has been asked for.
    summaries: BTreeMap<[u8; 32], String>,
}

#[derive(Serialize, Deserialize)]
struct Request {
    key: [u8; 32],
    /// Without this, the response has only the summary.
    lists_files: bool,
}

#[derive(Default, Serialize, Deserialize)]
struct Fingerprint {
    /// `None` if no file is known.
    summary: Option<String>,
    files: BTreeMap<String, String>,
}

#[derive(Clone)]
struct Difference {
    node: String,
    reference: String,
    files: Vec<PathBuf>,
}

impl Fingerprints {
    /// Also begins to serve other agents' calls.
    pub fn new(parts: Parts) -> Arc<Self> {
        let this = Arc::new(Self {
            parts,
            key: rand::random(),
            last: Mutex::default(),
            differences: Mutex::default(),
        });
        let asked = Arc::downgrade(&this);
        this.parts.rpc.handle(METHOD, move |request| {
            let this = asked.upgrade();
            async move {
                Ok(this
                    .ok_or("the agent is stopping")?
                    .fingerprint(request)
                    .await)
            }
        });
        this
    }

    /// Never returns.
    pub async fn run(self: Arc<Self>) {
        let mut before = Vec::new();
        let mut examined = Arc::default();
        loop {
            let thirds = self.parts.cluster.members().iter().count().div_ceil(3);
            sleep(INTERVAL * u32::try_from(thirds).unwrap_or(u32::MAX).max(1)).await;
            let deployments = &self.parts.deployments;
            self.hashes().await;
            let scan = self.last.lock().scan.clone();
            // A deployed tag is in no scan.
            if !Arc::ptr_eq(&scan, &examined) || deployments.scans.tagged_project().is_some() {
                deployments
                    .look_for_changes(deployments.scans.usual_age())
                    .await;
                examined = scan;
            }
            let is_mirrored = self
                .parts
                .mirror
                .as_deref()
                .is_some_and(Mirror::has_whole_server);
            let is_due =
                !is_mirrored && !deployments.is_in_progress() && !self.hashes().await.is_empty();
            let (found, has_match) = if is_due {
                self.compare().await
            } else {
                (Vec::new(), false)
            };
            let has_lasted = |now: &&Difference| {
                before
                    .iter()
                    .any(|earlier: &Difference| earlier.node == now.node)
            };
            let lasting = Vec::from_iter(found.iter().filter(has_lasted).cloned());
            let own = self.parts.cluster.identity().id.as_str();
            // If no standby has the writer's code, none would be a better successor.
            let differs = lasting
                .iter()
                .find(|difference| difference.node == own && has_match);
            let condition = differs.map(
                |Difference {
                     reference, files, ..
                 }| {
                    let reason = format!(
                        "its {} differs from that on {reference}",
                        files[0].display()
                    );
                    NodeCondition::new(ConditionKind::CodeDiffers, reason)
                },
            );
            self.parts.conditions.report(Observer::Code, condition);
            *self.differences.lock() = lasting;
            before = found;
        }
    }

    /// Also returns whether any node has the reference's files.
    async fn compare(&self) -> (Vec<Difference>, bool) {
        let mut request = Request {
            key: self.key,
            lists_files: false,
        };
        let responses = self
            .parts
            .rpc
            .call_all::<Fingerprint>(METHOD, &request, CALL_TIMEOUT)
            .await;
        let summaries = responses
            .into_iter()
            .filter_map(|(node, response)| Some((node.to_string(), response.ok()?.summary?)));
        let summaries = BTreeMap::from_iter(summaries);
        let writer = self.parts.writer.status().status.report.writer;
        let Some(reference) = reference(&summaries, writer.as_deref()) else {
            return (Vec::new(), false);
        };
        request.lists_files = true;
        let mut theirs = None;
        let mut differences = Vec::new();
        for node in summaries
            .keys()
            .filter(|node| summaries[*node] != summaries[reference])
        {
            if theirs.is_none() {
                theirs = self.files_of(reference, &request).await;
            }
            let Some((theirs, own)) = theirs.as_ref().zip(self.files_of(node, &request).await)
            else {
                continue;
            };
            let files = self.differing(theirs, &own);
            if !files.is_empty() {
                differences.push(Difference {
                    node: node.clone(),
                    reference: reference.to_owned(),
                    files,
                });
            }
        }
        let has_match = differences.len() + 1 < summaries.len();
        (differences, has_match)
    }

    fn tasks(&self) -> Tasks {
        Tasks::of(&self.parts.settings.borrow())
    }

    async fn files_of(&self, node: &str, request: &Request) -> Option<BTreeMap<String, String>> {
        let members = self.parts.cluster.members();
        let member = members.iter().find(|member| member.id.as_str() == node)?;
        let response = self
            .parts
            .rpc
            .call::<Fingerprint>(member, METHOD, request, CALL_TIMEOUT)
            .await;
        Some(response.ok()?.files)
    }

    /// The paths on this host of the files that differ and are not dismissed.
    fn differing(
        &self,
        one: &BTreeMap<String, String>,
        other: &BTreeMap<String, String>,
    ) -> Vec<PathBuf> {
        let directory = self.last.lock().scan.directory.clone();
        let dismissed = self.parts.deployments.scans.dismissed();
        let managed = self.parts.files.managed_paths();
        let resolved = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let managed = BTreeSet::from_iter(managed.iter().map(|path| resolved(path)));
        let names = BTreeSet::from_iter(one.keys().chain(other.keys()));
        let differing = names
            .into_iter()
            .filter(|name| one.get(*name) != other.get(*name) && is_comparable(name, one, other));
        let paths = differing.map(|name| directory.join(without_prefix(name)));
        paths
            .filter(|path| !dismissed.iter().any(|entry| path.starts_with(entry)))
            .filter(|path| managed.is_empty() || !managed.contains(&resolved(path)))
            .collect()
    }

    async fn fingerprint(&self, request: Request) -> Fingerprint {
        if self.hashes().await.is_empty() {
            return Fingerprint::default();
        }
        let Last {
            hashes, summaries, ..
        } = &mut *self.last.lock();
        if summaries.len() >= SUMMARIES_MAX {
            summaries.clear();
        }
        let summary = summaries.entry(request.key).or_insert_with(|| {
            let mut summary = blake3::Hasher::new_keyed(&request.key);
            for (name, hash) in hashes.iter() {
                summary.update(name.as_bytes()).update(hash.as_bytes());
            }
            summary.finalize().to_string()
        });
        let keyed = |(name, hash): (&String, &blake3::Hash)| {
            (
                name.clone(),
                blake3::keyed_hash(&request.key, hash.as_bytes()).to_hex()[..16].to_owned(),
            )
        };
        Fingerprint {
            summary: Some(summary.clone()),
            files: if request.lists_files {
                hashes.iter().map(keyed).collect()
            } else {
                BTreeMap::new()
            },
        }
    }

    async fn hashes(&self) -> Arc<Hashes> {
        let scans = &self.parts.deployments.scans;
        let scanned = scans.at_most(scans.usual_age()).await;
        let of_web_server = self.parts.site.digests();
        let mut last = self.last.lock();
        // After a failed scan the last one stands. A part of a scan would hide a difference or invent one.
        if let Ok(scan) = scanned
            && (!Arc::ptr_eq(&scan, &last.scan) || of_web_server != last.of_web_server)
        {
            let mut hashes = scan.hashes.clone();
            let named =
                |(path, hash): (PathBuf, _)| (format!("{WEB_SERVER}{}", path.display()), hash);
            hashes.extend(of_web_server.clone().into_iter().map(named));
            hashes.extend(further(&scan));
            // A node that knows no file of the app takes no part in the comparison.
            if !hashes.is_empty() {
                self.tasks().add_to(&mut hashes);
                let directories = scan
                    .replicated
                    .iter()
                    .map(|directory| directory.display().to_string());
                let markers = directories.chain([".".to_owned()]);
                let markers = markers.map(|directory| format!("{FURTHER}{directory}"));
                let markers = markers.chain([WEB_SERVER.to_owned()]);
                hashes.extend(markers.map(|marker| (marker, blake3::hash(b""))));
            }
            *last = Last {
                scan,
                of_web_server,
                hashes: Arc::new(hashes),
                summaries: BTreeMap::new(),
            };
        }
        last.hashes.clone()
    }
}

/// Templates, and the code in replicated directories. An `.sql` file is too often a dump that only one host has.
fn further(scan: &Scan) -> impl Iterator<Item = (String, blake3::Hash)> {
    let files = scan.further.iter();
    let files = files.filter(|(name, _)| !name.ends_with(".sql"));
    files.map(|(name, hash)| {
        let path = Path::new(".").join(name);
        (format!("{FURTHER}{}", path.display()), *hash)
    })
}

/// The file's name in the scan.
fn without_prefix(name: &str) -> &str {
    match name.strip_prefix(FURTHER) {
        Some(name) => name.strip_prefix("./").unwrap_or(name),
        None => name.strip_prefix(WEB_SERVER).unwrap_or(name),
    }
}

/// A file outside the app's directory that only one node knows may just have another path there. So both must know it, or
/// a directory above it.
fn is_comparable(
    name: &str,
    one: &BTreeMap<String, String>,
    other: &BTreeMap<String, String>,
) -> bool {
    let path = Path::new(name);
    let mut places = path.ancestors().filter_map(Path::to_str);
    path.is_relative() || places.any(|place| one.contains_key(place) && other.contains_key(place))
}

/// The writer, or else the first node of the most common fingerprint.
fn reference<'a>(summaries: &'a BTreeMap<String, String>, writer: Option<&str>) -> Option<&'a str> {
    let rank = |node: &&String| {
        let alike = summaries
            .values()
            .filter(|summary| **summary == summaries[*node]);
        (Some(node.as_str()) == writer, alike.count())
    };
    summaries.keys().rev().max_by_key(rank).map(String::as_str)
}

impl Monitored for Fingerprints {
    fn findings(&self) -> Vec<Finding> {
        let finding = |difference: &Difference| {
            let Difference {
                node,
                reference,
                files,
            } = difference;
            let mut named = Vec::from_iter(
                files
                    .iter()
                    .take(NAMED_MAX)
                    .map(|file| file.display().to_string()),
            );
            if files.len() > NAMED_MAX {
                named.push(format!("and {} more", files.len() - NAMED_MAX));
            }
            let (cause, next) = if self.tasks().file.as_ref() == files.first() {
                (
                    "they have different [jobs] or [services], and one that the writer lacks runs nowhere",
                    "give every node the same [jobs] and [services], as `basic-agent configure` does",
                )
            } else if self.parts.site.is_configuration(&files[0]) {
                (
                    "the hosts' web servers have different sites",
                    "if the agent serves the site's ports, run `sudo basic-agent configure --public` on the writer, which copies its sites to all hosts; otherwise copy the file, and reload the web server. If it is meant to differ, add its path to [app] dismiss",
                )
            } else {
                (
                    "a release or a change of a file has not reached every host",
                    "bring all hosts to one version, as `basic-agent deploy VERSION` does. If a file is meant to differ, add its path to [app] dismiss",
                )
            };
            Finding::warning(
                Kind::AppCodeDiffers,
                format!(
                    "the app on {node} differs from that on {reference} in {}",
                    named[0]
                ),
            )
            .about(node)
            .subject(files[0].display())
            .cause(cause)
            .evidence(format!("changed, added or missing: {}", named.join(", ")))
            .next(next)
        };
        self.differences.lock().iter().map(finding).collect()
    }

    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        let count = self.differences.lock().len();
        encoder.gauge(
            "app_code_differs",
            "Nodes whose code or settings files differ from the writer's.",
            count,
        )
    }
}

impl fmt::Debug for Fingerprints {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Fingerprints").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_file_counts_only_where_both_nodes_look_for_it() {
        let node = |names: &[&str]| {
            let names = names.iter().map(|name| format!("{FURTHER}{name}"));
            BTreeMap::from_iter(names.map(|name| (name, String::new())))
        };
        let complete = node(&[".", "./views/a.twig", "/srv/config", "/srv/config/db.php"]);
        let missing = |other: &[&str]| {
            let other = node(other);
            let names = complete.keys().filter(|name| !other.contains_key(*name));
            let names = names.filter(|name| is_comparable(name, &complete, &other));
            Vec::from_iter(names.map(|name| without_prefix(name)))
        };
        let both = ["views/a.twig", "/srv/config/db.php"];
        assert_eq!(missing(&[".", "/srv/config"]), both);
        assert_eq!(missing(&[".", "/elsewhere/config"]), ["views/a.twig"]);
        assert!(missing(&[]).is_empty());
    }

    #[test]
    fn the_writer_or_else_the_majority_is_the_reference() {
        let pairs = [("n1", "old"), ("n2", "new"), ("n3", "new")];
        let summaries =
            BTreeMap::from(pairs.map(|(node, summary)| (node.to_owned(), summary.to_owned())));
        assert_eq!(reference(&summaries, Some("n1")), Some("n1"));
        assert_eq!(reference(&summaries, Some("n4")), Some("n2"));
        assert_eq!(reference(&summaries, None), Some("n2"));
    }
}
