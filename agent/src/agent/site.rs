//! Opens and starts what visitors meet before the app: TLS, the port for plain HTTP and the maintenance mode.

use std::sync::Arc;

use basic_agent_config::{HttpsConfig, Settings};
use basic_agent_https::{Acme, Authority, Certificates, MaintenanceMode, Resolver};
use basic_agent_wiring::readiness;
use basic_balancer::{ErrorPage, OwnResponses, Proxy, ServerTls};
use tokio::net::TcpListener;
use tokio::sync::watch;

use super::core::Core;
use crate::api;
use crate::error::RunError;
use crate::keys::Keys;
use crate::peer_port::ClientCertificate;
use crate::tasks::Tasks;

/// The files that are read and the port that is bound before anything runs.
pub(super) struct OpenedSite {
    config: HttpsConfig,
    own: Option<(ClientCertificate, ServerTls)>,
    api: Option<ServerTls>,
    acme: Option<(Authority, Arc<Resolver>)>,
    http: Option<TcpListener>,
}

pub(crate) struct Site {
    pub(crate) certificates: Arc<Certificates>,
    pub(crate) maintenance: Arc<MaintenanceMode>,
    pub(crate) error_page: ErrorPage,
    pub(crate) own_responses: OwnResponses,
}

impl OpenedSite {
    /// `api` is the API's certificate, whose expiry is reported with the others.
    pub(super) async fn open(
        settings: &Settings,
        api: Option<ServerTls>,
    ) -> Result<Self, RunError> {
        let https = &settings.https;
        let files = settings.proxy.certificate();
        let own = files.as_ref().map(ClientCertificate::open).transpose()?;
        let authority = Authority::open(https).map_err(RunError::feature("certificates"))?;
        let mut http = None;
        if let Some(address) = https.http_listen {
            let failed =
                |error| format!("cannot listen on {address} ([proxy] http_listen): {error}");
            let bound = TcpListener::bind(address).await.map_err(failed);
            http = Some(bound.map_err(RunError::feature("the redirect to HTTPS"))?);
        }
        Ok(Self {
            config: https.clone(),
            acme: authority.map(|it| (it, Resolver::new(https.domains.clone(), own.clone()))),
            own: files.zip(own),
            api,
            http,
        })
    }

    /// The TLS configuration for the proxy's clients.
    pub(super) fn tls(&self) -> Option<ServerTls> {
        match &self.acme {
            Some((_, resolver)) => Some(resolver.tls()),
            None => self.own.as_ref().map(|(_, tls)| tls.clone()),
        }
    }

    /// The stored certificates and maintenance mode are in force when this returns, and so for the first request.
    pub(super) fn start(
        self,
        core: &Core,
        keys: &Keys,
        proxy: &Proxy,
        closed: watch::Receiver<bool>,
        tasks: &mut Tasks,
    ) -> Site {
        let mut files = Vec::new();
        if let Some((own, tls)) = self.own {
            files.push((ClientCertificate::PROXY[0], tls.clone()));
            tasks.spawn("certificate for clients", own.watch(tls));
        }
        files.extend(self.api.map(|tls| (ClientCertificate::API[0], tls)));
        let acme = self.acme.map(|opened| {
            let Core {
                cluster,
                records,
                rpc,
                ..
            } = core.clone();
            Acme::open(self.config, opened, cluster, records, rpc, keys.clone())
        });
        if let Some(acme) = acme.clone() {
            tasks.spawn("certificates", acme.clone().follow());
            let Core {
                cluster, replica, ..
            } = core.clone();
            tasks.spawn("certificate orders", async move {
                readiness::caught_up(&cluster, &replica).await;
                acme.run().await;
            });
        }
        if let Some(listener) = self.http {
            let serving =
                api::redirect::serve(listener, acme.clone(), proxy.local_addr().port(), closed);
            tasks.spawn("redirect to HTTPS", serving);
        }
        let error_page = proxy.error_page();
        let maintenance =
            MaintenanceMode::open(core.records.clone(), core.rpc.clone(), error_page.clone());
        tasks.spawn("maintenance mode", maintenance.clone().follow());
        Site {
            certificates: Certificates::new(core.cluster.identity().id.as_str(), acme, files),
            maintenance,
            error_page,
            own_responses: proxy.own_responses(),
        }
    }
}
