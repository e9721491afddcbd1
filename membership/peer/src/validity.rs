//! When a certificate is valid, and when its expiry deserves a warning.

use std::time::{Duration, SystemTime};

use x509_cert::Certificate;
use x509_cert::der::Decode as _;

/// The earliest warning before an expiry.
const WARNING_MAX: Duration = Duration::from_secs(21 * 24 * 3600);

/// The dates of a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// The start of its validity.
    pub not_before: SystemTime,
    /// Its expiry.
    pub not_after: SystemTime,
}

impl Validity {
    /// `None` unless `der` is an X.509 certificate.
    pub fn of(der: &[u8]) -> Option<Self> {
        let validity = *Certificate::from_der(der)
            .ok()?
            .tbs_certificate()
            .validity();
        Some(Self {
            not_before: validity.not_before.to_system_time(),
            not_after: validity.not_after.to_system_time(),
        })
    }

    /// Whether clients reject it as expired.
    pub fn has_expired(&self, now: SystemTime) -> bool {
        now > self.not_after
    }

    /// Whether less than a quarter of its lifetime is left, and less than three weeks.
    ///
    /// Automatic renewal begins with a third left, so it has failed for a while by then.
    pub fn is_expiring(&self, now: SystemTime) -> bool {
        let lifetime = self.not_after.duration_since(self.not_before);
        now + (lifetime.unwrap_or_default() / 4).min(WARNING_MAX) > self.not_after
    }
}
