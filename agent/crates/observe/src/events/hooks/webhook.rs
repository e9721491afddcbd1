//! The webhook: a POST of each event's JSON.
//!
//! A 2xx response within [`TIMEOUT`] is a delivery. After no response, 5xx, 408, 425 or 429 the request is retried
//! with backoff, or after `Retry-After`, for about a day. Any other status is final.

use std::time::Duration;

use basic_agent_cluster::outbound::retry::RetryPolicy;
use basic_agent_cluster::outbound::system_roots::NoRoots;
use basic_agent_cluster::outbound::{Client, SetupError, Url};
use basic_agent_config::WebhookUrl;
use http::Method;
use http::header::CONTENT_TYPE;
use rustls::pki_types::InvalidDnsNameError;

use super::payload::Payload;

pub(super) use basic_agent_cluster::outbound::Error as WebhookError;

const TIMEOUT: Duration = Duration::from_secs(10);
const RETRY: RetryPolicy = RetryPolicy::unlimited(Duration::from_secs(1), Duration::from_secs(40));
/// The total backoff after which an event is dropped.
const RETRY_FOR: Duration = Duration::from_secs(24 * 3600);

pub(super) struct Webhook {
    url: Url,
    client: Client,
    retry: RetryPolicy,
    retry_for: Duration,
}

/// Why a webhook cannot be called by https.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// The system has no certificates.
    #[error(
        "[events] webhook is an https URL, but no trusted root certificates could be loaded; use http if necessary"
    )]
    NoRoots(#[from] NoRoots),
    /// The host is not a valid TLS server name.
    #[error("[events] webhook: its host is not a valid TLS server name")]
    Name(#[from] InvalidDnsNameError),
    /// The TLS library rejected the configuration.
    #[error("[events] webhook: TLS cannot be set up")]
    Setup(#[from] rustls::Error),
}

impl Webhook {
    pub(super) fn new(url: &WebhookUrl) -> Result<Webhook, TlsError> {
        let scheme = if url.is_https() { "https" } else { "http" };
        let url = Url::parse(&format!(
            "{scheme}://{}{}",
            url.authority(),
            url.path_and_query()
        ))
        .map_err(|_| InvalidDnsNameError)?;
        let client = Client::new(&url, TIMEOUT).map_err(|error| match error {
            SetupError::NoRoots(error) => TlsError::NoRoots(error),
            SetupError::Library(error) => rustls::Error::General(error.to_string()).into(),
        })?;
        Ok(Webhook {
            url,
            client,
            retry: RETRY,
            retry_for: RETRY_FOR,
        })
    }

    /// Host and port.
    pub(super) fn target(&self) -> String {
        self.client.target().to_owned()
    }

    /// Delivers an event. `retrying` gets each error that is followed by a retry.
    pub(super) async fn deliver(
        &self,
        payload: &Payload,
        retrying: impl Fn(&WebhookError),
    ) -> Result<(), WebhookError> {
        let post = || {
            let request = self
                .client
                .request(Method::POST, self.url.clone())
                .header(CONTENT_TYPE, "application/json")
                .header("basic-event-id", &payload.event_id)
                .body(payload.body.clone());
            self.client.send(request)
        };
        self.retry.deliver(self.retry_for, post, retrying).await?;
        Ok(())
    }
}

#[cfg(test)]
mod tests;
