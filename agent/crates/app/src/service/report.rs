//! Describes the app, a service or a job: its state, and its findings.

use std::time::{Duration, Instant};

use basic_agent_cluster::instrumentation::logs;
use basic_agent_types::autopilot::{AppProcess, Phase, ProcessState, ServiceKind, ServiceProcess};
use basic_agent_types::candidacy::ConditionKind;
use basic_agent_types::finding::{Finding, Kind};

use super::{Problem, Service, State};
use crate::diagnosis::Blame;
use crate::health::Part;

const LINE_CHARS_MAX: usize = 300;
/// A start that takes longer is reported, ...
const START_NOTICE: Duration = Duration::from_secs(30);
/// ... and sooner if the process itself responds with errors.
const START_NOTICE_RESPONDING: Duration = Duration::from_secs(3);

impl Service {
    /// How a sentence names it.
    pub fn title(&self) -> String {
        match self.kind {
            ServiceKind::App => "the app".to_owned(),
            ServiceKind::Job => format!("the job {}", self.name),
            _ => format!("the service {}", self.name),
        }
    }

    /// The header of its settings.
    pub(super) fn table(&self) -> String {
        match self.kind {
            ServiceKind::App => "[app]".to_owned(),
            ServiceKind::Job => format!("[jobs.{}]", self.name),
            _ => format!("[services.{}]", self.name),
        }
    }

