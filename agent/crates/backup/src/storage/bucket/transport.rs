//! Connects `object_store` to the agent's HTTP client and to ring.
//!
//! So the storage gets the same root certificates and proxy rules as other services, and responses are bounded.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use basic_agent_cluster::outbound::{Client, Url};
use basic_agent_config::OffsiteConfig;
use basic_os::causes::root_cause;
use http_body_util::BodyExt as _;
use md5::{Digest as _, Md5};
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
/// The domains of providers that accept a bucket's name only in the host: Alibaba's OSS, Tencent's COS, Huawei's OBS.
const VIRTUAL_HOST_DOMAINS: [&str; 3] = [".aliyuncs.com", ".myqcloud.com", ".myhuaweicloud.com"];
/// The codes with which such storage refuses a name in the path. Under another domain, only they reveal it.
const PATH_REFUSALS: [&str; 3] = [
    "SecondLevelDomainForbidden",
    "PathStyleDomainForbidden",
    "VirtualHostDomainRequired",
];

/// Where the requests for a bucket go.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Address {
    url: Url,
    /// The URL's host names the bucket. Otherwise each path does.
    is_virtual_host: bool,
}

impl Address {
    pub(super) fn of(config: &OffsiteConfig, bucket: &str) -> Result<Self> {
        let region = &config.region;
        let suffix = if region.starts_with("cn-") { ".cn" } else { "" };
        let amazon = || format!("https://s3.{region}.amazonaws.com{suffix}");
        let endpoint = config.endpoint.clone().unwrap_or_else(amazon);
        let this = Self {
            url: Url::parse(&endpoint).map_err(|error| Error::Storage(error.to_string()))?,
            is_virtual_host: false,
        };
        let host = this.url.domain().unwrap_or_default();
        let is_known = VIRTUAL_HOST_DOMAINS.iter().any(|it| host.ends_with(it));
        let virtual_host = this.virtual_host(bucket).filter(|_| is_known);
        Ok(virtual_host.unwrap_or(this))
    }

    /// The address to try after a listing has failed at this one.
    pub(super) fn after(&self, error: &Error, bucket: &str) -> Option<Self> {
        let Error::Storage(text) = error else {
            return None;
        };
        // An endpoint that names the bucket takes the path for an object's name. A domain of the user's own, which
        // Alibaba's OSS requires of newer accounts, does so without containing the name.
        let other = if text.starts_with("NoSuchKey") {
            Some(Self {
                url: self.url.clone(),
                is_virtual_host: true,
            })
        } else if PATH_REFUSALS.iter().any(|code| text.starts_with(code)) {
            self.virtual_host(bucket)
        } else {
            None
        };
        other.filter(|it| it != self)
    }

    /// `None` for an IP address.
    fn virtual_host(&self, bucket: &str) -> Option<Self> {
        let mut url = self.url.clone();
        let host = self.url.domain()?;
        if !host.starts_with(&format!("{bucket}.")) {
            url.set_host(Some(&format!("{bucket}.{host}"))).ok()?;
        }
        Some(Self {
            url,
            is_virtual_host: true,
        })
    }
}

pub(super) fn connect(
    address: &Address,
    region: &str,
    bucket: &str,
    credentials: Credentials,
) -> Result<AmazonS3> {
    let url = &address.url;
    let client =
        Client::new(url, REQUEST_TIMEOUT).map_err(|error| Error::Storage(error.to_string()))?;
    let mut builder = AmazonS3Builder::new()
        .with_endpoint(url.as_str().trim_end_matches('/'))
        .with_virtual_hosted_style_request(address.is_virtual_host)
        .with_region(region)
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
            (Some(code @ "PublicEndpointForbidden"), _) => format!(
                "{code}: this account may not use the provider's public endpoint; bind a domain of your own to the bucket, and give that as the endpoint"
            ),
            (Some(code), message) => format!("{code}: {}", message.unwrap_or_default()),
            (None, _) => text.clone(),
        };
        Self::Storage(text.chars().take(MESSAGE_CHARS_MAX).collect())
    }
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
            let content = body.collect().await?.to_bytes();
            // Object Lock requires a checksum, and not every provider knows the newer `x-amz-checksum-` headers.
            let checksum = BASE64_STANDARD.encode(Md5::digest(&content));
            request = request.header("content-md5", checksum).body(content);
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

#[cfg(test)]
mod tests {
    use super::*;

    fn address(endpoint: Option<&str>, region: &str) -> Address {
        let config = OffsiteConfig {
            endpoint: endpoint.map(str::to_owned),
            region: region.to_owned(),
            ..OffsiteConfig::default()
        };
        Address::of(&config, "shop").unwrap()
    }

    fn show(address: &Address) -> String {
        let path = if address.is_virtual_host { "" } else { "shop" };
        format!("{}{path}", address.url)
    }

    #[test]
    fn each_provider_is_addressed_as_it_requires() {
        let amazon = |region| show(&address(None, region));
        assert_eq!(
            amazon("eu-west-1"),
            "https://s3.eu-west-1.amazonaws.com/shop"
        );
        assert_eq!(
            amazon("cn-north-1"),
            "https://s3.cn-north-1.amazonaws.com.cn/shop"
        );
        let at = |endpoint| show(&address(Some(endpoint), "r"));
        let alibaba = "https://shop.oss-cn-hangzhou.aliyuncs.com/";
        assert_eq!(at("https://oss-cn-hangzhou.aliyuncs.com"), alibaba);
        assert_eq!(at(alibaba), alibaba);
        assert_eq!(
            at("https://shop.example.org"),
            "https://shop.example.org/shop"
        );
    }

    #[test]
    fn only_a_refusal_of_the_path_moves_the_name_to_the_host() {
        let after = |endpoint, code: &str| {
            let error = Error::Storage(format!("{code}: no"));
            let other = address(Some(endpoint), "r").after(&error, "shop");
            other.as_ref().map(show)
        };
        let moved = Some("https://shop.example.org/".to_owned());
        assert_eq!(after("https://example.org", PATH_REFUSALS[0]), moved);
        assert_eq!(after("https://shop.example.org", "NoSuchKey"), moved);
        let own_domain = Some("https://files.example.org/".to_owned());
        assert_eq!(after("https://files.example.org", "NoSuchKey"), own_domain);
        assert_eq!(after("https://example.org", "InternalError"), None);
        assert_eq!(after("http://127.0.0.1:1", PATH_REFUSALS[0]), None);
    }
}
