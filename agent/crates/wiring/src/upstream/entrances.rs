//! A web server that has moved its ports 80 and 443 to loopback. Each request reaches the port that its client has used.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use basic_agent_config::{Settings, WebServerKind};
use basic_balancer::{Connect, Connecting, Entrance, HttpVersion, Target, Way};
use http::uri::Scheme;

use super::tls::{self, EncryptedAppError};

struct Entrances {
    /// `[app] url`, which the probes use.
    app: Target,
    http: Option<Target>,
    https: Option<Target>,
}

/// Adds the web server's listeners to `app`, if the proxy has taken that server's ports.
pub(crate) fn target(app: Target, settings: &Settings) -> Result<Target, EncryptedAppError> {
    let server = settings.public.server.as_ref();
    let Some(server) = server.filter(|it| it.kind != WebServerKind::Caddy) else {
        return Ok(app);
    };
    let local = |port: u16| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let name = tls::probed_name(&settings.app);
    let https = server
        .https_port
        .map(|it| tls::on_loopback(local(it), name.as_deref()));
    let entrances = Entrances {
        http: server.http_port.map(|it| local(it).into()),
        https: https.transpose()?,
        app: app.clone(),
    };
    let way = Way::new(app.to_string(), Arc::new(entrances));
    Ok(Target::Via(way.with_host(app.host())))
}

impl Connect for Entrances {
    fn connect(&self, version: HttpVersion) -> Connecting<'_> {
        // Only gRPC uses HTTP/2 here, and it has no entrance. The web server's rules for it are among those of TLS.
        let tls = self
            .https
            .as_ref()
            .filter(|_| version == HttpVersion::Http2);
        Box::pin(tls.unwrap_or(&self.app).connect(version))
    }

    fn at(self: Arc<Self>, entrance: &Entrance) -> Option<Target> {
        let encrypted = || {
            let https = self.https.as_ref()?;
            Some(https.at(entrance).unwrap_or_else(|| https.clone()))
        };
        match entrance {
            Entrance::Plain => self.http.clone().or_else(encrypted),
            Entrance::Tls(_) => encrypted().or_else(|| self.http.clone()),
        }
    }

    fn scheme(&self) -> Scheme {
        self.https.as_ref().unwrap_or(&self.app).scheme()
    }
}
