//! Serves the dashboard's files, which `scripts/dashboard build` generates from `agent/dashboard`.
//!
//! They hold no cluster data and need no token. The page reads everything through the public API.

use std::io::Write;
use std::sync::OnceLock;

use axum::Router;
use axum::http::{HeaderMap, HeaderName, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use flate2::write::GzEncoder;
use flate2::{Compression, Crc};

/// No inline code, no other origin, no framing, and no string may be parsed as markup.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
    img-src 'self'; font-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; \
    frame-ancestors 'none'; require-trusted-types-for 'script'";

macro_rules! asset {
    ($file:literal, $content_type:literal) => {
        asset!(concat!("/assets/", $file), $file, $content_type)
    };
    ($path:expr, $file:literal, $content_type:literal) => {
        Asset {
            path: $path,
            content_type: $content_type,
            content: include_bytes!(concat!("../assets/", $file)),
            gzip: OnceLock::new(),
        }
    };
}

static ASSETS: [Asset; 6] = [
    asset!("/", "index.html", "text/html; charset=utf-8"),
    asset!("main.js", "text/javascript; charset=utf-8"),
    asset!("main.css", "text/css; charset=utf-8"),
    asset!("icon.svg", "image/svg+xml"),
    asset!("licenses.txt", "text/plain; charset=utf-8"),
    asset!("inter-latin-wght-normal.woff2", "font/woff2"),
];

pub(super) fn routes<S: Clone + Send + Sync + 'static>() -> Router<S> {
    ASSETS.iter().fold(Router::new(), |router, asset| {
        let handler = move |request: HeaderMap| async move { asset.respond(&request) };
        router.route(asset.path, get(handler))
    })
}

struct Asset {
    path: &'static str,
    content_type: &'static str,
    content: &'static [u8],
    /// Compressed at the first request, so that an unused dashboard costs no memory.
    gzip: OnceLock<Vec<u8>>,
}

impl Asset {
    fn respond(&'static self, request: &HeaderMap) -> Response {
        let mut checksum = Crc::new();
        checksum.update(self.content);
        // Weak, because both encodings share it.
        let etag = format!("W/\"{:08x}\"", checksum.sum());
        let headers = [
            (header::CONTENT_TYPE, self.content_type),
            (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
            (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
            (header::REFERRER_POLICY, "no-referrer"),
            (header::CACHE_CONTROL, "no-cache"),
            (header::VARY, "accept-encoding"),
            (header::ETAG, &etag),
        ];
        if items(request, header::IF_NONE_MATCH).any(|tag| tag == etag) {
            (StatusCode::NOT_MODIFIED, headers).into_response()
        } else if items(request, header::ACCEPT_ENCODING).any(allows_gzip) {
            let gzip = self.gzip.get_or_init(|| compress(self.content));
            (headers, [(header::CONTENT_ENCODING, "gzip")], &gzip[..]).into_response()
        } else {
            (headers, self.content).into_response()
        }
    }
}

/// The items of a comma-separated header.
fn items(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let values = headers.get_all(name).into_iter();
    values.flat_map(|value| value.to_str().unwrap_or_default().split(',').map(str::trim))
}

fn allows_gzip(item: &str) -> bool {
    let (coding, weight) = item.split_once(';').unwrap_or((item, "q=1"));
    let weight = weight.trim().trim_start_matches("q=").parse::<f32>();
    coding.trim().eq_ignore_ascii_case("gzip") && weight.is_ok_and(|weight| weight > 0.0)
}

fn compress(content: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder
        .write_all(content)
        .and_then(|()| encoder.finish())
        .expect("writing to memory cannot fail")
}
