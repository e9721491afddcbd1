//! Connects `object_store` to the agent's HTTP client and to ring.
//!
//! So the storage gets the same root certificates and proxy rules as other services, and responses are bounded.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use basic_agent_config::OffsiteConfig;
use basic_agent_http::{Client, Url};
use http_body_util::BodyExt as _;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::client::{
    CryptoProvider, DigestAlgorithm, DigestContext, HmacContext, HttpClient, HttpConnector,
    HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService, Signer, SigningAlgorithm,
};
use object_store::{ClientOptions, RetryConfig};
use ring::{digest, hmac};

use super::credentials::Credentials;
use super::{Error, Result};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const RESPONSE_BYTES_MAX: usize = 16 << 20;
const MESSAGE_CHARS_MAX: usize = 300;

pub(super) fn connect(
    config: &OffsiteConfig,
    bucket: &str,
    credentials: Credentials,
) -> Result<AmazonS3> {
    let amazon = || format!("https://s3.{}.amazonaws.com", config.region);
    let endpoint = config.endpoint.clone().unwrap_or_else(amazon);
    let url = Url::parse(&endpoint).map_err(|error| Error::Storage(error.to_string()))?;
    let client =
        Client::new(&url, REQUEST_TIMEOUT).map_err(|error| Error::Storage(error.to_string()))?;
    let mut builder = AmazonS3Builder::new()
        .with_endpoint(url.as_str())
        .with_region(&config.region)
        .with_bucket_name(bucket)
        .with_access_key_id(credentials.id)
        .with_secret_access_key(credentials.secret)
        // Not every provider has bulk deletion.
        .with_disable_bulk_delete(true)
        .with_retry(RetryConfig {
            max_retries: 5,
            retry_timeout: REQUEST_TIMEOUT / 2,
            ..RetryConfig::default()
        })
        .with_http_connector(Transport(client))
        .with_crypto_provider(Arc::new(Ring));
    if let Some(token) = credentials.token {
        builder = builder.with_token(token);
    }
    Ok(builder.build()?)
}

impl From<object_store::Error> for Error {
    /// Keeps S3's code and message. The rest of its response may repeat the request's headers.
    fn from(error: object_store::Error) -> Self {
        let text = root_cause(&error);
        let element = |name| {
            let (_, rest) = text.split_once(&format!("<{name}>"))?;
            rest.split('<').next()
        };
        let text = match (element("Code"), element("Message")) {
            (Some(code), message) => format!("{code}: {}", message.unwrap_or_default()),
            (None, _) => text.clone(),
        };
        Self::Storage(text.chars().take(MESSAGE_CHARS_MAX).collect())
    }
}

fn root_cause(mut error: &dyn std::error::Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

#[derive(Clone, Debug)]
struct Transport(Client);

impl Transport {
    /// Every request that the agent sends is idempotent, so this kind lets the library repeat it.
    fn failure(&self, error: &dyn std::error::Error) -> HttpError {
        let message = format!(
            "the request to {} failed: {}",
            self.0.target(),
            root_cause(error)
        );
        HttpError::new_boxed(HttpErrorKind::Request, message.into())
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (head, body) = request.into_parts();
        let url = Url::parse(&head.uri.to_string()).map_err(|error| self.failure(&error))?;
        let mut request = self.0.request(head.method, url).headers(head.headers);
        // The body's `is_empty` is inverted for an object's content.
        if body.content_length() != 0 {
            request = request.body(body.collect().await?.to_bytes());
        }
        let mut response = request.send().await.map_err(|error| self.failure(&error))?;
        let mut body = Vec::new();
        while let Some(chunk) = response
            .chunk()
            .await
            .map_err(|error| self.failure(&error))?
        {
            body.extend_from_slice(&chunk);
            if body.len() > RESPONSE_BYTES_MAX {
                return Err(HttpError::new_boxed(
                    HttpErrorKind::Decode,
                    "the response is too long".into(),
                ));
            }
        }
        let length = body.len();
        let mut whole = HttpResponse::new(body.into());
        *whole.status_mut() = response.status();
        *whole.headers_mut() = response.headers().clone();
        // A proxy may send it in chunks, and the library needs the length.
        whole
            .headers_mut()
            .insert(http::header::CONTENT_LENGTH, length.into());
        Ok(whole)
    }
}

/// The library's own provider for ring needs a feature of ring that nothing else uses.
#[derive(Debug)]
struct Ring;

/// A computation, and its result.
struct Running<T>(T, Vec<u8>);

impl CryptoProvider for Ring {
    fn digest(&self, algorithm: DigestAlgorithm) -> object_store::Result<Box<dyn DigestContext>> {
        let context =
            (algorithm == DigestAlgorithm::Sha256).then(|| digest::Context::new(&digest::SHA256));
        Ok(Box::new(Running(
            context.ok_or_else(unsupported)?,
            Vec::new(),
        )))
    }

    fn hmac(
        &self,
        algorithm: DigestAlgorithm,
        secret: &[u8],
    ) -> object_store::Result<Box<dyn HmacContext>> {
        let key = (algorithm == DigestAlgorithm::Sha256)
            .then(|| hmac::Key::new(hmac::HMAC_SHA256, secret));
        let context = hmac::Context::with_key(&key.ok_or_else(unsupported)?);
        Ok(Box::new(Running(context, Vec::new())))
    }

    fn sign(&self, _: SigningAlgorithm, _: &[u8]) -> object_store::Result<Box<dyn Signer>> {
        Err(unsupported())
    }
}

fn unsupported() -> object_store::Error {
    let source = "S3 signs with SHA-256 only".into();
    object_store::Error::NotSupported { source }
}

impl DigestContext for Running<digest::Context> {
    fn update(&mut self, data: &[u8]) {
        self.0.update(data);
    }

    fn finish(&mut self) -> object_store::Result<&[u8]> {
        self.1 = self.0.clone().finish().as_ref().to_vec();
        Ok(&self.1)
    }
}

impl HmacContext for Running<hmac::Context> {
    fn update(&mut self, data: &[u8]) {
        self.0.update(data);
    }

    fn finish(&mut self) -> object_store::Result<&[u8]> {
        self.1 = self.0.clone().sign().as_ref().to_vec();
        Ok(&self.1)
    }
}
