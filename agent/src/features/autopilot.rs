//! App supervision, jobs, scheduled backups, scaling advice and service discovery.

use std::sync::Arc;

use basic_agent_api::{self as api, Features};
use basic_agent_app::containers::Containers;
use basic_agent_app::syntax::parse_env;
use basic_agent_backup::drill::Drills;
use basic_agent_backup::safety::SafetyMonitor;
use basic_agent_backup::schedule::ClusterBackups;
use basic_agent_backup::service::{CurrentBackups, Node, Service};
use basic_agent_cluster::backups::Flusher;
use basic_agent_cluster::tasks::Tasks;
use basic_agent_observe::scaling::Advisor;

use super::Context;
use crate::agent::core::Core;

pub(super) fn start(
    context: &Context<'_>,
    hosts: Option<basic_agent_mirror::Hosts>,
    tasks: &mut Tasks,
    features: &mut Features,
) -> CurrentBackups {
    let Context { settings, core, .. } = *context;
    if settings.launches_processes() {
        features.monitored.push(context.apps.supervisor().clone());
    }
    features.monitored.push(context.apps.clone());
    tasks.spawn(
        "interrupted restarts",
        context.apps.clone().finish_restarts(),
    );
    let supervisor = context.apps.supervisor().clone();
    let redis = context.roles.writer.redis().store().cloned();
    if let Some(containers) =
        Containers::new(settings, supervisor, context.roles.primary.clone(), redis)
    {
        tasks.spawn("containers", containers.clone().run());
        features.monitored.push(containers);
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
    let mirror = hosts.as_ref().map(|hosts| hosts.mirror.clone());
    let backups = start_backups(context, mirror, tasks, features);
    let advisor = Advisor::new(
        &settings.scaling,
        core.cluster.clone(),
        context.series.clone(),
        core.events.clone(),
    );
    let advisor = advisor.map(|(advisor, task)| {
        tasks.spawn("scaling advice", task);
        features.monitored.push(advisor.clone());
        advisor
    });
    backups.serve_flushes(&core.rpc);
    let flusher = Flusher::new(core.cluster.clone(), core.rpc.clone());
    features.routes.extend([
        api::handover::routes(
            context.roles.writer.clone(),
            flusher,
            hosts,
            context.audit.clone(),
        ),
        api::autopilot::routes(context.apps.clone(), backups.clone(), advisor),
        api::discovery::routes(core.cluster.clone()),
    ]);
    backups
}

/// Starts the scheduled and continuous backups, their drills, and the report on the data's safety.
fn start_backups(
    context: &Context<'_>,
    mirror: Option<Arc<basic_agent_mirror::node::Mirror>>,
    tasks: &mut Tasks,
    features: &mut Features,
) -> CurrentBackups {
    let Context {
        settings,
        core,
        roles,
        ..
    } = *context;
    let Core {
        cluster,
        records,
        rpc,
        ..
    } = core;
    let service = Service::new(Node {
        cluster: cluster.clone(),
        replica: core.replica.clone(),
        records: records.clone(),
        rpc: rpc.clone(),
        reloader: context.reloader.clone(),
        database: context.database.cloned(),
        primary: roles.primary.clone(),
        databases: roles.writer.databases().clone(),
        directories: context.directories.cloned(),
        redis: roles.writer.redis().clone(),
        mirror: mirror
            .filter(|_| roles.placement.is_some())
            .map(|mirror| mirror as _),
    });
    let backups = service.current();
    let drills = Drills::new(
        (settings, &settings.offsite),
        (cluster.clone(), records.clone(), rpc.clone()),
        roles.writer.clone(),
        backups.get(),
    );
    let safety = SafetyMonitor::new(
        cluster.clone(),
        records.clone(),
        roles.writer.clone(),
        backups.clone(),
        drills.clone(),
    );
    tasks.spawn("backup drills", drills.clone().run());
    features.monitored.push(drills.clone());
    tasks.spawn("data safety", safety.clone().run());
    features.monitored.push(safety.clone());
    tasks.spawn("backups", service.run(drills.clone()));
    features.monitored.push(Arc::new(backups.clone()));
    features.routes.extend([
        api::nodes::backup_routes(ClusterBackups::new(backups.clone(), rpc.clone())),
        api::autopilot::safety_routes(safety),
        api::autopilot::drill_routes(drills),
    ]);
    backups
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
