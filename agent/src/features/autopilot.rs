//! App supervision, jobs, scheduled backups, scaling advice and service discovery.

use std::sync::Arc;

use basic_agent_autopilot::backups::Backups;
use basic_agent_autopilot::cluster_backups::ClusterBackups;
use basic_agent_autopilot::continuous::Continuous;
use basic_agent_autopilot::drill::Drills;
use basic_agent_autopilot::safety::SafetyMonitor;
use basic_agent_autopilot::scaling::Advisor;
use basic_agent_rollout::files::parse_env;

use super::Context;
use crate::api::{self, Features};
use crate::tasks::Tasks;

pub(super) fn start(context: &Context<'_>, tasks: &mut Tasks, features: &mut Features) {
    let Context { settings, core, .. } = *context;
    let config = settings.config();
    if !config.launch.command.words().is_empty() {
        features.monitored.push(context.apps.supervisor().clone());
    }
    let (jobs, writer) = (context.roles.jobs.clone(), context.roles.writer.clone());
    if settings.launches_processes() {
        follow_environment(context, tasks);
    }
    features.monitored.push(jobs.clone());
    features.monitored.push(Arc::new(writer.clone()));
    features
        .routes
        .push(api::jobs::routes(jobs, writer, context.audit.clone()));
    let pause = api::pause::routes(core.records.clone(), context.audit.clone());
    features.routes.push(pause);
    let node = core.cluster.identity().id.as_str();
    let backups = Backups::new(
        config,
        node,
        core.replica.clone(),
        context.database.cloned(),
    );
    let offsite = &settings.offsite;
    let backups = backups.or_else(|| {
        let store = (core.replica.clone(), core.records.clone());
        Backups::offsite((config, offsite), node, store, context.database.cloned())
    });
    let (cluster, records) = (core.cluster.clone(), core.records.clone());
    let safety = SafetyMonitor::new(
        cluster,
        records,
        context.roles.writer.clone(),
        backups.clone(),
    );
    let drills = Drills::new(
        (config, offsite),
        (core.cluster.clone(), core.records.clone(), core.rpc.clone()),
        context.roles.writer.clone(),
        backups.clone(),
    );
    safety.report_on(drills.clone());
    tasks.spawn("backup drills", drills.clone().run());
    features.monitored.push(drills.clone());
    tasks.spawn("data safety", safety.clone().run());
    features.monitored.push(safety.clone());
    if let Some(backups) = &backups {
        backups.include_settings(context.reloader.loaded());
        backups.include_redis(context.roles.writer.redis().clone());
        if let Some(directories) = context.directories {
            backups.include(directories.clone());
        }
        let continuous = context.roles.primary.clone().and_then(|primary| {
            let stores = (primary, context.directories.cloned());
            Continuous::new((config, offsite), node, stores, core.records.clone())
        });
        if let Some(continuous) = continuous {
            if settings.redis.is_some() {
                continuous.omit_redis();
            }
            backups.report_on(continuous.clone());
            tasks.spawn("continuous backup", continuous.run());
        }
        tasks.spawn(
            "scheduled backups",
            backups.clone().run(core.cluster.clone()),
        );
        features.monitored.push(backups.clone());
    }
    let advisor = Advisor::new(
        &config.scaling,
        core.cluster.clone(),
        context.series.clone(),
        core.events.clone(),
    );
    let advisor = advisor.map(|(advisor, task)| {
        tasks.spawn("scaling advice", task);
        features.monitored.push(advisor.clone());
        advisor
    });
    features.routes.extend([
        api::nodes::backup_routes(ClusterBackups::new(backups.clone(), core.rpc.clone())),
        api::autopilot::routes(context.apps.clone(), backups, advisor),
        api::autopilot::safety_routes(safety),
        api::autopilot::drill_routes(drills),
        api::discovery::routes(core.cluster.clone()),
    ]);
}

/// Lets a shared file provide the environment of the app and the jobs.
fn follow_environment(context: &Context<'_>, tasks: &mut Tasks) {
    let Some(file) = context.settings.launch.environment.clone() else {
        return;
    };
    if let Some((fact, next)) = context.settings.launch.environment_warning() {
        tracing::warn!(next, "{fact}");
    }
    let parse = |content: &[u8]| parse_env(content).map_err(|error| error.to_string());
    context
        .files
        .veto(file.clone(), move |content| parse(content).map(drop));
    let mut follower = context.files.follow(file, "app environment");
    let supervisor = context.apps.supervisor().clone();
    tasks.spawn("app environment", async move {
        loop {
            let outcome = follower.next().await.map_or(Ok(()), |released| {
                parse(&released.content).map(|variables| supervisor.set_environment(variables))
            });
            follower.report(outcome).await;
        }
    });
}
