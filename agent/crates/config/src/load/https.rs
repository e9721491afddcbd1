//! Reads the keys of `[proxy]` for ACME and for its buffers.

use super::reader::Reader;
use crate::buffers::BufferConfig;
use crate::https::HttpsConfig;
use crate::schema::proxy as keys;

impl Reader {
    pub(super) fn buffers(&mut self) -> BufferConfig {
        BufferConfig {
            memory_max: self.required(&keys::MEMORY_MAX),
            buffers_request_bodies: self.required(&keys::BUFFER_REQUEST_BODIES),
            disk_max: self.required(&keys::BUFFER_DISK_MAX),
        }
    }

    /// Call it after `[proxy] tls_cert` has been read.
    pub(super) fn https(&mut self) -> HttpsConfig {
        let has_certificate = (self.effective.iter()).any(|it| it.key.id() == keys::TLS_CERT.id());
        let http_listen = self.optional(&keys::HTTP_LISTEN);
        let https_listen = self.optional(&keys::HTTPS_LISTEN);
        let mut domains = Vec::new();
        for domain in self.required(&keys::DOMAINS) {
            if !domains.contains(&domain.0) {
                domains.push(domain.0);
            }
        }
        match (http_listen, domains.first()) {
            (None, Some(domain)) => {
                let expected = "possible without [proxy] http_listen, where the authority validates it; set that to \"0.0.0.0:80\"";
                self.refuse(keys::DOMAINS.id(), domain.clone(), expected);
            }
            (Some(address), None) if !has_certificate && https_listen.is_none() => {
                let expected = "possible without [proxy] domains, tls_cert or https_listen, because it redirects to HTTPS";
                self.refuse(keys::HTTP_LISTEN.id(), address.to_string(), expected);
            }
            _ => {}
        }
        HttpsConfig {
            http_listen,
            https_listen,
            domains,
            directory: self.required(&keys::ACME_DIRECTORY).0,
            email: self.optional(&keys::ACME_EMAIL).map(|email| email.0),
            ca_file: self.optional(&keys::ACME_CA_FILE),
        }
    }
}
