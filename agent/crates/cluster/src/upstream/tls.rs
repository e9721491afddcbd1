//! An app that speaks TLS (`[app] url = "https://…"`).
//!
//! Only the local agent uses TLS to the app. Other nodes' proxies go through that agent, as for any app that they
//! cannot reach directly ([`crate::tunnel::relay`]). The certificate therefore matters on one machine only, and the traffic
//! usually stays there. The agent accepts:
//!
//! - with `[app] tls_ca`, a certificate that is in that file or signed by one in it;
//! - otherwise, on this host, any certificate: the connection cannot be intercepted, and such certificates are
//!   usually self-signed or issued for public names;
//! - on other hosts, a certificate that the system trusts.
//!
//! ALPN selects HTTP/1.1, or HTTP/2 for gRPC, which the app must accept. A connection that closes without
//! `close_notify` is reported as an error, so that a truncated response is not mistaken for a complete one.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use basic_balancer::{Connect, Connecting, HttpVersion, Stream, Target, Way};
use basic_os::paths;
use http::uri::Scheme;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{VerifierBuilderError, WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, InvalidDnsNameError, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::dns::Addresses;
use crate::outbound::system_roots::{NoRoots, system_roots};
use basic_agent_config::{AppConfig, HostPort, HttpUrl};
use basic_peer::configure;

/// How long an app may leave sent data unread. The kernel cannot distinguish that from a dead host,
/// so this is longer than the limit for other agents, which always read.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// Why TLS to the app cannot be set up.
#[derive(Debug, thiserror::Error)]
pub enum EncryptedAppError {
    /// The host is not a valid TLS server name.
    #[error("[app] url: its host is not a valid TLS server name")]
    Name(#[from] InvalidDnsNameError),
    /// The app is on another host, and there are no trust roots to verify its certificate.
    #[error(
        "[app] url is an https URL of another host; set [app] tls_ca, or let the system trust its certificate"
    )]
    NoRoots(#[from] NoRoots),
    /// The certificate file cannot be read.
    #[error("[app] tls_ca: {} cannot be read, or holds no certificate", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: pem::Error,
    },
    /// No verifier can be built from the file's certificates.
    #[error("[app] tls_ca: {0}")]
    Verifier(#[from] VerifierBuilderError),
    /// The TLS library rejected the configuration.
    #[error("[app] url: TLS cannot be set up")]
    Setup(#[from] rustls::Error),
}

/// Connects to the local app over TLS.
#[derive(Clone)]
struct TlsApp {
    addresses: Arc<Addresses>,
    /// Its certificate is not verified, which is safe only on loopback.
    unverified: bool,
    name: ServerName<'static>,
    /// The name that the server is known to accept, if `name` is that of another site.
    usual_name: Option<ServerName<'static>>,
    /// As in `[app] url`.
    host: String,
    http1: TlsConnector,
    http2: TlsConnector,
}

/// The target for the app `host`, which resolved to `addresses`.
///
/// # Errors
/// [`EncryptedAppError`].
pub(crate) fn target(
    host: &HostPort,
    addresses: Arc<Addresses>,
    tls_ca: Option<&Path>,
) -> Result<Target, EncryptedAppError> {
    let provider = basic_peer::provider();
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()?;
    let trust = match tls_ca {
        None if addresses.is_loopback() => Some(Trust::Loopback),
        None => None,
        Some(file) => Some(listed(file, &provider)?),
    };
    let unverified = matches!(trust, Some(Trust::Loopback));
    let builder = match trust {
        None => builder.with_root_certificates(system_roots()?),
        Some(trust) => builder
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(AppVerifier { provider, trust })),
    };
    let config = builder.with_no_client_auth();
    let speaking = |version: HttpVersion| {
        let mut config = config.clone();
        config.alpn_protocols = vec![version.alpn().into()];
        TlsConnector::from(Arc::new(config))
    };
    let app = TlsApp {
        addresses,
        unverified,
        name: ServerName::try_from(host.host().to_owned())?,
        usual_name: None,
        host: host.to_string(),
        http1: speaking(HttpVersion::Http1),
        http2: speaking(HttpVersion::Http2),
    };
    Ok(app.into_target())
}

impl TlsApp {
    /// The outer error is that of the connection, and the inner one that of the handshake.
    async fn handshake(
        &self,
        name: &ServerName<'static>,
        version: HttpVersion,
    ) -> io::Result<io::Result<TlsStream<TcpStream>>> {
        let stream = self.addresses.open().await?;
        if self.unverified && !stream.peer_addr()?.ip().is_loopback() {
            return Err(io::Error::other(
                "the app has moved to another host; set [app] tls_ca",
            ));
        }
        configure(&stream, WRITE_TIMEOUT)?;
        let connector = match version {
            HttpVersion::Http1 => &self.http1,
            HttpVersion::Http2 => &self.http2,
        };
        Ok(connector.connect(name.clone(), stream).await)
    }

    fn into_target(self) -> Target {
        let host = self.host.clone();
        Target::Via(Way::new(format!("https://{host}"), Arc::new(self)).with_host(host))
    }
}

/// The target for a server of this host. It asks for the site `name` unless a request names another.
pub(crate) fn on_loopback(
    address: std::net::SocketAddr,
    name: Option<&str>,
) -> Result<Target, EncryptedAppError> {
    let url = HttpUrl::of_listener(address);
    let server = target(url.host_port(), Addresses::fixed(vec![address]), None)?;
    Ok(named(server, name))
}

/// Makes a target ask for the site `name` in its handshakes. Caddy has no certificate for an address.
pub(crate) fn named(target: Target, name: Option<&str>) -> Target {
    match name {
        Some(name) => target.with_server_name(name),
        None => target,
    }
}

/// `[app] probe_host` without its port.
pub(crate) fn probed_name(app: &AppConfig) -> Option<String> {
    let headers = app.probe_options().headers;
    let host = http::uri::Authority::try_from(headers.get(http::header::HOST)?.as_bytes()).ok()?;
    Some(host.host().to_owned())
}

/// Client settings that trust the certificates in `file`, and those that they have signed.
pub fn tls_trusting(file: &Path) -> Result<ClientConfig, EncryptedAppError> {
    let mut config = crate::outbound::tls(RootCertStore::empty());
    let provider = Arc::clone(config.crypto_provider());
    let trust = listed(file, &provider)?;
    config
        .dangerous()
        .set_certificate_verifier(Arc::new(AppVerifier { provider, trust }));
    Ok(config)
}

/// Begins TLS with a server of this host, whatever certificate that presents, and returns the certificate too.
pub async fn observe_tls(stream: TcpStream, name: &str) -> io::Result<(Box<dyn Stream>, Vec<u8>)> {
    let mut config = crate::outbound::tls(RootCertStore::empty());
    let provider = Arc::clone(config.crypto_provider());
    config
        .dangerous()
        .set_certificate_verifier(Arc::new(AppVerifier {
            provider,
            trust: Trust::Loopback,
        }));
    let name = ServerName::try_from(name.to_owned()).map_err(io::Error::other)?;
    let stream = TlsConnector::from(Arc::new(config))
        .connect(name, stream)
        .await?;
    let chain = stream.get_ref().1.peer_certificates();
    let own = chain
        .and_then(<[_]>::first)
        .ok_or(io::ErrorKind::InvalidData)?
        .to_vec();
    Ok((Box::new(stream), own))
}

fn listed(file: &Path, provider: &Arc<CryptoProvider>) -> Result<Trust, EncryptedAppError> {
    let unusable = |source| EncryptedAppError::File {
        path: file.to_owned(),
        source,
    };
    let bytes = paths::read(file).map_err(|error| unusable(pem::Error::Io(error)))?;
    let text = basic_os::text::pem(&bytes);
    let found = CertificateDer::pem_slice_iter(&text);
    let listed: Vec<_> = found.collect::<Result<_, _>>().map_err(unusable)?;
    if listed.is_empty() {
        return Err(unusable(pem::Error::NoItemsFound));
    }
    let mut roots = RootCertStore::empty();
    for certificate in &listed {
        roots.add(certificate.clone())?;
    }
    let signed = WebPkiServerVerifier::builder_with_provider(roots.into(), Arc::clone(provider));
    Ok(Trust::Listed(listed, signed.build()?))
}

impl Connect for TlsApp {
    /// A certificate that is verified must be valid for the name in the settings, so that name stays.
    fn with_server_name(&self, name: &str) -> Option<Target> {
        if !self.unverified {
            return None;
        }
        let name = rustls::pki_types::DnsName::try_from(name.to_string()).ok()?;
        let named = Self {
            name: ServerName::DnsName(name),
            usual_name: Some(self.name.clone()),
            ..self.clone()
        };
        Some(named.into_target())
    }

    fn scheme(&self) -> Scheme {
        Scheme::HTTPS
    }

    fn connect(&self, version: HttpVersion) -> Connecting<'_> {
        Box::pin(async move {
            let mut handshake = self.handshake(&self.name, version).await?;
            // A server may reject the names of no site, as nginx does with `ssl_reject_handshake`. That is no failure of
            // the app, so the server gets to answer the request, as it would for a client that sends such a `Host`.
            if let Some(usual) = &self.usual_name
                && handshake.as_ref().is_err_and(rejects_name)
            {
                handshake = self.handshake(usual, version).await?;
            }
            let stream = handshake.map_err(|error| {
                let message = explain(&error);
                io::Error::new(error.kind(), message)
            })?;
            let agreed = stream.get_ref().1.alpn_protocol();
            if version == HttpVersion::Http2 && agreed != Some(version.alpn().as_bytes()) {
                return Err(io::Error::other("the app does not support HTTP/2 over TLS"));
            }
            Ok(Box::new(stream) as Box<dyn Stream>)
        })
    }
}

