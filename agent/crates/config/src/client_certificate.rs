//! The certificate that clients of the proxy or the API see: `tls_cert` and `tls_key`.
//!
//! The two PEM files hold the certificate with its intermediates, and its private key. They are validated before
//! startup, except for whether clients will trust them. The files are then polled: valid changes apply without a
//! restart, and invalid ones are logged and ignored.

use std::path::PathBuf;
use std::sync::Arc;

use basic_balancer::ServerTls;
use basic_peer::certificate_files::{CertificateFileError, LOOK_INTERVAL, Pair, version};
use basic_peer::credentials::provider;
use rustls::ServerConfig;
use rustls::sign::SingleCertAndKey;
use rustls_pki_types::CertificateDer;
use tokio::time::sleep;
use tracing::{info, warn};

/// Where the certificate and its private key are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientCertificate {
    /// `[proxy] tls_cert`.
    pub certificate: PathBuf,
    /// `[proxy] tls_key`.
    pub key: PathBuf,
}

impl ClientCertificate {
    /// The API's settings, for error messages.
    pub const API: [&str; 2] = ["[api] tls_cert", "[api] tls_key"];
    /// The proxy's settings, for error messages.
    pub const PROXY: [&str; 2] = ["[proxy] tls_cert", "[proxy] tls_key"];

    /// Reads the files.
    ///
    /// # Errors
    /// [`CertificateFileError`].
    pub fn open(&self) -> Result<ServerTls, CertificateFileError> {
        self.open_as(Self::PROXY)
    }

    /// Reads the files, naming `settings` in errors.
    pub fn open_as(&self, settings: [&'static str; 2]) -> Result<ServerTls, CertificateFileError> {
        let (config, leaf) = self.load(settings)?;
        let tls = ServerTls::new(config);
        tls.set_certificate(leaf);
        Ok(tls)
    }

    /// Reloads the files whenever they change. Never returns.
    pub async fn watch(self, tls: ServerTls) {
        self.watch_as(Self::PROXY, tls).await;
    }

    /// Reloads the files whenever they change, naming `settings` in errors. Never returns.
    pub async fn watch_as(self, settings: [&'static str; 2], tls: ServerTls) {
        let mut seen = self.version();
        loop {
            sleep(LOOK_INTERVAL).await;
            let found = self.version();
            if found.is_none() || found == seen {
                continue;
            }
            seen = found;
            match self.load(settings) {
                Ok((config, leaf)) => {
                    tls.replace(config);
                    tls.set_certificate(leaf);
                    info!(certificate = %self.certificate.display(), "serving the new certificate to clients");
                }
                Err(error) => {
                    let cause = std::error::Error::source(&error).map(ToString::to_string);
                    warn!(%error, cause, "the new certificate cannot be used; still serving the previous one to clients");
                }
            }
        }
    }

    fn load(
        &self,
        [certificate, key]: [&'static str; 2],
    ) -> Result<(ServerConfig, Option<CertificateDer<'static>>), CertificateFileError> {
        let pair = Pair {
            certificate: (certificate, &self.certificate),
            key: (key, &self.key),
        };
        let certified = pair.load()?;
        let leaf = certified.cert.first().cloned();
        let config = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .expect("the provider has the default versions");
        let resolver = Arc::new(SingleCertAndKey::from(certified));
        Ok((
            config.with_no_client_auth().with_cert_resolver(resolver),
            leaf,
        ))
    }

    fn version(&self) -> Option<impl PartialEq + use<>> {
        version(&[&self.certificate, &self.key])
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt as _;

    use rcgen::generate_simple_self_signed;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn clients_get_a_renewed_certificate_but_never_an_invalid_one() {
        let directory = tempfile::tempdir().unwrap();
        let files = ClientCertificate {
            certificate: directory.path().join("www.pem"),
            key: directory.path().join("www.key"),
        };
        let renew = || {
            let made = generate_simple_self_signed(["jobs.example".to_owned()]).unwrap();
            fs::write(&files.certificate, made.cert.pem()).unwrap();
            fs::write(&files.key, made.signing_key.serialize_pem()).unwrap();
            fs::set_permissions(&files.key, Permissions::from_mode(0o600)).unwrap();
        };
        renew();
        let tls = files.open().unwrap();
        let first = tls.current();
        let watching = tokio::spawn(files.clone().watch(tls.clone()));
        sleep(LOOK_INTERVAL / 2).await;
        fs::write(&files.certificate, "no certificate").unwrap();
        sleep(LOOK_INTERVAL).await;
        assert!(Arc::ptr_eq(&first, &tls.current()));
        renew();
        sleep(LOOK_INTERVAL).await;
        assert!(!Arc::ptr_eq(&first, &tls.current()));
        watching.abort();
    }
}
