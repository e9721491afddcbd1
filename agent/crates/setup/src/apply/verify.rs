//! Checks a detected set-up before and after the takeover.

use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime};

use basic_agent_backup::restore::{Purpose, Recovery};
use basic_agent_cluster::client::local;
use basic_agent_cluster::stores::databases::advice_for;
use basic_agent_cluster::stores::primary;
use basic_agent_config::{Config, ProbeMode};
use basic_agent_types::finding::{Finding, Kind};
use basic_agent_types::safety::Safety;
use basic_agent_types::status::Status;

use super::waiting::Waiting;
use crate::error::{Error, Result};
use crate::plan::Client;
use crate::public::visits;
use crate::steps::Goal;
use crate::systemd::failure;
use crate::{Operator, block_on, preflight, shown};

/// How long something may be wrong after the start.
const TROUBLE_MAX: Duration = Duration::from_secs(120);
/// How long a recovery waits for the app.
const RECOVERED_APP_MAX: Duration = Duration::from_secs(60);
/// How long the first node's database server may fail to start. The site is down meanwhile.
const SERVER_FAILURE_MAX: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The server of topology `primary` still runs, which the usual check would refuse.
pub(crate) fn database(
    settings: &Config,
    is_first: bool,
    output: &mut dyn Operator,
) -> Result<(), Error> {
    for (name, own) in settings.further_databases() {
        database(&own, is_first, output).map_err(|error| {
            Error::Failed(format!(
                "the database {name}: {}",
                advice_for(name, &error.with_causes())
            ))
        })?;
    }
    let is_server = settings.database.server.is_some();
    let Some(server) = primary::settings(settings, "").filter(|_| is_server) else {
        return preflight::check_config(settings, true, output);
    };
    block_on(async {
        let failed = |error: &basic_database_types::Error| {
            Error::Failed(format!("{error}\n  next: {}", error.next))
        };
        let plan = basic_database::examine(server)
            .await
            .map_err(|error| failed(&error))?;
        // A joining node's server is about to be replaced.
        for problem in plan.problems.iter().filter(|_| is_first) {
            match problem.code {
                basic_database_types::Code::Authentication
                | basic_database_types::Code::Privilege => {
                    return Err(failed(problem));
                }
                _ if problem.is_warning() => {
                    output.remark(&format!("warning: {problem}; {}", problem.next));
                }
                _ => {}
            }
        }
        Ok(())
    })?
}

/// Waits until the agent that was started at `began` has reached its goal, and says what it waits for. The `known`
/// errors were there before.
///
/// A failure undoes the set-up. So a recovery asks only for a ready agent: its services and jobs may fail until their
/// settings name the new host, and [`recovered_site`] checks the site once the restored data is there to stay.
pub(crate) fn service(
    settings: &Config,
    began: SystemTime,
    goal: Goal,
    known: &[Kind],
    is_recovery: bool,
    output: &mut dyn Operator,
) -> Result<()> {
    let client = Client::new(settings)?;
    let mut waiting = Waiting::new(Instant::now());
    let mut fine_at = Instant::now();
    let mut server_fine_at = Instant::now();
    loop {
        let age = began.elapsed().unwrap_or_default().as_secs_f64();
        // The previous agent responds until it has stopped.
        let status =
            block_on(local::status_of(settings))?.filter(|it| it.uptime_seconds <= age + 0.1);
        if status.is_none() {
            failure::check(began)?;
        } else if goal == Goal::Responding {
            return Ok(());
        }
        match status.as_ref().and_then(server_failure) {
            Some(error)
                if matches!(goal, Goal::Serving { .. })
                    && server_fine_at.elapsed() > SERVER_FAILURE_MAX =>
            {
                return Err(Error::Failed(format!("{error}\n  next: {}", error.next)));
            }
            Some(_) => {}
            None => server_fine_at = Instant::now(),
        }
        let error = status
            .as_ref()
            .and_then(|status| obstacle(status, goal, known, is_recovery));
        let further = match &status {
            Some(_) if !settings.databases.is_empty() => further_activity(
                block_on(local::safety_of(settings))?.as_ref(),
                status.as_ref(),
            ),
            _ => None,
        };
        let subject = match (&status, error, goal) {
            (None, ..) => "it does not respond".to_owned(),
            (
                _,
                Some(Finding {
                    fact,
                    cause,
                    evidence,
                    next,
                    ..
                }),
                _,
            ) => format!("{fact}; {cause}; {evidence}. To correct it: {next}"),
            (Some(status), None, _) if !status.ready => {
                fine_at = Instant::now();
                activity(status)
            }
            // A change of the settings must be possible while a further server is broken.
            _ if goal != Goal::Reconfigured
                && let Some(activity) = further =>
            {
                fine_at = Instant::now();
                activity
            }
            (.., Goal::Serving { front_page_works }) => {
                match app_trouble(&client, settings, front_page_works) {
                    Some(trouble) => trouble,
                    None => return Ok(()),
                }
            }
            _ => return Ok(()),
        };
        let has_failed = error.is_some_and(|error| error.is(Kind::AppCrashLoop));
        let is_stalled = waiting.is_stalled(used_bytes(settings), Instant::now());
        if has_failed || is_stalled || fine_at.elapsed() > TROUBLE_MAX {
            let mut findings = status.iter().flat_map(|status| &status.findings);
            let suspects = match settings.public.passthrough.first() {
                Some(port) if findings.any(|it| it.is(Kind::PassthroughInactive)) => {
                    visits::suspects(*port)
                }
                _ => String::new(),
            };
            let message = format!(
                "the agent has not become ready: {}{suspects}\n  next: `basic-agent status` and `journalctl -u basic-agent` say more",
                shown(&subject)
            );
            return Err(Error::Failed(message));
        }
        if waiting.is_report_due(Instant::now()) {
            output.remark(&format!("waiting for the agent: {}", shown(&subject)));
        }
        sleep(POLL_INTERVAL);
    }
}