    /// What it adds to the node's health, if it is checked.
    pub fn part(&self) -> Part<'_> {
        let state = self.state.borrow();
        Part {
            service: (!self.is_app()).then_some(self.name.as_str()),
            life: state.life.clone(),
            missing: match &state.problem {
                Some(Problem::UnitMissing(cause)) => Some(cause.clone()),
                _ => None,
            },
        }
    }

    pub fn status(&self) -> AppProcess {
        let state = self.state.borrow().clone();
        let error = self.error(&state);
        AppProcess {
            node: self.context.node.clone(),
            state: state.process(),
            serving: false,
            pid: state.pid,
            restarts: state.restarts,
            last_lines: error.iter().flat_map(|_| self.last_lines()).collect(),
            error,
        }
    }

    pub fn describe(&self) -> ServiceProcess {
        let status = self.status();
        let state = self.state.borrow().clone();
        ServiceProcess {
            node: status.node,
            name: self.name.clone(),
            kind: self.kind,
            unit: self.unit().map(str::to_owned),
            on_writer: self.is_on_writer(),
            is_checked: self.is_checked() || state.life.opening().is_some(),
            phase: self.phase(),
            pid: status.pid,
            restarts: status.restarts,
            unit_crashes: state.unit_crashes,
            exits: state.exits,
            error: status.error,
            last_lines: status.last_lines,
        }
    }

    pub fn phase(&self) -> Phase {
        let state = self.state.borrow();
        match state.process {
            ProcessState::Backoff if state.life.exits() == 0 => Phase::Scheduled,
            _ if !state.is_due_here => state.life.phase(),
            ProcessState::Stopped => Phase::Scheduled,
            _ => Phase::Ready,
        }
    }

    /// Those of a job follow from its history instead.
    pub(crate) fn findings(&self) -> Vec<Finding> {
        let state = self.state.borrow().clone();
        let explains_failure =
            !self.is_app() && matches!(state.problem, Some(Problem::UnitMissing(_)));
        let failure = self
            .failure(&state)
            .filter(|_| self.is_supervised() && !explains_failure);
        let evidence = format!("its last lines: {:?}", self.last_lines());
        let failure = failure.map(|finding| finding.evidence(evidence));
        let problem = state
            .problem
            .and_then(|problem| self.problem(problem, state.process));
        let label = |finding: Finding| match self.kind {
            ServiceKind::App => finding.about(&self.context.node),
            _ => finding
                .about(&self.context.node)
                .subject(format!("service {}", self.name)),
        };
        let failure = failure.or_else(|| self.diversion());
        failure.into_iter().chain(problem).map(label).collect()
    }

    fn diversion(&self) -> Option<Finding> {
        let diverted = self
            .page_condition()
            .filter(|condition| condition.kind == ConditionKind::PageDiverted)?;
        let finding = Finding::warning(
            Kind::FrontPageDiverted,
            format!(
                "visitors of the app on {} no longer get its usual front page",
                self.context.node
            ),
        )
        .cause(diverted.reason)
        .evidence("the agent's own request for /");
        Some(finding.next("open the site; an installer means that the app lacks its settings, or that its schema is outdated. This warning ends after ten minutes"))
    }

    fn error(&self, state: &State) -> Option<String> {
        match (state.process, &state.problem) {
            (ProcessState::Unsupervised, _) => None,
            (_, Some(Problem::UnitMissing(cause)))
            | (ProcessState::Stopped, Some(Problem::RunsOnStandby(cause))) => Some(cause.clone()),
            (ProcessState::Waiting, _) => {
                let file = self.context.launch.environment.as_ref()?;
                Some(format!(
                    "the shared file {file} of [app] environment is missing or invalid"
                ))
            }
            _ if state.life.phase() == Phase::Failing => state.life.cause(),
            _ => state.life.last_exit().map(str::to_owned),
        }
    }

    pub fn last_lines(&self) -> Vec<String> {
        let lines = self.last_lines.borrow().clone();
        let shorten = |line: &String| logs::redact(line).chars().take(LINE_CHARS_MAX).collect();
        lines.iter().map(shorten).collect()
    }

    fn failure(&self, state: &State) -> Option<Finding> {
        let node = &self.context.node;
        let title = self.title();
        let life = &state.life;
        let source = if self.is_app() {
            "app".to_owned()
        } else {
            self.source()
        };
        let logs = format!("`basic-agent logs --node {node} --source {source}` shows its output");
        let unhealthy = if self.is_app() {
            Kind::AppUnhealthy
        } else {
            Kind::ServiceUnhealthy
        };
        let not_running =
            |kind| Finding::warning(kind, format!("the app on {node} is not running"));
        let blame = *self.context.blame.borrow();
        let finding = match (state.process, life.phase()) {
            (ProcessState::CrashLoop, _) => Finding::error(
                Kind::AppCrashLoop,
                format!("the app on {node} is in a crash loop and is no longer restarted"),
            )
            .next(format!(
                "fix the cause, then run `basic-agent restart {node}`"
            )),
            (ProcessState::Waiting, _) if self.is_app() => not_running(Kind::AppAwaitsFile)
                .next("store the file with `basic-agent config set`"),
            (_, Phase::Failing) if self.is_app() && blame == Blame::Check => {
                let fact = format!(
                    "the health check of the app on {node} fails, but visitors get their pages"
                );
                Finding::warning(Kind::HealthCheckFailing, fact)
                    .next(format!("{logs}; repair what the health check depends on"))
            }
            (_, Phase::Failing) if life.is_checked() && blame == Blame::Lock => {
                let fact = format!(
                    "{title} on {node} is failing while its queries wait for a lock, so the writer stays"
                );
                Finding::error(unhealthy, fact).next("wait for the transaction that holds the lock, or end it in `basic-agent database shell`")
            }
            (_, Phase::Failing) if life.is_checked() && blame == Blame::Everywhere => {
                let fact = format!(
                    "{title} on {node} is failing as it did on the previous writer, so the writer stays"
                );
                Finding::error(unhealthy, fact).next(format!(
                    "{logs}; fix the cause, or try another host with `basic-agent handover`"
                ))
            }
            (_, Phase::Failing) => {
                let kind = if life.is_checked() {
                    unhealthy
                } else {
                    Kind::ServiceFailing
                };
                Finding::error(kind, format!("{title} on {node} is failing")).next(format!(
                    "{logs}; fix the cause, then run `basic-agent restart {node}`"
                ))
            }
            (_, Phase::Stopped) if life.is_checked() && self.context.is_app_on_writer() => {
                let cause = &life.recent_failure(Instant::now())?.cause;
                let fact = format!(
                    "{title} was failing on {node}, so other nodes are preferred as the writer"
                );
                let next =
                    format!("{logs}; `basic-agent restart {node}` clears this, as do ten minutes");
                return Some(Finding::error(unhealthy, fact).cause(cause).next(next));
            }
            (_, Phase::Starting) if self.is_app() && life.last_exit().is_some() => {
                not_running(Kind::AppNotRunning)
                    .next("it restarts automatically; `basic-agent logs` shows its output")
            }
            _ => {
                let notice = if life.checks.has_responded {
                    START_NOTICE_RESPONDING
                } else {
                    START_NOTICE
                };
                life.starting_since()
                    .filter(|since| since.elapsed() >= notice)?;
                let cause = life.cause().or_else(|| self.error(state));
                let finding = Finding::warning(
                    Kind::AppStarting,
                    format!("{title} on {node} is still starting"),
                );
                let cause = cause.unwrap_or_else(|| "its launch has not completed".to_owned());
                return Some(finding.cause(cause).next(logs));
            }
        };
        Some(finding.cause(self.error(state)?))
    }

    fn problem(&self, problem: Problem, process: ProcessState) -> Option<Finding> {
        let node = &self.context.node;
        let title = self.title();
        let at_boot = || {
            let fact = format!(
                "{title} would start on {node} at boot, although only the writer may run it"
            );
            Finding::warning(Kind::UnitEnabled, fact)
        };
        Some(match problem {
            Problem::RunsOnStandby(_) if process != ProcessState::Stopped => return None,
            Problem::RunsOnStandby(cause) => {
                let fact = format!("the app runs on {node}, although only the writer may run it");
                let finding = Finding::warning(Kind::AppOnStandby, fact);
                finding.cause(cause).next("stop it, and whatever starts it")
            }
            Problem::UnitMissing(cause) => {
                let unit = self.unit()?;
                let fact = format!(
                    "{node} cannot run {title}, because its unit {unit} is missing or unusable"
                );
                Finding::warning(Kind::UnitMissing, fact)
                    .cause(cause)
                    .evidence(format!("`systemctl status {unit}` on that host"))
                    .next(format!(
                        "install the unit there and run `systemctl daemon-reload`, or correct {} unit",
                        self.table()
                    ))
            }
            Problem::StartedAtBoot { unit, starter } => at_boot()
                .cause(format!("{starter} is enabled, and starts {unit}"))
                .evidence(format!("`systemctl list-dependencies --reverse {unit}` on that host"))
                .next(format!("remove that dependency there, or run `systemctl disable {starter}` if nothing else needs it"))
            ,
            Problem::UnitEnabled { unit, cause } => {
                at_boot()
                    .cause(format!(
                        "its unit is enabled, and the agent cannot disable it: {cause}"
                    ))
                    .evidence(format!("`systemctl is-enabled {unit}` on that host"))
                    .next(format!("run `systemctl disable {unit}` there"))
            }
        })
    }
}
