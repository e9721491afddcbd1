//! Webhooks against a listener with scripted responses.

use std::sync::Arc;

use parking_lot::Mutex;
use rcgen::{CertifiedKey, generate_simple_self_signed};
use rustls::pki_types::PrivateKeyDer;
use rustls::{RootCertStore, ServerConfig};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::*;

/// Responds to each request with the next status, repeating the last one. Returns the port and the
/// requests received.
async fn listener(
    statuses: &'static [u16],
    tls: Option<TlsAcceptor>,
) -> (u16, Arc<Mutex<Vec<String>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let requests = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&requests);
    tokio::spawn(async move {
        for number in 0..usize::MAX {
            let (stream, _) = listener.accept().await.unwrap();
            let status = statuses[number.min(statuses.len() - 1)];
            let request = match &tls {
                Some(tls) => match tls.accept(stream).await {
                    Ok(stream) => respond(stream, status).await,
                    Err(_) => continue,
                },
                None => respond(stream, status).await,
            };
            seen.lock().push(request);
        }
    });
    (port, requests)
}

async fn respond(mut stream: impl AsyncRead + AsyncWrite + Unpin, status: u16) -> String {
    let mut request = Vec::new();
    let mut buffer = [0; 1024];
    while !request.ends_with(b"}") {
        let count = stream.read(&mut buffer).await.unwrap();
        assert!(count > 0, "the request broke off");
        request.extend_from_slice(&buffer[..count]);
    }
    let wait = if status == 425 {
        "retry-after: 1\r\n"
    } else {
        ""
    };
    let head =
        format!("HTTP/1.1 {status} Told\r\n{wait}connection: close\r\ncontent-length: 0\r\n\r\n");
    stream.write_all(head.as_bytes()).await.unwrap();
    stream.shutdown().await.unwrap();
    String::from_utf8(request).unwrap()
}

fn payload() -> Payload {
    Payload {
        event_id: "n1/7".to_owned(),
        body: br#"{"id":7}"#.to_vec(),
    }
}

fn url(text: &str) -> WebhookUrl {
    text.parse().unwrap()
}

fn quick(webhook: Webhook) -> Webhook {
    Webhook {
        retry: RetryPolicy::unlimited(Duration::from_millis(1), Duration::ZERO),
        retry_for: Duration::from_millis(9),
        ..webhook
    }
}

#[tokio::test]
async fn an_event_is_posted_with_its_headers() {
    let (port, requests) = listener(&[204], None).await;
    let webhook = Webhook::new(&url(&format!("http://127.0.0.1:{port}/in?token=x"))).unwrap();
    webhook.deliver(&payload(), |_| {}).await.unwrap();
    let request = requests.lock()[0].clone();
    assert!(
        request.starts_with("POST /in?token=x HTTP/1.1\r\n"),
        "{request}"
    );
    for field in [
        "content-type: application/json\r\n",
        "basic-event-id: n1/7\r\n",
        "user-agent: basic-agent/",
    ] {
        assert!(request.contains(field), "{field} is missing: {request}");
    }
    assert!(request.contains(&format!("host: 127.0.0.1:{port}\r\n")));
    assert!(request.ends_with("\r\n\r\n{\"id\":7}"), "{request}");
}

#[tokio::test]
async fn a_receiver_that_is_busy_twice_is_notified_at_the_third_try() {
    let (port, requests) = listener(&[500, 429, 200], None).await;
    let webhook = quick(Webhook::new(&url(&format!("http://127.0.0.1:{port}"))).unwrap());
    let retries = Mutex::new(Vec::new());
    let payload = payload();
    let delivered = webhook.deliver(&payload, |error| {
        retries.lock().push(error.to_string());
    });
    delivered.await.unwrap();
    assert_eq!(requests.lock().len(), 3);
    let target = format!("127.0.0.1:{port}");
    assert_eq!(
        *retries.lock(),
        [
            format!("{target} answered 500 Internal Server Error"),
            format!("{target} answered 429 Too Many Requests")
        ]
    );
}

#[tokio::test]
async fn the_last_backoff_repeats_until_the_retry_time_is_used_up() {
    let (port, requests) = listener(&[503], None).await;
    let webhook = quick(Webhook::new(&url(&format!("http://127.0.0.1:{port}"))).unwrap());
    let error = webhook.deliver(&payload(), |_| {}).await.unwrap_err();
    assert!(error.to_string().contains("503"), "{error}");
    assert!((7..=10).contains(&requests.lock().len()));
}

#[tokio::test]
async fn a_rejected_event_is_not_retried() {
    let (port, requests) = listener(&[404], None).await;
    let target = format!("http://127.0.0.1:{port}/secret-token");
    let webhook = quick(Webhook::new(&url(&target)).unwrap());
    let error = webhook.deliver(&payload(), |_| {}).await.unwrap_err();
    assert_eq!(requests.lock().len(), 1);
    assert!(!error.to_string().contains("secret-token"), "{error}");
}

#[tokio::test]
async fn a_silent_receiver_times_out() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target = format!("http://{}", silent.local_addr().unwrap());
    let mut webhook = quick(Webhook::new(&url(&target)).unwrap());
    webhook.client = Client::new(&webhook.url, Duration::from_millis(20)).unwrap();
    let error = webhook.deliver(&payload(), |_| {}).await.unwrap_err();
    assert!(error.to_string().contains("within 20ms"), "{error}");
}

#[tokio::test]
async fn https_trusts_only_the_systems_roots() {
    let CertifiedKey { cert, signing_key } =
        generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let provider = basic_peer::provider();
    let key = PrivateKeyDer::try_from(signing_key.serialize_der()).unwrap();
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![cert.der().clone()], key)
        .unwrap();
    let (port, requests) = listener(&[200], Some(TlsAcceptor::from(Arc::new(config)))).await;
    let url = Url::parse(&format!("https://localhost:{port}/x")).unwrap();
    let trusting = |roots| Webhook {
        url: url.clone(),
        client: Client::with_roots(&url, TIMEOUT, roots).unwrap(),
        retry: RETRY,
        retry_for: RETRY_FOR,
    };

    let stranger = RootCertStore::empty();
    let distrustful = quick(trusting(stranger));
    let error = distrustful.deliver(&payload(), |_| {}).await.unwrap_err();
    assert!(error.to_string().contains("certificate"), "{error}");
    assert_eq!(requests.lock().len(), 0);

    let mut roots = RootCertStore::empty();
    roots.add(cert.der().clone()).unwrap();
    let webhook = trusting(roots);
    webhook.deliver(&payload(), |_| {}).await.unwrap();
    assert_eq!(requests.lock().len(), 1);
}

#[tokio::test]
async fn retry_after_lengthens_the_backoff() {
    let (port, requests) = listener(&[425], None).await;
    let webhook = quick(Webhook::new(&url(&format!("http://127.0.0.1:{port}"))).unwrap());
    webhook.deliver(&payload(), |_| {}).await.unwrap_err();
    assert_eq!(requests.lock().len(), 2, "one pause uses up the retry time");
}
