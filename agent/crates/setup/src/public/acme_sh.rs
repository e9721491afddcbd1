//! Lets acme.sh renew the site's certificates on whichever host is the writer.
//!
//! Its home has the program, the accounts and the certificates, and `--install-cert` copies those to other directories.
//! The cluster replicates all of them, and the crontab line becomes a job.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use basic_agent_config::Config;
use basic_agent_mirror::inspect::crontab::{self, Line, Task};
use basic_agent_site::front::text::Text;
use basic_agent_site::renewal::{ACME_SH, assignments, words};
use basic_os::atomic::directory_of;
use basic_os::host::listing::{entries, matching};
use toml_edit::Array;

use super::configuration::Configuration;
use super::decide::Decided;
use super::install::Source;
use crate::error::{Refusal, Result, about};
use crate::steps::{CommentOut, Step};

/// With this in `[app] dismiss`, acme.sh stays as it is.
const DISMISSAL: &str = "acme.sh";
/// The host's packages keep files of their own in these.
const SHARED: [&str; 4] = [
    "/etc/ssl/certs",
    "/etc/ssl/private",
    "/etc/pki/tls/certs",
    "/etc/pki/tls/private",
];

/// Returns the web server's files that acme.sh renews in the cluster from now on.
pub(super) fn decide(
    decided: &mut Decided,
    settings: &Config,
    configuration: &Configuration,
) -> Result<BTreeSet<PathBuf>> {
    let lines = crontab::all();
    let line = lines.iter().find(|line| home_in(line).is_some());
    let home = settings
        .directories
        .paths
        .get(ACME_SH)
        .cloned()
        .or(line.and_then(home_in));
    let Some(home) = home.filter(|_| !settings.dismiss.iter().any(|entry| entry == DISMISSAL))
    else {
        return Ok(BTreeSet::new());
    };
    let mut installed = BTreeSet::new();
    let mut problems = Vec::new();
    for file in matching(&home.join("*/*.conf")) {
        for (key, value) in assignments(&Text::read(&file).map_err(about(&file))?.text) {
            if key.starts_with("Le_Real") && value.starts_with('/') {
                installed.insert(PathBuf::from(value));
            }
        }
    }
    let mut renewed = configuration.secrets();
    renewed.retain(|path| path.starts_with(&home) || installed.contains(path));
    if renewed.is_empty() {
        return Ok(renewed);
    }
    let is_replicated = |path: &Path| {
        path.starts_with(&home)
            || settings
                .directories
                .paths
                .values()
                .any(|top| path.starts_with(top))
    };
    let directories = BTreeSet::from_iter(
        renewed
            .iter()
            .filter(|path| !is_replicated(path))
            .map(|path| directory_of(path)),
    );
    for directory in directories
        .iter()
        .filter(|directory| !has_only_certificates(directory))
    {
        problems.push((format!("acme.sh installs a certificate in {}, which has other files too, so its renewals cannot be replicated", directory.display()), "give the certificate a directory of its own with `acme.sh --install-cert`, and name that in the site"));
    }
    if !problems.is_empty() {
        for (what, next) in problems {
            // A running cluster must still be able to change its sites.
            if settings.is_public() {
                decided.notes.push(format!("{what}; {next}"));
            } else {
                decided.obstacles.extend(vec![Refusal::new(
                    what,
                    format!("{next}. To renew it yourself, add {DISMISSAL} to [app] dismiss"),
                )]);
            }
        }
        return Ok(BTreeSet::new());
    }
    decided.replicate(
        settings,
        ACME_SH,
        &home,
        "it holds acme.sh and its certificates",
    )?;
    decided.add(&["app", "dismiss"], format!("code:{}", home.display()))?;
    let names = (1..usize::MAX)
        .map(|number| format!("{ACME_SH}-{number}"))
        .filter(|name| !settings.directories.paths.contains_key(name));
    for (directory, name) in directories.into_iter().zip(names) {
        decided.replicate(
            settings,
            &name,
            directory,
            "acme.sh installs the site's certificates there",
        )?;
    }
    if let Some(line @ Line { task: Ok(task), .. }) = line {
        decided.set(
            &["jobs", ACME_SH, "command"],
            Array::from_iter(["/bin/sh", "-c", &script(task)]),
        )?;
        decided.set(&["jobs", ACME_SH, "schedule"], &task.schedule)?;
        decided.set(&["jobs", ACME_SH, "user"], &line.user)?;
        decided.set(&["jobs", ACME_SH, "working_dir"], "/")?;
        decided.found(
            "job",
            format!("{ACME_SH}: {}, on the writer", line.place()),
            "it renews the certificates, and every node serves them",
        );
    }
    Ok(renewed)
}

/// Comments out this host's crontab lines for the replicated home.
pub(super) fn steps(settings: &Config, source: Source) -> Vec<Step> {
    let Some((job, home)) = settings
        .jobs
        .get(ACME_SH)
        .zip(settings.directories.paths.get(ACME_SH))
    else {
        return Vec::new();
    };
    // The plan of a joining host has the lines that equal a job already.
    let is_planned = |line: &Line| {
        matches!(source, Source::Joining { .. })
            && line
                .task
                .as_ref()
                .is_ok_and(|task| job.command.words().last() == Some(&script(task)))
    };
    let lines = crontab::all()
        .into_iter()
        .filter(|line| home_in(line).as_ref() == Some(home) && !is_planned(line));
    lines
        .map(
            |Line {
                 file, number, text, ..
             }| Step::CommentOut(CommentOut { file, number, text }),
        )
        .collect()
}

/// `uninstall` recognises a job that has come from a crontab by this form.
fn script(task: &Task) -> String {
    format!("umask 022; {}", task.command)
}

/// The directory of acme.sh's settings, if this line runs its renewals.
fn home_in(line: &Line) -> Option<PathBuf> {
    let words = words(&line.task.as_ref().ok()?.command);
    let renews = words.iter().any(|word| word.ends_with("acme.sh"))
        && words.iter().any(|word| word == "--cron");
    let value = |flag: &str| words.iter().skip_while(|word| *word != flag).nth(1);
    value("--config-home")
        .or(value("--home"))
        .filter(|home| renews && home.starts_with('/'))
        .map(PathBuf::from)
}

fn has_only_certificates(directory: &Path) -> bool {
    let is_certificate = |path: &PathBuf| {
        matches!(
            path.extension().and_then(|end| end.to_str()),
            Some("pem" | "key" | "crt" | "cer" | "cert" | "csr")
        )
    };
    !SHARED.map(Path::new).contains(&directory) && entries(directory).iter().all(is_certificate)
}
