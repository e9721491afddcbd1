//! Turns the inventory into warnings. Each has the subject that dismisses it.

use std::path::{Path, PathBuf};

use basic_agent_cluster::advice::configure;
use basic_agent_types::finding::{Finding, Kind};
use basic_os::host::files::PathFacts as _;
use tracing::warn;

use super::ledger::OPEN_MAX;
use super::{Inventory, Obstacle, Verdict};
use crate::inspect::findings::unreplicated;
use crate::inspect::unmanaged::advice_for_directory;
use crate::update;

const CODE_CAUSE: &str =
    "a change on one host reaches all others within seconds, so a broken release breaks every node";
const NARROW: &str = "in [app] directories, replace it with the directories that hold the app's data, with `sudo basic-agent configure`";

impl Inventory {
    /// A warning for each open place, except for those whose file `is_reported` otherwise.
    pub(crate) fn open_findings(&self, is_reported: &dyn Fn(&Path) -> bool) -> Vec<Finding> {
        let places = (self.reported_places().into_iter())
            .filter(|(_, sighting)| !is_reported(&sighting.file));
        let mut findings = Vec::from_iter(self.ledger.is_full().then(|| {
            unreplicated(format!(
                "what the app has beyond the first {OPEN_MAX} places"
            ))
            .subject("inventory")
            .evidence("the list of its places is full")
            .next("replicate the directories above those places, or delete their files")
        }));
        findings.extend(places.map(|(place, sighting)| {
            let kind = if basic_os::host::names::file_name(place).starts_with('*') {
                "set of files"
            } else if place.is_directory() || place != sighting.file {
                "directory"
            } else {
                "file"
            };
            let finding = unreplicated(format!("the app's {kind} {}", place.display()))
                .subject(place.display())
                .evidence(sighting.to_string())
                .next(self.advice(place, &sighting.file));
            match self.verdicts.get(&sighting.file) {
                Some(Verdict::Delayed(obstacle)) => delayed(finding, obstacle),
                _ => finding,
            }
        }));
        findings
    }

    fn advice(&self, place: &Path, file: &Path) -> String {
        if self.covered.takes_for_code(file) {
            "remove it from [app] ignore with `sudo basic-agent configure`".to_owned()
        } else if super::is_temporary(place) && !place.is_present() {
            "let the app keep those files outside /tmp and /var/tmp, which the system empties, and replicate that directory".to_owned()
        } else if let Some(link) = release_link(place) {
            format!(
                "it is in the release to which {} leads now, so the next release would not have it. Move it to a directory outside the releases, link to that from each release, and replicate that directory",
                link.display()
            )
        } else if place.is_directory() {
            advice_for_directory(place)
        } else {
            let command = configure("--add", "app.directories=DIRECTORY");
            format!(
                "let the app keep it in a directory without code or other programs' files, and add that to [app] directories with {command}"
            )
        }
    }

    /// A warning for each replicated directory that holds the app's code, or to which the last deployment has written.
    pub(crate) fn code_findings(&self) -> Vec<Finding> {
        let warning = |directory: &Path, fact: String| {
            Finding::warning(Kind::CodeReplicated, fact)
                .cause(CODE_CAUSE)
                .subject(format!("code:{}", directory.display()))
        };
        let mut findings = Vec::new();
        for (directory, proof) in &self.replicated_code {
            let fact = format!(
                "the replicated directory {} holds the app's code",
                directory.display()
            );
            let top = proof
                .file
                .ancestors()
                .find(|ancestor| ancestor.parent() == Some(directory));
            let name = top.and_then(Path::file_name).unwrap_or_default().display();
            let ignore = configure("--add", &format!("app.ignore=/{name}"));
            let next = format!(
                "{NARROW}. Or, if no replicated directory has data under the name {name}, run {ignore}"
            );
            findings.push(
                warning(directory, fact)
                    .evidence(proof.to_string())
                    .next(next),
            );
        }
        let deployed = update::replicated(&self.data_dir).inspect_err(
            |error| warn!(%error, "cannot read where the last deployment has written"),
        );
        for (directory, file) in deployed.into_iter().flatten() {
            let is_new = self
                .replicated_code
                .iter()
                .all(|(known, _)| *known != directory);
            if is_new && self.covered.directory_of_file(&file).is_some() {
                let fact = format!(
                    "a deployment has written to the replicated directory {}",
                    directory.display()
                );
                let evidence = format!("[deploy] update has written {}", file.display());
                let next = format!("change the script so that it writes elsewhere; or, {NARROW}");
                findings.push(warning(&directory, fact).evidence(evidence).next(next));
            }
        }
        findings
    }
}

/// Completes the finding about a written place that the cluster cannot adopt.
fn delayed(finding: Finding, obstacle: &Obstacle) -> Finding {
    let consequence = match obstacle {
        Obstacle::HostsOwn => "so a failover loses it",
        _ => "so only the mirror copies it, and a failover can lose its last changes",
    };
    let finding = finding.cause(format!("{obstacle}, {consequence}"));
    match obstacle {
        Obstacle::NoPageReplication => {
            finding.next("move its tables to the database of [database] url")
        }
        Obstacle::NotInWalMode => finding.next("set that program to use WAL mode"),
        Obstacle::OpenStore => finding.next("let the app use SQLite or a database server"),
        _ => finding,
    }
}

/// The link that selects the release in which a path lies, as `current` does beside `releases/42`.
pub(crate) fn release_link(path: &Path) -> Option<PathBuf> {
    path.ancestors().skip(1).find_map(|release| {
        let mut links = release
            .ancestors()
            .skip(1)
            .take(2)
            .map(|ancestor| ancestor.join("current"));
        links.find(|link| link.is_link() && link.resolved().is_some_and(|target| target == release))
    })
}
