use std::fs;
use std::net::SocketAddr;

use rcgen::{BasicConstraints, CertificateParams, CertifiedKey, IsCa, KeyPair};
use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::*;

fn certificate(name: &str) -> CertifiedKey<KeyPair> {
    rcgen::generate_simple_self_signed([name.to_owned()]).unwrap()
}

/// A self-signed CA certificate, as `openssl req -x509` creates.
fn authority(name: &str) -> CertifiedKey<KeyPair> {
    let mut params = CertificateParams::new([name.to_owned()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let signing_key = KeyPair::generate().unwrap();
    let cert = params.self_signed(&signing_key).unwrap();
    CertifiedKey { cert, signing_key }
}

/// An app that sends the negotiated protocol, or else "hello", after each TLS handshake.
async fn app(made: &CertifiedKey<KeyPair>, versions: &[HttpVersion]) -> SocketAddr {
    let provider = basic_peer::provider();
    let key = PrivateKeyDer::try_from(made.signing_key.serialize_der()).unwrap();
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![made.cert.der().clone()], key)
        .unwrap();
    let spoken = versions.iter().map(|version| version.alpn().into());
    config.alpn_protocols = spoken.collect();
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((accepted, _)) = listener.accept().await {
            if let Ok(mut stream) = acceptor.accept(accepted).await {
                let agreed = stream.get_ref().1.alpn_protocol();
                let message = agreed.unwrap_or(b"hello").to_vec();
                stream.write_all(&message).await.unwrap();
                stream.shutdown().await.unwrap();
            }
        }
    });
    address
}

async fn hear(host: &str, address: SocketAddr, tls_ca: Option<&Path>) -> io::Result<String> {
    let host = format!("{host}:{}", address.port()).parse().unwrap();
    let target = target(&host, Addresses::fixed(vec![address]), tls_ca).unwrap();
    hear_in(HttpVersion::Http1, &target).await
}

async fn hear_in(version: HttpVersion, target: &Target) -> io::Result<String> {
    let mut heard = String::new();
    let mut stream = target.connect(version).await?;
    stream.read_to_string(&mut heard).await?;
    Ok(heard)
}

#[tokio::test]
async fn alpn_offers_the_protocol_and_the_app_may_refuse_it() {
    let both = [HttpVersion::Http2, HttpVersion::Http1];
    let made = certificate("jobs.example");
    let at = |address| {
        target(
            &"127.0.0.1:1".parse().unwrap(),
            Addresses::fixed(vec![address]),
            None,
        )
        .unwrap()
    };
    let speaks_both = at(app(&made, &both).await);
    for version in both {
        let heard = hear_in(version, &speaks_both).await.unwrap();
        assert_eq!(heard, version.alpn());
    }
    let says_nothing = at(app(&made, &[]).await);
    let heard = hear_in(HttpVersion::Http1, &says_nothing).await.unwrap();
    assert_eq!(heard, "hello");
    for speaks_one in [says_nothing, at(app(&made, &both[1..]).await)] {
        let refused = hear_in(HttpVersion::Http2, &speaks_one).await;
        assert!(refused.is_err(), "{refused:?}");
    }
}

#[tokio::test]
async fn a_local_app_is_trusted_unless_a_ca_is_configured() {
    for make in [certificate, authority] {
        is_believed_by_what_it_shows(make("jobs.example")).await;
    }
}

async fn is_believed_by_what_it_shows(made: CertifiedKey<KeyPair>) {
    let address = app(&made, &[]).await;
    let directory = tempfile::tempdir().unwrap();
    let [own, other] = ["own.pem", "other.pem"].map(|name| directory.path().join(name));
    fs::write(&own, made.cert.pem()).unwrap();
    fs::write(&other, certificate("jobs.example").cert.pem()).unwrap();
    assert_eq!(hear("127.0.0.1", address, None).await.unwrap(), "hello");
    let known = hear("jobs.example", address, Some(&own)).await;
    assert_eq!(known.unwrap(), "hello");
    for (host, file) in [("jobs.example", &other), ("127.0.0.1", &own)] {
        let refused = hear(host, address, Some(file)).await.unwrap_err();
        let message = refused.to_string();
        assert!(
            message.contains("TLS handshake with the app failed: invalid peer certificate"),
            "{message}"
        );
    }
}

#[test]
fn a_file_without_a_certificate_is_refused_with_its_name() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("ca.pem");
    let target = || {
        let host = "127.0.0.1:1".parse().unwrap();
        target(&host, Addresses::fixed(Vec::new()), Some(&file)).unwrap_err()
    };
    let message = target().to_string();
    assert!(message.contains("ca.pem"), "{message}");
    fs::write(&file, "nothing").unwrap();
    assert!(matches!(target(), EncryptedAppError::File { .. }));
}

#[test]
fn a_version_1_certificate_is_named() {
    let mut der = authority("localhost").cert.der().to_vec();
    let version = der
        .windows(5)
        .position(|field| field == [0xa0, 3, 2, 1, 2])
        .unwrap();
    der[version + 4] = 0;
    let error = ParsedCertificate::try_from(&CertificateDer::from(der))
        .err()
        .unwrap();
    assert!(explain(&io::Error::other(error)).contains("X.509 v1"));
}
