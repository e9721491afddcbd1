//! The site's own addresses, its web server's certificates, and the tests of the standbys.

use std::sync::Arc;

use basic_agent_api::Features;
use basic_agent_cluster::backups::Flusher;
use basic_agent_cluster::tasks::Tasks;
use basic_agent_mirror::coverage::periodic::Inspections;
use basic_agent_release::proof::{self, Proofs};
use basic_agent_site::https::Adopted;
use basic_agent_site::ports::sampling;
use basic_agent_site::watch as site;
use basic_agent_site::watch::{SiteCertificate, SiteWatch};

use super::Context;

/// The web server's files have been read when this returns.
pub(super) async fn start(
    context: &Context<'_>,
    inspections: &Inspections,
    hosts: Option<basic_agent_mirror::Hosts>,
    tasks: &mut Tasks,
    features: &mut Features,
) -> Arc<Proofs> {
    let core = context.core;
    let site = SiteWatch::new(site::Parts {
        conditions: core.conditions.clone(),
        settings: context.reloader.loaded(),
        cluster: core.cluster.clone(),
        rpc: core.rpc.clone(),
        listeners: inspections.listeners(),
        bans: context.forwarder.bans(),
        server: context.site.web_server.clone(),
    });
    let node = &context.settings.node;
    if !node.is_witness() && !node.is_dormant() {
        site.refresh().await;
        tasks.spawn("the site's addresses", site.clone().run());
        features.monitored.push(site.clone());
        if sampling::is_needed(context.settings) {
            tasks.spawn(
                "samples of responses",
                sampling::run(
                    context.settings.clone(),
                    context.apps.supervisor().clone(),
                    site.clone(),
                ),
            );
        }
    }
    let proofs = Proofs::new(proof::Parts {
        settings: context.reloader.loaded(),
        cluster: core.cluster.clone(),
        rpc: core.rpc.clone(),
        records: core.records.clone(),
        writer: context.roles.writer.clone(),
        flusher: Flusher::new(core.cluster.clone(), core.rpc.clone()),
        supervisor: context.apps.supervisor().clone(),
        forwarder: context.forwarder.clone(),
        site: site.clone(),
        hosts,
        deployments: context.deployments.clone(),
        rollouts: context.rollouts.clone(),
    });
    features.monitored.push(proofs.clone());
    features.monitored.push(context.forwarder.clone());
    let routes = basic_agent_api::public::routes(
        site,
        context.forwarder.clone(),
        proofs.clone(),
        context.audit.clone(),
    );
    features.routes.push(routes);
    proofs
}

/// Prepares one of the web server's certificates for the maintenance page and the reports.
pub(crate) fn adopt(certificate: &SiteCertificate) -> Result<Adopted, String> {
    let SiteCertificate {
        file,
        names,
        chain,
        key,
    } = certificate;
    Adopted::new(
        file.clone(),
        names.clone(),
        chain.as_bytes(),
        key.as_bytes(),
    )
}
