//! Checks the TLS certificates of the proxy and the API. The agent does not start if a file is unusable.

use std::error::Error as _;
use std::time::SystemTime;

use super::Subject;
use super::report::Check;
use basic_agent_cluster::checks;
use basic_agent_config::HttpsConfig;
use basic_agent_config::client_certificate::ClientCertificate;
use basic_agent_site::https::Authority;
use basic_agent_types::rfc3339;
use basic_peer::Validity;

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

/// One check for each domain, from what the running agent reports. The authority is not contacted.
pub(super) fn examine_domains(subject: &Subject, https: &HttpsConfig) -> Vec<Check> {
    if let Err(error) = Authority::open(https) {
        let next = "correct it; the agent cannot start otherwise";
        let check = Check::failure("certificate authority", error.to_string(), next);
        return vec![check.seen_if(error.source().map(ToString::to_string))];
    }
    let check = |domain: &String| {
        // Findings have the same subject.
        let name = format!("certificate {domain}");
        let Some(running) = subject.own_agent() else {
            return Check::unknown(name, "only the running agent can read it");
        };
        let findings = running.status.findings.iter();
        let findings = findings.filter(|it| it.subject.as_ref() == Some(&name));
        if let Some(it) = findings.min_by_key(|it| (it.severity, std::cmp::Reverse(it.family()))) {
            return Check::of_finding(name, it);
        }
        let Some(certificates) = &running.certificates else {
            return Check::unknown(name, "the running agent has not listed its certificates");
        };
        let listed = certificates.iter().find(|it| it.name == *domain);
        match listed.and_then(|it| it.expires.as_ref()) {
            Some(expires) => Check::ok(name, format!("it expires at {expires}")),
            None => Check::warning(
                name,
                "the running agent does not serve it",
                "restart the agent",
            ),
        }
    };
    https.domains.iter().map(check).collect()
}

fn expiry(
    name: &str,
    files: &ClientCertificate,
    validity: Option<Validity>,
    now: SystemTime,
) -> Check {
    let path = files.certificate.display();
    let Some(validity) = validity else {
        return Check::unknown(
            name,
            format!("{path} can be used, but its dates cannot be read"),
        );
    };
    match checks::certificate_expiry(&path.to_string(), validity, now) {
        Some(finding) => Check::of_finding(name, &finding),
        None => {
            let time = rfc3339(validity.not_after);
            Check::ok(name, format!("{path} and its key can be used until {time}"))
        }
    }
}

fn evaluate(name: &str, settings: [&'static str; 2], files: &ClientCertificate) -> Check {
    match files.open_as(settings) {
        Ok(tls) => {
            let validity = tls.certificate().and_then(|leaf| Validity::of(&leaf));
            expiry(name, files, validity, SystemTime::now())
        }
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
    fn an_invalid_certificate_fails_the_check() {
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
