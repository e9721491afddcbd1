//! The application's database: whether it is replicated, and what stands in the way.

use basic_database_types::{Code, Error, Topology};

use super::report::Check;
use super::{Subject, blocking};
use basic_agent_cluster::stores::database::settings;
use basic_agent_cluster::stores::primary;

const NAME: &str = "database";

pub(super) async fn examine(subject: &Subject) -> Vec<Check> {
    if subject.config.node.is_witness() {
        return vec![Check::ok(
            NAME,
            "this node is a witness, and has no database",
        )];
    }
    if let Some(agent) = subject.own_agent()
        && let Some(report) = &agent.status.database
        && report.mode != Topology::NotConfigured
    {
        let own = report
            .nodes
            .iter()
            .filter(|node| node.node == agent.status.own_id);
        return checks(report.to_string(), own.flat_map(|node| &node.problems));
    }
    let Some(settings) = settings(&subject.config, subject.id.as_deref().unwrap_or_default())
    else {
        return checks(Topology::NotConfigured.to_string(), []);
    };
    let running = subject.own_pid().is_some();
    let (mode, plan) = match primary::settings(&subject.config, "") {
        Some(settings) => (Topology::Primary, basic_database::examine(settings).await),
        None => (
            settings.topology(),
            blocking(move || basic_rows::plan(settings.into(), running)).await,
        ),
    };
    match plan {
        Ok(plan) => checks(
            format!(
                "{mode} once the agent runs with it; {}, {}",
                plan.database,
                crate::output::counted(plan.tables.len(), "table")
            ),
            &plan.problems,
        ),
        Err(error) => checks(format!("to be {mode}"), [&error]),
    }
}

fn checks<'p>(summary: String, problems: impl IntoIterator<Item = &'p Error>) -> Vec<Check> {
    let check = |problem: &Error| match problem.is_warning() || problem.code == Code::NotFound {
        true => Check::warning(NAME, &problem.message, &problem.next).seen(&summary),
        false => Check::failure(NAME, &problem.message, &problem.next).seen(&summary),
    };
    let checks: Vec<_> = problems.into_iter().map(check).collect();
    if checks.is_empty() {
        vec![Check::ok(NAME, summary)]
    } else {
        checks
    }
}
