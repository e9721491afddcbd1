//! Checks a detected set-up before and after the takeover.

use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime};

use basic_agent_api_types::finding::{Code, Finding};
use basic_agent_api_types::status::Status;
use basic_agent_config::{ProbeMode, Settings};
use basic_agent_wiring::primary;

use crate::error::{Error, Result};
use crate::plan::Client;
use crate::steps::Goal;
use crate::systemd::failure;
use crate::{Operator, block_on, fetch, preflight};

/// How long something may be wrong after the start. A copy that makes progress has no limit.
const TROUBLE_MAX: Duration = Duration::from_secs(120);
/// How long the first node's database server may fail to start. The site is down meanwhile.
const SERVER_FAILURE_MAX: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The server of topology `primary` still runs, which the usual check would refuse.
pub(crate) fn database(
    settings: &Settings,
    is_first: bool,
    output: &mut dyn Operator,
) -> Result<(), Error> {
    let is_server = settings.database.server().is_some();
    let Some(server) = primary::settings(settings, "").filter(|_| is_server) else {
        return preflight::check_config(settings, true, output);
    };
    block_on(async {
        let failed =
            |error: &basic_sql::Error| Error::Failed(format!("{error}\n  next: {}", error.next));
        let plan = basic_primary::examine(server)
            .await
            .map_err(|error| failed(&error))?;
        // A joining node's server is about to be replaced.
        for problem in plan.problems.iter().filter(|_| is_first) {
            match problem.code {
                basic_sql::Code::Authentication | basic_sql::Code::Privilege => {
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

/// Waits until the agent that was started at `began` has reached its goal.
pub(crate) fn service(
    settings: &Settings,
    began: SystemTime,
    goal: Goal,
    _output: &mut dyn Operator,
) -> Result<()> {
    let front_page_works = match goal {
        Goal::Responding => return standby_site(settings, began),
        Goal::Serving { front_page_works } => Some(front_page_works),
        Goal::Ready | Goal::ReadyWithoutApp => None,
    };
    let needs_app = goal != Goal::ReadyWithoutApp;
    let client = Client::new(settings)?;
    let mut fine_at = Instant::now();
    let mut server_fine_at = Instant::now();
    loop {
        let status = block_on(fetch::status_of(settings))?;
        if status.is_none() {
            failure::check(began)?;
        }
        match status.as_ref().and_then(server_failure) {
            Some(error)
                if front_page_works.is_some() && server_fine_at.elapsed() > SERVER_FAILURE_MAX =>
            {
                return Err(Error::Failed(format!("{error}\n  next: {}", error.next)));
            }
            Some(_) => {}
            None => server_fine_at = Instant::now(),
        }
        let error = status
            .iter()
            .flat_map(|it| &it.findings)
            .filter(|it| needs_app || it.code != Code::AppUnhealthy)
            // The node serves without its backups, and `status` reports them.
            .find(|it| it.is_error() && it.code != Code::BackupFailed);
        let trouble = match (&status, error) {
            (None, _) => "it does not respond".to_owned(),
            (
                _,
                Some(Finding {
                    fact,
                    cause,
                    evidence,
                    ..
                }),
            ) => format!("{fact}; {cause}; {evidence}"),
            (Some(status), None) if !status.ready => {
                fine_at = Instant::now();
                String::new()
            }
            _ => match front_page_works.and_then(|works| app_trouble(&client, settings, works)) {
                Some(trouble) => trouble,
                None => return Ok(()),
            },
        };
        let has_failed = error.is_some_and(|it| it.code == Code::AppCrashLoop);
        if has_failed || fine_at.elapsed() > TROUBLE_MAX {
            let message = format!(
                "the agent has not become ready: {trouble}\n  next: `journalctl -u basic-agent` has its log"
            );
            return Err(Error::Failed(message));
        }
        sleep(POLL_INTERVAL);
    }
}

/// Why this node's database server does not run, if waiting is unlikely to change that.
fn server_failure(status: &Status) -> Option<&basic_sql::Error> {
    use basic_sql::Code::{Invalid, Server, Unsupported};

    let mut nodes = status.database.iter().flat_map(|it| &it.nodes);
    let own =
        nodes.find(|it| it.node == status.own_id && it.state == basic_sql::State::Unavailable)?;
    own.problems
        .iter()
        .find(|it| matches!(it.code, Server | Invalid | Unsupported))
}

/// Waits until the agent of a standby site responds. It never becomes ready.
fn standby_site(settings: &Settings, began: SystemTime) -> Result<()> {
    let waiting = Instant::now();
    while block_on(fetch::status_of(settings))?.is_none() {
        failure::check(began)?;
        if waiting.elapsed() > TROUBLE_MAX {
            let message =
                "the agent does not respond\n  next: `journalctl -u basic-agent` has its log";
            return Err(Error::Failed(message.to_owned()));
        }
        sleep(POLL_INTERVAL);
    }
    Ok(())
}

fn app_trouble(client: &Client, settings: &Settings, front_page_works: bool) -> Option<String> {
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
