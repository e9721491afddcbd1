//! A standby site: one host that applies another cluster's continuous backup as it grows, until it is promoted.
//!
//! Its agent runs without an app, a database, jobs or backups. A promotion puts the data in place and stops that agent,
//! and the process then starts again as an ordinary node. The two sites share only the storage.
//!
//! - `files`: what the site keeps in the data directory.
//! - `follower`: downloads and applies the backup, and carries out the promotion.
//! - `replica`: the log of one database server, as far as it is applied.
//! - `watchdog`: gives up on a storage that hangs.

mod files;
mod follower;
mod replica;
mod watchdog;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use basic_agent_cluster::instrumentation::{Encoder, Monitored};
use basic_agent_config::{Config, Sources};
use basic_agent_types::finding::{Finding, Kind};
use basic_agent_types::{duration_ms, restore};
use basic_directories::Directories;
use jiff::Timestamp;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;

pub use files::StandbyFiles;
use follower::Follower;

/// A site that is further behind reports that.
const LAG_MAX: Duration = Duration::from_secs(60);

/// The handle of the follower.
#[derive(Debug)]
pub struct StandbySite {
    place: String,
    progress: watch::Receiver<Progress>,
    promotions: mpsc::Sender<Promotion>,
}

/// Why a site was not promoted. It goes on following.
#[derive(Debug, thiserror::Error)]
#[error("{cause}; nothing was changed")]
pub struct Refusal {
    pub cause: String,
    pub next: &'static str,
}

#[derive(Clone, Debug, Default)]
struct Progress {
    moment: Option<Timestamp>,
    has_all_stored: bool,
    is_copying: bool,
    error: Option<String>,
    /// The other site has other jobs, services, routes or sinks than at the set-up.
    is_outdated: bool,
    /// Why the last download of what the log lacks has failed. A promotion needs that too.
    refresh_error: Option<String>,
    /// Why the mirror's newest code and settings are not installed.
    code_error: Option<String>,
    /// What this host lacks of the other site's system.
    shortcomings: Vec<String>,
    /// See [`restore::StandbySite::ended_cleanly`].
    ended_cleanly: Option<bool>,
    omitted: Vec<String>,
}

#[derive(Debug)]
struct Promotion {
    force: bool,
    outcome: oneshot::Sender<Result<(), Refusal>>,
}

impl StandbySite {
    /// Also returns the task that follows the backup, for as long as the agent runs.
    pub fn open(
        data_dir: &Path,
        directories: Option<Directories>,
        code: Box<dyn basic_agent_cluster::backups::archive::Follow>,
    ) -> io::Result<(Arc<Self>, impl Future<Output = ()> + Send + use<>)> {
        let files = StandbyFiles::in_data_dir(data_dir);
        let origin = files.origin()?;
        let sources = Sources {
            file: Some(files.node_settings()),
            ..Sources::default()
        };
        let loaded =
            Config::load(&sources).map_err(|errors| io::Error::other(errors.one_line()))?;
        let (reporter, progress) = watch::channel(Progress::default());
        let (promotions, requests) = mpsc::channel(1);
        let this = Arc::new(Self {
            place: origin.place.clone(),
            progress,
            promotions,
        });
        let settings = loaded.config.clone();
        let following = async move {
            let runtime = Handle::current();
            let stop = CancellationToken::new();
            let _stop = stop.clone().drop_guard();
            // The replay blocks, and its server ends with this thread.
            let thread = spawn_blocking(move || {
                let follower = Follower::new(files, origin, settings, directories, code, reporter);
                runtime.block_on(stop.run_until_cancelled(follower.run(requests)))
            });
            if thread.await.is_ok() {
                // The promotion has asked the agent to stop.
                std::future::pending::<()>().await;
            }
        };
        Ok((this, following))
    }

    pub fn report(&self) -> restore::StandbySite {
        let progress = self.progress.borrow().clone();
        let mut report = restore::StandbySite::default();
        report.place.clone_from(&self.place);
        report.moment = progress.moment.map(|it| format!("{it:.3}"));
        report.lag_ms = progress.lag().map(duration_ms);
        report.has_all_stored = progress.has_all_stored;
        report.is_copying = progress.is_copying;
        report.error = progress.error;
        report.ended_cleanly = progress.ended_cleanly;
        report.omitted = progress.omitted;
        report
    }

    /// Returns once the data is in place. The agent then stops, and starts again as the cluster's first node.
    pub async fn promote(&self, force: bool) -> Result<restore::StandbySite, Refusal> {
        let busy = || Refusal {
            cause: "another promotion is under way, or the agent is stopping".to_owned(),
            next: "see `basic-agent status`",
        };
        let (outcome, ended) = oneshot::channel();
        let request = Promotion { force, outcome };
        self.promotions.try_send(request).map_err(|_| busy())?;
        ended.await.map_err(|_| busy())??;
        Ok(self.report())
    }
}

