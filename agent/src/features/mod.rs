//! Starts the features that build on the core, one module each, and collects what they add to the API.

mod autopilot;
mod deploy;
mod directories;
mod files;
mod inspection;
mod links;
mod mirror;
pub(crate) mod observe;
pub(crate) mod public;
mod reload;
mod restores;
mod setup;
mod sinks;
mod site;
mod splits;

use std::sync::Arc;

use basic_agent_api::Features;
use basic_agent_app::apps::Apps;
use basic_agent_backup::service::CurrentBackups;
use basic_agent_cluster::error::RunError;
use basic_agent_cluster::operations::{AuditLog, Operations};
use basic_agent_cluster::routing::budget::ProxyBudget;
use basic_agent_cluster::settings::reload::Reloader;
use basic_agent_cluster::tasks::Tasks;
use basic_agent_config::Config;
use basic_agent_delivery::links::Links;
use basic_agent_observe::monitor::Monitor;
use basic_agent_observe::series::Series;
use basic_agent_observe::traces::Traces;
use basic_agent_release::deploy::Deployments;
use basic_agent_release::files::Files;
use basic_agent_release::rollout::Rollouts;
use basic_agent_release::splits::Splits;
use basic_balancer::Balancer;
use basic_balancer::metrics::ProxyMetrics;
use basic_directories::Directories;
use basic_rows::Database;
use tokio::sync::{Semaphore, watch};

use crate::agent::core::Core;
use crate::agent::site::Site;
use crate::agent::writer::Roles;

/// The running parts that features use.
pub(crate) struct Context<'a> {
    /// The settings at startup.
    pub(crate) settings: &'a Config,
    /// The current settings, which change on reload.
    pub(crate) reloaded: watch::Receiver<Arc<Config>>,
    pub(crate) reloader: &'a Arc<Reloader>,
    pub(crate) splits: &'a Arc<Splits>,
    pub(crate) links: &'a Arc<Links>,
    pub(crate) site: &'a Site,
    pub(crate) budget: &'a Arc<ProxyBudget>,
    pub(crate) apps: &'a Arc<Apps>,
    pub(crate) deployments: &'a Arc<Deployments>,
    pub(crate) rollouts: &'a Arc<Rollouts>,
    pub(crate) forwarder: &'a Arc<basic_agent_site::ports::Forwarder>,
    pub(crate) roles: &'a Roles,
    pub(crate) core: &'a Core,
    pub(crate) monitor: &'a Monitor,
    pub(crate) series: Series,
    pub(crate) traces: Option<Arc<Traces>>,
    pub(crate) audit: &'a AuditLog,
    pub(crate) operations: &'a Operations,
    pub(crate) database: Option<&'a Database>,
    pub(crate) directories: Option<&'a Directories>,
    /// The permits for backups and restores.
    pub(crate) transfers: &'a Arc<Semaphore>,
    pub(crate) balancer: &'a Balancer,
    pub(crate) proxy_metrics: &'a Arc<ProxyMetrics>,
    pub(crate) untrusted_forwarder: basic_balancer::UntrustedForwarder,
    pub(crate) files: &'a Files,
}

pub(crate) async fn start(
    context: &Context<'_>,
    tasks: &mut Tasks,
) -> Result<(Features, CurrentBackups), RunError> {
    let mut features = Features {
        database: context.database.cloned(),
        traces: context.traces.clone(),
        ..Features::default()
    };
    reload::start(context, tasks, &mut features).await;
    sinks::start(context, tasks, &mut features)?;
    links::start(context, &mut features);
    site::start(context, tasks, &mut features);
    splits::start(context, tasks, &mut features);
    observe::start(context, tasks, &mut features)?;
    let hosts = mirror::start(context, tasks, &mut features);
    let backups = autopilot::start(context, hosts.clone(), tasks, &mut features);
    let inspections = inspection::start(context, hosts.as_ref(), tasks, &mut features);
    let mirror = hosts.as_ref().map(|hosts| hosts.mirror.clone());
    let proofs = public::start(context, &inspections, hosts, tasks, &mut features).await;
    deploy::start(context, proofs, mirror, tasks, &mut features);
    directories::start(context, tasks, &mut features)?;
    restores::start(context, tasks, &mut features)?;
    setup::start(context, tasks, &mut features)?;
    files::start(context, tasks, &mut features).await?;
    Ok((features, backups))
}
