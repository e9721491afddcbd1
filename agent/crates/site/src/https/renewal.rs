//! ACME Renewal Information (RFC 9773): the authority suggests when to renew, and moves that forward before it revokes.
//!
//! Each node asks for itself. The time within the suggested window follows from the certificate, so all agree on it
//! without a record. Without a suggestion, `schedule` decides alone. Times are milliseconds since 1970.

use std::ops::Range;
use std::time::{Duration, SystemTime};

use basic_agent_types::{duration_ms, millis};
use instant_acme::CertificateIdentifier;
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, Der};
use serde_json::Value;
use tracing::debug;
use x509_cert::Certificate;
use x509_cert::der::Decode as _;
use x509_cert::ext::pkix::AuthorityKeyIdentifier;

use crate::https::Acme;
use crate::https::schedule::Failure;
use crate::https::store::Issued;

const INTERVAL: Duration = Duration::from_secs(2);
const HOUR: Duration = Duration::from_secs(3600);
/// The time between requests if the authority names none, and the limits of one that it names.
const POLL_DEFAULT: Duration = Duration::from_secs(6 * 3600);
const POLL_MIN: Duration = Duration::from_secs(5);
const POLL_MAX: Duration = Duration::from_secs(24 * 3600);
/// How long a certificate is kept after two in quick succession. Otherwise an authority that always suggests the past
/// would cause endless orders.
const AGE_MIN: Duration = Duration::from_secs(6 * 3600);

/// What the authority has said about one certificate.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Advice {
    /// Identifies the certificate.
    received: u64,
    renew_at: Option<u64>,
    not_before: u64,
    next_request: u64,
}

impl Advice {
    /// For a certificate that the authority has not been asked about. `last` may be for its predecessor.
    fn new(issued: &Issued, last: Option<Self>) -> Self {
        let is_quick = |last: Self| issued.received.abs_diff(last.received) < duration_ms(AGE_MIN);
        let age_min = if last.is_some_and(is_quick) {
            AGE_MIN
        } else {
            Duration::ZERO
        };
        Self {
            received: issued.received,
            renew_at: None,
            not_before: issued.received + duration_ms(age_min),
            next_request: 0,
        }
    }
}

impl Acme {
    /// When to renew `issued`, if the authority has suggested a time.
    pub(crate) fn advised_renewal(&self, domain: &str, issued: &Issued) -> Option<u64> {
        let advice = *self.advice.lock().get(domain)?;
        let renew_at = advice
            .renew_at
            .filter(|_| advice.received == issued.received)?;
        // Later than this, the certificate would be reported as expiring.
        let latest = issued.expires - issued.expires.saturating_sub(issued.received) * 3 / 10;
        Some(renew_at.max(advice.not_before).min(latest))
    }

    /// Never returns.
    pub(crate) async fn keep_asking_for_advice(&self) {
        loop {
            for domain in &self.ordered_domains() {
                let issued = self
                    .store
                    .progress(domain)
                    .ok()
                    .and_then(|progress| progress.issued);
                if let Some(issued) = issued {
                    self.update_advice(domain, &issued).await;
                }
            }
            self.next_round(INTERVAL).await;
        }
    }

    async fn update_advice(&self, domain: &str, issued: &Issued) {
        let last = self.advice.lock().get(domain).copied();
        let current = last.filter(|last| last.received == issued.received);
        let mut advice = current.unwrap_or_else(|| Advice::new(issued, last));
        let now = millis(SystemTime::now());
        if now < advice.next_request || now > issued.expires {
            return;
        }
        let delay = self.ask(issued, &mut advice).await.unwrap_or_else(|error| {
            debug!(domain, %error, "no renewal information");
            error.retry_after.max(HOUR)
        });
        advice.next_request = now + duration_ms(delay.clamp(POLL_MIN, POLL_MAX));
        self.advice.lock().insert(domain.to_owned(), advice);
    }

    /// Updates `advice`, and returns the delay until the next request.
    async fn ask(&self, issued: &Issued, advice: &mut Advice) -> Result<Duration, Failure> {
        let directory = self.authority.get_json(&self.config.directory).await?;
        let base = directory.body()["renewalInfo"].as_str();
        let (Some(base), Some(id)) = (base, identifier(&issued.chain)) else {
            return Ok(POLL_MAX);
        };
        let url = format!("{}/{id}", base.trim_end_matches('/'));
        let response = self.authority.get_json(&url).await?;
        let window = window(response.body());
        let window = window.ok_or_else(|| Failure::outage("the suggested window is invalid"))?;
        advice.renew_at = Some(choose(&window, &issued.chain));
        let delay = crate::https::transport::retry_after(response.headers(), SystemTime::now());
        Ok(delay.unwrap_or(POLL_DEFAULT))
    }
}

/// The authority's name for the first certificate of `chain`.
pub(crate) fn identifier(chain: &str) -> Option<CertificateIdentifier<'static>> {
    let leaf = CertificateDer::from_pem_slice(chain.as_bytes()).ok()?;
    let certificate = Certificate::from_der(&leaf).ok()?;
    let fields = certificate.tbs_certificate();
    let (_, issuer) = fields.get_extension::<AuthorityKeyIdentifier>().ok()??;
    let issuer = issuer.key_identifier?;
    let serial = Der::from_slice(fields.serial_number().as_bytes());
    Some(CertificateIdentifier::new(Der::from_slice(issuer.as_bytes()), serial).into_owned())
}

fn window(response: &Value) -> Option<Range<u64>> {
    let time = |name: &str| {
        let time: jiff::Timestamp = response["suggestedWindow"][name].as_str()?.parse().ok()?;
        u64::try_from(time.as_millisecond()).ok()
    };
    Some(time("start")?..time("end")?).filter(|window| !window.is_empty())
}

/// A time in `window` that is uniform over certificates.
fn choose(window: &Range<u64>, chain: &str) -> u64 {
    let mut random = [0; 8];
    random.copy_from_slice(&blake3::hash(chain.as_bytes()).as_bytes()[..8]);
    window.start + u64::from_le_bytes(random) % (window.end - window.start)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_time_is_chosen_only_from_a_valid_window() {
        let read = |start: &str, end: &str| {
            window(&json!({"suggestedWindow": {"start": start, "end": end}}))
        };
        let valid = read("1970-01-01T00:00:01Z", "1970-01-01T08:00:03.5+08:00").unwrap();
        assert_eq!(valid, 1000..3500);
        assert!(valid.contains(&choose(&valid, "a")));
        assert_eq!(read("2030-01-01T00:00:00Z", "2030-01-01T00:00:00Z"), None);
        assert_eq!(read("soon", "2030-01-01T00:00:00Z"), None);
        assert_eq!(window(&json!([])), None);
    }
}
