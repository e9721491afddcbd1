//! The certificates of the site's web server. The agent presents them with the maintenance page, and reports their expiry.

use std::path::PathBuf;
use std::sync::Arc;

use basic_peer::Validity;
use rustls::client::verify_server_name;
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};

/// One site's certificate.
#[derive(Clone, Debug)]
pub struct Adopted {
    pub(crate) file: PathBuf,
    /// The site's names, in lower case.
    names: Vec<String>,
    pub(crate) certified: Arc<CertifiedKey>,
    pub(crate) validity: Validity,
}

impl Adopted {
    /// `chain` and `key` are PEM, and may hold other sections too. `file` names the certificate in reports.
    ///
    /// # Errors
    /// Why the agent cannot present it.
    pub fn new(
        file: PathBuf,
        names: Vec<String>,
        chain: &[u8],
        key: &[u8],
    ) -> Result<Self, String> {
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(chain).collect();
        let chain = chain.map_err(|_| "its certificate is not valid PEM")?;
        let key = PrivateKeyDer::from_pem_slice(key)
            .map_err(|_| "its key is missing, is not valid PEM, or has a passphrase")?;
        let validity = chain.first().and_then(|leaf| Validity::of(leaf));
        let validity = validity.ok_or("it holds no readable certificate")?;
        let certified = CertifiedKey::from_der(chain, key, &basic_peer::provider())
            .map_err(|error| format!("its key cannot be used with it: {error}"))?;
        Ok(Self {
            file,
            names,
            certified: Arc::new(certified),
            validity,
        })
    }

    fn is_valid_for(&self, host: &str) -> bool {
        let verify = || {
            let leaf = ParsedCertificate::try_from(self.certified.end_entity_cert().ok()?).ok()?;
            verify_server_name(&leaf, &ServerName::try_from(host).ok()?).ok()
        };
        verify().is_some()
    }
}

/// The certificate of the site that has the name `host`, or else one that is valid for it, as a wildcard is.
pub(crate) fn find<'a>(all: &'a [Adopted], host: &str) -> Option<&'a Adopted> {
    let named = all
        .iter()
        .find(|certificate| certificate.names.iter().any(|name| name == host));
    named.or_else(|| {
        all.iter()
            .find(|certificate| certificate.is_valid_for(host))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn adopted(site: &str, certified: &str) -> Adopted {
        let made = rcgen::generate_simple_self_signed([certified.to_owned()]).unwrap();
        let both = made.signing_key.serialize_pem() + &made.cert.pem();
        let both = both.as_bytes();
        Adopted::new(site.into(), vec![site.to_owned()], both, both).unwrap()
    }

    #[test]
    fn a_sites_own_certificate_comes_before_a_wildcard() {
        let all = [
            adopted("any", "*.a.test"),
            adopted("www.a.test", "www.a.test"),
        ];
        let found = |host| find(&all, host).map(|certificate| certificate.file.to_str().unwrap());
        assert_eq!(found("www.a.test"), Some("www.a.test"));
        assert_eq!(found("b.a.test"), Some("any"));
        assert_eq!(found("b.test"), None);
    }

    #[test]
    fn a_certificate_with_another_key_is_refused() {
        let make = || rcgen::generate_simple_self_signed(["a.test".to_owned()]).unwrap();
        let (chain, key) = (make().cert.pem(), make().signing_key.serialize_pem());
        assert!(Adopted::new("a".into(), Vec::new(), chain.as_bytes(), key.as_bytes()).is_err());
    }
}
