//! Plans the hosts in `tests/snapshots`, which `scripts/soak snapshots` records. `UPDATE_PLANS=1` rewrites their plans.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use basic_os::host::facts::observe;
use flate2::read::GzDecoder;

use super::*;

/// Each report with the file of its expected plan.
fn recorded() -> Vec<(PathBuf, Report)> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../tests/snapshots");
    let read = |path: PathBuf| {
        let text = io::read_to_string(GzDecoder::new(File::open(&path).unwrap())).unwrap();
        (
            path.with_extension("").with_extension("plan"),
            serde_json::from_str(&text).unwrap(),
        )
    };
    let all = Vec::from_iter(
        basic_os::host::listing::matching(&directory.join("*.json.gz"))
            .into_iter()
            .map(read),
    );
    assert!(!all.is_empty());
    all
}

fn plan(report: &Report, facts: Snapshot) -> Result<Vec<String>> {
    let (described, facts) = facts.replay(|| describe(&report.settings));
    conclude(described, &facts)
}

#[test]
fn each_recorded_host_gets_its_plan() {
    for (path, report) in recorded() {
        let lines =
            plan(&report, report.facts.clone()).unwrap_or_else(|error| panic!("{path:?}: {error}"));
        let text = lines.join("\n") + "\n";
        if std::env::var_os("UPDATE_PLANS").is_some() {
            fs::write(&path, &text).unwrap();
        }
        assert_eq!(text, fs::read_to_string(&path).unwrap(), "{path:?}");
    }
}

/// It takes a few facts of each kind from the smallest host that has such. `UNKNOWN_FACTS` sets how many.
#[test]
fn an_unknown_fact_never_gives_another_plan() {
    let wanted: usize = std::env::var("UNKNOWN_FACTS").map_or(4, |it| it.parse().unwrap());
    let mut reports = recorded();
    reports.sort_by_key(|(_, it)| it.facts.questions().count());
    let mut refusals = BTreeMap::<&str, usize>::new();
    for (path, report) in &reports {
        let questions = Vec::from_iter(
            report
                .facts
                .questions()
                .map(|it| (it.split(' ').next().unwrap(), it)),
        );
        for alike in questions.chunk_by(|one, other| one.0 == other.0) {
            if refusals
                .get(alike[0].0)
                .is_some_and(|count| *count >= wanted.min(alike.len()))
            {
                continue;
            }
            for (kind, question) in alike.iter().step_by(alike.len().div_ceil(wanted)) {
                match plan(report, report.facts.clone().without(question)) {
                    Err(Error::Refused { .. } | Error::Refusals(_)) => {
                        *refusals.entry(kind).or_default() += 1;
                    }
                    // The plan no longer needs this fact.
                    other => assert_eq!(
                        other.unwrap().join("\n") + "\n",
                        fs::read_to_string(path).unwrap(),
                        "{question}"
                    ),
                }
            }
        }
    }
    for kind in [
        "units",
        "properties",
        "processes",
        "sockets",
        "entries",
        "text",
        "sql",
        "redis",
    ] {
        assert!(
            refusals.contains_key(kind),
            "no unknown fact of the kind {kind} was refused"
        );
    }
}

#[test]
fn a_fact_that_is_denied_or_dismissed_gives_a_warning() {
    let failing = |kind: io::ErrorKind| {
        take(|| observe::<()>("file", || Err(Unknown::new("/mnt/a", &kind.into())))).1
    };
    let stale = failing(io::ErrorKind::StaleNetworkFileHandle);
    assert!(judge(&stale, &|_| false).is_err());
    assert!(
        judge(&stale, &|it| it == "unknown:/mnt/a")
            .unwrap()
            .is_some()
    );
    assert!(
        judge(&failing(io::ErrorKind::PermissionDenied), &|_| false)
            .unwrap()
            .is_some()
    );
    assert_eq!(judge(&Snapshot::default(), &|_| false).unwrap(), None);
}

/// A direct read would escape the snapshot, so its failure could make the plan smaller in silence.
#[test]
fn a_plan_reads_files_only_as_facts() {
    const DIRECT: [&str; 9] = [
        "fs::",
        "File::open",
        "paths::read",
        "paths::open",
        ".exists()",
        ".is_dir()",
        ".is_file()",
        ".canonicalize(",
        "metadata()",
    ];
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    for pattern in [
        "plan/*.rs",
        "plan/compose/*.rs",
        "public/decide.rs",
        "public/passthrough.rs",
        "public/web.rs",
    ] {
        let files = basic_os::host::listing::matching(&source.join(pattern));
        assert!(!files.is_empty(), "{pattern}");
        for path in files {
            let text = fs::read_to_string(&path).unwrap();
            let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
            let found = DIRECT.iter().find(|call| code.contains(*call));
            assert_eq!(found, None, "use basic_os::host::files in {path:?}");
        }
    }
}