impl Progress {
    fn lag(&self) -> Option<Duration> {
        let age = Timestamp::now().duration_since(self.moment?);
        Some(age.try_into().unwrap_or_default())
    }

    fn findings(&self, place: &str) -> Vec<Finding> {
        let evidence = match self.moment {
            Some(moment) => format!("it has the state of {moment:.0}"),
            None => "it has no data yet".to_owned(),
        };
        let behind = |cause: &str| {
            Finding::warning(Kind::StandbySiteBehind, "this standby site is behind").cause(cause)
        };
        let finding = match &self.error {
            Some(error) => Some(
                Finding::error(Kind::StandbySiteFailed, format!("this standby site cannot follow {place}"))
                    .cause(error)
                    .next("remove the cause; the agent retries automatically"),
            ),
            None if self.lag().is_some_and(|lag| lag <= LAG_MAX) => None,
            None if self.has_all_stored => Some(
                behind("the other site has stored nothing newer")
                    .next("see `basic-agent status` there; if that site is lost, run `basic-agent backup promote` here"),
            ),
            None => Some(
                behind("it is downloading or replaying the backup")
                    .next("wait; if that lasts, this host or its way to the storage is too slow"),
            ),
        };
        let outdated = self.is_outdated.then(|| {
            Finding::warning(Kind::StandbySiteOutdated, "this standby site has outdated settings")
                .cause("the other site has added or removed a job, a service, a database, a directory, a route, a sink or a collection, or has changed a site of its web server")
                .next("stop this agent, and repeat `basic-agent init --recover --follow` with --force")
        });
        let unreadable = self.refresh_error.as_ref().filter(|_| self.error.is_none());
        let unreadable = unreadable.map(|error| {
            Finding::warning(Kind::StandbySiteFailed, "this standby site cannot read the newest scheduled backup, which a promotion needs")
                .cause(error)
                .next("remove the cause; if the key has changed, put the new one into this site's [backup] key_file")
        });
        let findings = finding
            .map(|it| it.evidence(evidence))
            .into_iter()
            .chain(unreadable)
            .chain(outdated);
        let findings = findings.map(|it| it.subject("standby-site"));
        findings.chain(self.mirror_findings()).collect()
    }

    fn mirror_findings(&self) -> impl Iterator<Item = Finding> {
        let failed = self
            .code_error
            .as_ref()
            .filter(|_| self.error.is_none())
            .map(|error| {
                Finding::error(
                    Kind::StandbySiteFailed,
                    "this standby site cannot install the other site's code and settings",
                )
                .subject("mirror")
                .cause(error)
                .next("remove the cause; the agent tries again every minute")
            });
        let differs = self.shortcomings.first().map(|first| {
            Finding::warning(
                Kind::HostDiffers,
                format!("this standby site's host {first}"),
            )
            .subject("host")
            .cause("the other site's system has changed since the set-up")
            .evidence(format!("it {}", self.shortcomings.join(", ")))
            .next("install what is missing")
        });
        failed.into_iter().chain(differs)
    }
}

impl Monitored for StandbySite {
    fn findings(&self) -> Vec<Finding> {
        self.progress.borrow().findings(&self.place)
    }

    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        let lag = self.progress.borrow().lag();
        encoder.gauge_if_known(
            "standby_site_lag_seconds",
            "The age of the state that this standby site has.",
            lag.map(|lag| lag.as_secs_f64()),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_promotion_is_advised_only_if_the_other_site_is_silent() {
        let advice = |seconds, has_all_stored| {
            let progress = Progress {
                moment: Some(Timestamp::now() - Duration::from_secs(seconds)),
                has_all_stored,
                ..Progress::default()
            };
            let findings = progress.findings("s3://b/p");
            findings
                .first()
                .map(|it| it.next.contains("backup promote"))
        };
        assert_eq!(advice(20, true), None);
        assert_eq!(advice(90, true), Some(true));
        assert_eq!(advice(90, false), Some(false));
    }

    #[test]
    fn a_current_site_reports_a_backup_that_it_cannot_read() {
        let mut progress = Progress {
            moment: Some(Timestamp::now()),
            ..Progress::default()
        };
        assert!(progress.findings("/backups").is_empty());
        progress.refresh_error = Some("wrong key".to_owned());
        assert_eq!(progress.findings("/backups").len(), 1);
    }
}
