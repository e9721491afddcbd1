//! Checks the proxy's TLS certificate. The agent does not start if it is unusable.

use std::error::Error as _;

use super::Subject;
use super::report::Check;
use basic_agent_peer::ClientCertificate;

const NAME: &str = "client certificate";

/// Nothing where none is configured.
pub(super) fn examine(subject: &Subject) -> Option<Check> {
    let files = subject.config.proxy.certificate()?;
    Some(judge(&files))
}

fn judge(files: &ClientCertificate) -> Check {
    match files.open() {
        Ok(_) => Check::ok(
            NAME,
            format!("{} and its key can be used", files.certificate.display()),
        ),
        Err(error) => Check::failure(
            NAME,
            error.to_string(),
            "correct the file, or [proxy] tls_cert and tls_key; the agent cannot start otherwise",
        )
        .seen_if(error.source().map(ToString::to_string)),
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt as _;

    use rcgen::generate_simple_self_signed;

    use super::super::report::Verdict;
    use super::*;

    #[test]
    fn a_certificate_has_to_be_one() {
        let directory = tempfile::tempdir().unwrap();
        let files = ClientCertificate {
            certificate: directory.path().join("www.pem"),
            key: directory.path().join("www.key"),
        };
        assert_eq!(judge(&files).verdict, Verdict::Failure);
        let made = generate_simple_self_signed(["jobs.example".to_owned()]).unwrap();
        fs::write(&files.certificate, "no certificate").unwrap();
        fs::write(&files.key, made.signing_key.serialize_pem()).unwrap();
        fs::set_permissions(&files.key, Permissions::from_mode(0o600)).unwrap();
        assert_eq!(judge(&files).verdict, Verdict::Failure);
        fs::write(&files.certificate, made.cert.pem()).unwrap();
        assert_eq!(judge(&files).verdict, Verdict::Ok);
    }
}
