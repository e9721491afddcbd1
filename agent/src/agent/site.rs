//! Opens and starts what visitors meet before the app: TLS, the port for plain HTTP and the maintenance mode.

use std::sync::Arc;

use basic_agent_cluster::error::RunError;
use basic_agent_cluster::keys::Keys;
use basic_agent_cluster::members::readiness;
use basic_agent_cluster::routing::maintenance_page::MaintenancePage;
use basic_agent_cluster::tasks::Tasks;
use basic_agent_config::client_certificate::ClientCertificate;
use basic_agent_config::{Config, HttpsConfig};
use basic_agent_site::helper as network_helper;
use basic_agent_site::https::{
    Acme, Authority, Certificates, MaintenanceMode, PublicPorts, Resolver,
};
use basic_agent_site::rules::Rules;
use basic_agent_site::watch::{Presenter, ServerWatch};
use basic_balancer::{ErrorPage, OwnResponses, Proxy, ServerTls};

use super::core::Core;
use crate::features;

/// The files that are read and the ports that are bound before anything runs.
pub(super) struct OpenedSite {
    config: HttpsConfig,
    own: Option<(ClientCertificate, ServerTls)>,
    api: Option<ServerTls>,
    authority: Authority,
    ports: PublicPorts,
}

pub(crate) struct Site {
    pub(crate) certificates: Arc<Certificates>,
    pub(crate) web_server: Arc<ServerWatch>,
    pub(crate) maintenance: Arc<MaintenanceMode>,
    pub(crate) error_page: ErrorPage,
    pub(crate) own_responses: OwnResponses,
    resolver: Arc<Resolver>,
}

impl OpenedSite {
    /// `api` is the API's certificate, whose expiry is reported with the others.
    pub(super) fn open(
        settings: &Config,
        own: Option<(ClientCertificate, ServerTls)>,
        api: Option<ServerTls>,
        proxy: &Proxy,
    ) -> Result<Self, RunError> {
        let https = &settings.https;
        let authority = Authority::open(https).map_err(RunError::feature("certificates"))?;
        let ports = PublicPorts::open(https, proxy.ports(), settings.node.is_witness());
        Ok(Self {
            config: https.clone(),
            own,
            api,
            authority: authority.unwrap_or_else(|| Authority::unopened(https)),
            ports: ports.map_err(RunError::feature("HTTPS"))?,
        })
    }

    /// Reads `[proxy] tls_cert` and its key, if they are set.
    pub(super) fn own_certificate(
        settings: &Config,
    ) -> Result<Option<(ClientCertificate, ServerTls)>, RunError> {
        let files = settings.proxy.certificate();
        let tls = files.as_ref().map(ClientCertificate::open).transpose()?;
        Ok(files.zip(tls))
    }

    /// The stored certificates and maintenance mode are in force when this returns, and so for the first request.
    pub(super) fn start(
        self,
        settings: &Config,
        core: &Core,
        keys: &Keys,
        proxy: &Proxy,
        tasks: &mut Tasks,
    ) -> Site {
        let own_tls = self.own.as_ref().map(|(_, tls)| tls.clone());
        let resolver = Resolver::new(self.config.domains.clone(), own_tls);
        let mut files = Vec::new();
        if let Some((own, tls)) = self.own {
            files.push((ClientCertificate::PROXY[0], tls.clone()));
            tasks.spawn("certificate for clients", own.watch(tls));
        }
        files.extend(self.api.map(|tls| (ClientCertificate::API[0], tls)));
        let Core {
            cluster,
            replica,
            records,
            rpc,
            ..
        } = core.clone();
        let opened = (self.authority, resolver.clone());
        let acme = Acme::open(
            self.config,
            opened,
            self.ports.with_site(&settings.public),
            cluster.clone(),
            records,
            rpc,
            keys.clone(),
        );
        let certificates = Certificates::new(
            core.cluster.identity().id.as_str(),
            Some(acme.clone()),
            files,
        );
        let served = certificates.clone();
        let presenter = Presenter {
            check: |found| features::public::adopt(found).map(drop),
            present: Box::new(move |found| {
                served.adopt(found.iter().flat_map(features::public::adopt).collect());
            }),
        };
        let web_server = ServerWatch::open(settings, presenter);
        tasks.spawn("certificates", acme.clone().follow());
        let ordering = acme.clone().run();
        tasks.spawn("certificate orders", async move {
            readiness::caught_up(&cluster, &replica).await;
            ordering.await;
        });
        let error_page = proxy.error_page();
        let maintenance =
            MaintenanceMode::open(core.records.clone(), core.rpc.clone(), error_page.clone());
        tasks.spawn("maintenance mode", maintenance.clone().follow());
        Site {
            certificates,
            web_server,
            maintenance,
            error_page,
            own_responses: proxy.own_responses(),
            resolver,
        }
    }
}

impl Site {
    /// For the visitors who do not pass the proxy.
    pub(super) fn maintenance_page(&self) -> MaintenancePage {
        MaintenancePage::new(
            self.maintenance.since(),
            self.error_page.clone(),
            self.resolver.clone(),
        )
    }
}

/// Loads the kernel's rules for passthrough before the app can respond, or removes those of earlier settings. The rules refuse
/// visitors while the agent does not listen, so call it once the forwarder runs.
pub(super) async fn prepare_passthrough(settings: &Config) {
    let rules = Rules::of(settings);
    // Only the host's service may have loaded any.
    if rules.is_none() && std::env::var_os("STATE_DIRECTORY").is_none() {
        return;
    }
    let preparing = tokio::task::spawn_blocking(move || {
        rules
            .as_ref()
            .map_or_else(network_helper::remove, network_helper::keep)
    });
    if let Ok(Err(error)) = preparing.await {
        tracing::warn!(%error, "cannot bring the kernel's rules for passthrough in line with the settings");
    }
}
