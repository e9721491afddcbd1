//! The system's root certificates, for TLS to servers other than agents.

use std::fmt;

use rustls::RootCertStore;

/// The system has no root certificates.
#[derive(Debug)]
pub struct NoRoots {
    /// The first error from loading them, if any.
    reason: Option<String>,
}

impl fmt::Display for NoRoots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("this system has no trusted root certificates")?;
        if let Some(reason) = &self.reason {
            write!(f, " ({reason})")?;
        }
        f.write_str("; install ca-certificates")
    }
}

impl std::error::Error for NoRoots {}

/// Loads the system's root certificates.
///
/// # Errors
/// There are none.
pub fn system_roots() -> Result<RootCertStore, NoRoots> {
    let found = rustls_native_certs::load_native_certs();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(found.certs);
    if roots.is_empty() {
        let reason = found.errors.first().map(ToString::to_string);
        return Err(NoRoots { reason });
    }
    Ok(roots)
}