fn rejects_name(error: &io::Error) -> bool {
    let cause = error
        .get_ref()
        .and_then(|inner| inner.downcast_ref::<rustls::Error>());
    matches!(cause, Some(rustls::Error::AlertReceived(_)))
}

fn explain(error: &io::Error) -> String {
    // rustls has no variant for this and passes on the name of webpki's.
    if error.to_string().contains("UnsupportedCertVersion") {
        return "the app's certificate is X.509 v1; reissue it as v3, with a subjectAltName"
            .to_owned();
    }
    format!("the TLS handshake with the app failed: {error}")
}

/// Verifies the app's certificate. Possession of the private key is always checked.
#[derive(Debug)]
struct AppVerifier {
    provider: Arc<CryptoProvider>,
    trust: Trust,
}

#[derive(Debug)]
enum Trust {
    /// Any certificate is accepted, because the app is on this host.
    Loopback,
    /// The app presents one of these certificates, issued for its name, or one that the verifier
    /// finds signed by them.
    Listed(Vec<CertificateDer<'static>>, Arc<WebPkiServerVerifier>),
}

impl ServerCertVerifier for AppVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        status: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        match &self.trust {
            Trust::Loopback => Ok(ServerCertVerified::assertion()),
            // Many servers use a self-signed CA certificate, as `openssl req -x509` creates. The
            // webpki verifier rejects a CA certificate as a server's, so check it here.
            Trust::Listed(listed, _) if listed.contains(end_entity) => {
                verify_server_name(&ParsedCertificate::try_from(end_entity)?, name)?;
                Ok(ServerCertVerified::assertion())
            }
            Trust::Listed(_, signed) => {
                signed.verify_server_cert(end_entity, intermediates, name, status, now)
            }
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signed, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signed, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider
            .signature_verification_algorithms
            .supported_schemes()
    }
}

#[cfg(test)]
mod tests;
