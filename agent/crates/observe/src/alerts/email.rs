//! Sends a notification by SMTP.

use std::time::Duration;

use basic_agent_cluster::outbound::Error;
use basic_agent_cluster::outbound::retry::Failure;
use basic_agent_config::{HostPort, HttpsConfig, Mailing, Printable};
use lettre::message::header::ContentType;
use lettre::transport::smtp::authentication::Credentials;
use lettre::transport::smtp::extension::ClientId;
use lettre::transport::smtp::{self, SUBMISSIONS_PORT, SmtpTransportBuilder};
use lettre::{Message, SmtpTransport, Transport as _};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// The limit of each read and write. Some servers delay their greeting by seconds on purpose.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// The limit of a whole delivery, for which the other receivers wait.
const TIMEOUT: Duration = Duration::from_secs(20);

pub(super) async fn send(
    mailing: &Mailing,
    password: Option<String>,
    subject: String,
    text: String,
) -> Result<(), Error> {
    let message = message(mailing, subject, text)
        .map_err(|error| Error::new(Failure::Lasting, error.to_string()))?;
    let mailing = mailing.clone();
    let sending = spawn_blocking(move || {
        let mut transport = transport(&mailing.server)?.timeout(Some(STEP_TIMEOUT));
        // An alert must go out even if the host's name cannot be read.
        let host = std::fs::read_to_string("/proc/sys/kernel/hostname").ok();
        if let Some(name) = greeting(host.as_deref(), &mailing.from) {
            transport = transport.hello_name(ClientId::Domain(name));
        }
        if let Some(password) = password {
            transport = transport.credentials(Credentials::new(mailing.user, password));
        }
        transport.build().send(&message).map(drop)
    });
    let (failure, cause) = match timeout(TIMEOUT, sending).await {
        Ok(Ok(Ok(()))) => return Ok(()),
        Ok(Ok(Err(error))) if error.is_permanent() => (Failure::Lasting, error.to_string()),
        Ok(Ok(Err(error))) => (Failure::Passing, error.to_string()),
        Ok(Err(error)) => (Failure::Passing, error.to_string()),
        Err(_) => (Failure::Passing, "timeout".to_owned()),
    };
    Err(Error::new(
        failure,
        format!(
            "the mail server has not taken the message: {}",
            Printable::plain(&cause)
        ),
    ))
}

fn message(
    mailing: &Mailing,
    subject: String,
    text: String,
) -> Result<Message, Box<dyn std::error::Error + Send + Sync>> {
    let mut builder = Message::builder().from(mailing.from.parse()?);
    for recipient in &mailing.to {
        builder = builder.to(recipient.parse()?);
    }
    // Large providers refuse a message without an id.
    let domain = mailing.from.rsplit('@').next().unwrap_or_default();
    let id = format!("<{:032x}@{domain}>", rand::random::<u128>());
    let builder = builder.message_id(Some(id)).subject(subject);
    Ok(builder.header(ContentType::TEXT_PLAIN).body(text)?)
}

/// Neither the password nor an alert leaves this host unencrypted.
fn transport(server: &HostPort) -> Result<SmtpTransportBuilder, smtp::Error> {
    let builder = match server.port() {
        SUBMISSIONS_PORT => SmtpTransport::relay(server.host())?,
        _ if server.is_loopback() => SmtpTransport::builder_dangerous(server.host()),
        _ => SmtpTransport::starttls_relay(server.host())?,
    };
    Ok(builder.port(server.port()))
}

/// The name for `EHLO`. Some relays refuse lettre's default, which is `[127.0.0.1]`, and others a name without a domain.
fn greeting(host: Option<&str>, sender: &str) -> Option<String> {
    let (_, domain) = sender.trim_end_matches('>').rsplit_once('@')?;
    let host = host
        .map(str::trim)
        .filter(|host| !host.starts_with("localhost"));
    let qualified = host.map(|host| {
        if host.contains('.') {
            host.to_owned()
        } else {
            format!("{host}.{domain}")
        }
    });
    qualified
        .as_deref()
        .into_iter()
        .chain([domain])
        .find_map(|name| HttpsConfig::parse_domain(name).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_greeting_is_a_valid_name_with_a_domain() {
        for (host, expected) in [
            (Some("n1.example.net\n"), "n1.example.net"),
            (Some("n1\n"), "n1.example.org"),
            (Some("localhost.localdomain"), "example.org"),
            (Some("my host"), "example.org"),
            (None, "example.org"),
        ] {
            assert_eq!(greeting(host, "alerts@example.org").unwrap(), expected);
        }
    }
}