/// Waits for the site of a recovered node, whose app starts only once the agent is ready. Call it after the commit,
/// because the restored data must stay even if this fails.
pub(crate) fn recovered_site(
    settings: &Config,
    recovery: &Recovery,
    output: &mut dyn Operator,
) -> Result<()> {
    let client = Client::new(settings)?;
    let began = Instant::now();
    let mut waiting = Waiting::new(began);
    while let Some(trouble) = site_trouble(&client, settings)? {
        let trouble = shown(&trouble);
        if began.elapsed() > RECOVERED_APP_MAX {
            let is_withheld = recovery.purpose == Purpose::Rehearsal && !recovery.with_secrets;
            let hint = if is_withheld {
                " A rehearsal gets the app's variables only with --with-secrets."
            } else {
                ""
            };
            return Err(Error::Failed(format!(
                "the data is restored, but the site does not work: {trouble}\n  next: `basic-agent status` and `basic-agent logs` show the cause.{hint} The node stays set up, and serves once you have corrected that; `basic-agent token` then lets other hosts join"
            )));
        } else if waiting.is_report_due(Instant::now()) {
            output.remark(&format!("waiting for the app: {trouble}"));
        }
        sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// The error that keeps the agent from its goal, if it reports one.
fn obstacle<'a>(
    status: &'a Status,
    goal: Goal,
    known: &[Kind],
    is_recovery: bool,
) -> Option<&'a Finding> {
    if is_recovery && status.ready {
        return None;
    }
    let matters = |finding: &&Finding| match finding.family() {
        // The node serves without its backups and without a lost member, and `status` reports those.
        Some(Kind::BackupFailed | Kind::MemberFailed) => false,
        // The old hosts still send to the address of a former member, on which a recovery or a rehearsal may run.
        Some(Kind::StrangeAgent) if status.ready => false,
        Some(Kind::AppUnhealthy) if goal == Goal::ReadyWithoutApp => false,
        // The other nodes may still have the previous settings.
        family if goal == Goal::Reconfigured => {
            let is_known = family.is_some_and(|family| known.contains(&family));
            finding.node.as_ref() == Some(&status.own_id) && !is_known
        }
        _ => true,
    };
    status
        .findings
        .iter()
        .filter(|it| it.is_error())
        .find(matters)
}

/// What an agent that is not ready is doing.
fn activity(status: &Status) -> String {
    let mut nodes = status.database.iter().flat_map(|it| &it.nodes);
    let own =
        nodes.find(|it| it.node == status.own_id && it.state != basic_database_types::State::Ready);
    let finding = status
        .findings
        .iter()
        .find(|finding| finding.family() == Some(Kind::CatchingUp));
    match (own, finding) {
        (Some(own), _) => match own.problems.first() {
            Some(problem) => format!("its database is {}: {problem}", own.state),
            None => format!("its database is {}", own.state),
        },
        (None, Some(finding)) => format!("{}; {}", finding.fact, finding.evidence),
        (None, None) => "it is copying the cluster's data, or starting the app".to_owned(),
    }
}

