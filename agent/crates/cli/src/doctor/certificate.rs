//! Checks the TLS certificates of the proxy and the API. The agent does not start if one is unusable.

use std::error::Error as _;

use super::Subject;
use super::report::Check;
use basic_agent_peer::ClientCertificate;

const NAME: &str = "client certificate";

/// Yields no check for a certificate that is not configured.
pub(super) fn examine(subject: &Subject) -> impl Iterator<Item = Check> {
    let (proxy, api) = (
        subject.config.proxy.certificate(),
        subject.config.access.certificate(),
    );
    let proxy = proxy.map(|files| evaluate(NAME, ClientCertificate::PROXY, &files));
    let api = api.map(|files| evaluate("API certificate", ClientCertificate::API, &files));
    proxy.into_iter().chain(api)
}

fn evaluate(name: &str, settings: [&'static str; 2], files: &ClientCertificate) -> Check {
    match files.open_as(settings) {
        Ok(_) => Check::ok(
            name,
            format!("{} and its key can be used", files.certificate.display()),
        ),
        Err(error) => Check::failure(
            name,
            error.to_string(),
            format!(
                "correct the file, or {} and tls_key; the agent cannot start otherwise",
                settings[0]
            ),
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
        let evaluate = |files| evaluate(NAME, ClientCertificate::PROXY, files);
        assert_eq!(evaluate(&files).verdict, Verdict::Failure);
        let made = generate_simple_self_signed(["jobs.example".to_owned()]).unwrap();
        fs::write(&files.certificate, "no certificate").unwrap();
        fs::write(&files.key, made.signing_key.serialize_pem()).unwrap();
        fs::set_permissions(&files.key, Permissions::from_mode(0o600)).unwrap();
        assert_eq!(evaluate(&files).verdict, Verdict::Failure);
        fs::write(&files.certificate, made.cert.pem()).unwrap();
        assert_eq!(evaluate(&files).verdict, Verdict::Ok);
    }
}
