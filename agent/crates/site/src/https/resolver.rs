//! Chooses the certificate for a TLS handshake by the name that the client asks for.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use arc_swap::ArcSwap;
use basic_balancer::ServerTls;
use basic_peer::Validity;
use rustls::client::verify_server_name;
use rustls::server::{ClientHello, ParsedCertificate, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, Error, ServerConfig};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName};

use crate::https::adopted::{self, Adopted};

/// A certificate that matches its key and its domain.
#[derive(Clone, Debug)]
pub(crate) struct Usable {
    certified: Arc<CertifiedKey>,
    pub(crate) validity: Validity,
}

impl Usable {
    pub(crate) fn new(domain: &str, chain: &str, key: Vec<u8>) -> Result<Self, Error> {
        let chain: Result<_, _> = CertificateDer::pem_slice_iter(chain.as_bytes()).collect();
        let chain = chain.map_err(|_| CertificateError::BadEncoding)?;
        let key = PrivatePkcs8KeyDer::from(key).into();
        let certified = CertifiedKey::from_der(chain, key, &basic_peer::provider())?;
        let leaf = certified.end_entity_cert()?;
        let name = ServerName::try_from(domain).map_err(|_| Error::UnsupportedNameType)?;
        verify_server_name(&ParsedCertificate::try_from(leaf)?, &name)?;
        Ok(Self {
            validity: Validity::of(leaf).ok_or(CertificateError::BadEncoding)?,
            certified: Arc::new(certified),
        })
    }
}

/// The certificates that the proxy presents.
#[derive(Debug)]
pub struct Resolver {
    domains: ArcSwap<Vec<String>>,
    served: ArcSwap<HashMap<String, Usable>>,
    /// `[proxy] tls_cert`, for other names and for a domain without a valid certificate.
    own: Option<ServerTls>,
    /// The web server's, with that of its default site first.
    pub(crate) adopted: ArcSwap<Vec<Adopted>>,
    /// Self-signed, for when there is no other. An authority that was redirected to HTTPS accepts any certificate.
    placeholder: OnceLock<Option<Arc<CertifiedKey>>>,
}

impl Resolver {
    /// Begins with no certificate besides the operator's `own`.
    pub fn new(domains: Vec<String>, own: Option<ServerTls>) -> Arc<Self> {
        Arc::new(Self {
            domains: ArcSwap::from_pointee(domains),
            placeholder: OnceLock::new(),
            served: ArcSwap::default(),
            adopted: ArcSwap::default(),
            own,
        })
    }

    /// The proxy's TLS configuration.
    pub fn tls(self: &Arc<Self>) -> ServerTls {
        let config = ServerConfig::builder_with_provider(basic_peer::provider())
            .with_safe_default_protocol_versions()
            .expect("ring supports the default TLS versions");
        ServerTls::new(
            config
                .with_no_client_auth()
                .with_cert_resolver(self.clone()),
        )
    }

    pub(crate) fn validity(&self, domain: &str) -> Option<Validity> {
        Some(self.served.load().get(domain)?.validity)
    }

    pub(crate) fn has_own(&self) -> bool {
        self.own.is_some()
    }

    /// Whether a certificate for `host` is presented.
    pub(crate) fn covers(&self, host: &str) -> bool {
        let is_own = || {
            let leaf = self.own.as_ref()?.certificate()?;
            let name = ServerName::try_from(host).ok()?;
            verify_server_name(&ParsedCertificate::try_from(&*leaf).ok()?, &name).ok()
        };
        self.served.load().contains_key(host) || is_own().is_some()
    }

    /// Replaces the domains, and stops presenting the certificates of others.
    pub(crate) fn set_domains(&self, domains: &[String]) {
        if self.domains.load().as_slice() == domains {
            return;
        }
        self.domains.store(Arc::new(domains.to_vec()));
        self.served.rcu(|served| {
            let mut served = HashMap::clone(served);
            served.retain(|domain, _| domains.contains(domain));
            served
        });
    }

    pub(crate) fn serve(&self, domain: &str, usable: &Usable) {
        self.served.rcu(|served| {
            let mut served = HashMap::clone(served);
            served.insert(domain.to_owned(), usable.clone());
            served
        });
    }
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let served = self.served.load();
        let named = hello
            .server_name()
            .and_then(|name| served.get(name.trim_end_matches('.')));
        let valid =
            named.filter(|certificate| !certificate.validity.has_expired(SystemTime::now()));
        if valid.is_none() {
            let all = self.adopted.load();
            let name = hello.server_name().unwrap_or_default();
            let found = adopted::find(&all, name.trim_end_matches('.'));
            let is_default = named.is_none() && self.own.is_none();
            if let Some(found) = found.or(all.first().filter(|_| is_default)) {
                return Some(found.certified.clone());
            } else if let Some(own) = &self.own {
                return own.current().cert_resolver.resolve(hello);
            }
        }
        // A health check by IP address sends no name.
        let first = || {
            self.domains
                .load()
                .iter()
                .find_map(|domain| served.get(domain))
        };
        match named.or_else(first) {
            Some(usable) => Some(usable.certified.clone()),
            None => self.placeholder.get_or_init(placeholder).clone(),
        }
    }
}

fn placeholder() -> Option<Arc<CertifiedKey>> {
    const NAME: &str = "no-certificate-yet.invalid";
    let made = rcgen::generate_simple_self_signed([NAME.to_owned()]).ok()?;
    let usable = Usable::new(NAME, &made.cert.pem(), made.signing_key.serialize_der());
    Some(usable.ok()?.certified)
}

#[cfg(test)]
mod tests {
    use rcgen::generate_simple_self_signed;

    use super::*;

    #[test]
    fn a_certificate_must_match_its_domain_and_its_key() {
        let make = || generate_simple_self_signed(["a.test".to_owned()]).unwrap();
        let (made, other) = (make(), make());
        let (chain, key) = (made.cert.pem(), || made.signing_key.serialize_der());
        assert!(Usable::new("a.test", &chain, key()).is_ok());
        assert!(Usable::new("b.test", &chain, key()).is_err());
        assert!(Usable::new("a.test", &other.cert.pem(), key()).is_err());
        assert!(Usable::new("a.test", "<html>", key()).is_err());
    }
}