/// What this node's first further server that is not ready is doing. The agent's own readiness does not wait for those.
pub(crate) fn further_activity(safety: Option<&Safety>, status: Option<&Status>) -> Option<String> {
    let Some((safety, status)) = safety.zip(status) else {
        return Some("it does not report on its further databases".to_owned());
    };
    safety.databases.iter().find_map(|(name, database)| {
        let own = database
            .report
            .nodes
            .iter()
            .find(|node| node.node == status.own_id)?;
        let problem = own.problems.first().map(|problem| format!(": {problem}"));
        (own.state != basic_database_types::State::Ready || !own.serving).then(|| {
            format!(
                "its database {name} is {}{}",
                own.state,
                String::from_iter(problem)
            )
        })
    })
}

/// The space in use on the disks that a copy fills.
fn used_bytes(settings: &Config) -> u64 {
    let server = settings.database_servers().map(|it| it.data_dir.as_path());
    let directories = settings.directories.paths.values().map(|it| it.as_path());
    let places = directories
        .chain(server)
        .chain(settings.database.sqlite_file());
    let used = |path: &std::path::Path| {
        let space = path
            .ancestors()
            .find_map(|it| rustix::fs::statvfs(it).ok())?;
        Some(
            space
                .f_blocks
                .saturating_sub(space.f_bfree)
                .saturating_mul(space.f_frsize),
        )
    };
    places
        .chain([settings.node.data_dir.as_path()])
        .filter_map(used)
        .sum()
}

/// Why this node's database server does not run, if waiting is unlikely to change that.
fn server_failure(status: &Status) -> Option<&basic_database_types::Error> {
    use basic_database_types::Code::{Invalid, Server, Unsupported};

    let mut nodes = status.database.iter().flat_map(|it| &it.nodes);
    let own = nodes.find(|it| {
        it.node == status.own_id && it.state == basic_database_types::State::Unavailable
    })?;
    own.problems
        .iter()
        .find(|it| matches!(it.code, Server | Invalid | Unsupported))
}

/// A health check may pass without the database, and may not go through the web server.
fn site_trouble(client: &Client, settings: &Config) -> Result<Option<String>> {
    if let Some(trouble) = app_trouble(client, settings, false) {
        return Ok(Some(trouble));
    }
    match client.front_page() {
        // With 501, an app only says that it has no such page.
        Ok(page) if page.status.is_server_error() && page.status != 501 => Ok(Some(format!(
            "the app's front page returns {}",
            page.status
        ))),
        // A rehearsal does not run Caddy, which would order certificates.
        _ if settings.node.is_rehearsal() => Ok(None),
        _ => crate::public::visits::outage(settings),
    }
}

fn app_trouble(client: &Client, settings: &Config, front_page_works: bool) -> Option<String> {
    let app = &settings.app;
    let health = match client.get(app.health.as_str()) {
        Ok(response) => response.status,
        Err(error) => return Some(format!("the app does not respond: {error}")),
    };
    if app.probe == ProbeMode::Http && !app.probe_options().accepts(health) {
        return Some(format!("the app's health check returns {health}"));
    }
    let is_broken = front_page_works
        && !client
            .front_page()
            .is_ok_and(|it| !it.status.is_server_error());
    is_broken.then(|| "the app's front page fails, and did not before".to_owned())
}

#[cfg(test)]
mod tests {
    use basic_agent_types::finding::Severity;

    use super::*;

    #[test]
    fn a_recovery_is_not_undone_for_what_fails_on_a_ready_node() {
        for kind in [Kind::AppNotRunning, Kind::AppUnhealthy, Kind::AppCrashLoop] {
            let failure = Finding::new(Severity::Error, kind, "it is failing");
            let mut status = Status {
                ready: true,
                findings: vec![failure.clone()],
                ..Status::default()
            };
            assert_eq!(obstacle(&status, Goal::Ready, &[], true), None);
            assert_eq!(obstacle(&status, Goal::Ready, &[], false), Some(&failure));
            status.ready = false;
            assert_eq!(obstacle(&status, Goal::Ready, &[], true), Some(&failure));
        }
    }
}
