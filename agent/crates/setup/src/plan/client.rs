//! Blocking GET requests to the app.

use std::time::Duration;

use basic_agent_cluster::settings;
use basic_agent_config::{AppUrl, Config};
use basic_balancer::Target;
use basic_balancer::get::{GetError, HttpResponse, get};
use basic_os::host::facts::observe_secret;
use http::HeaderMap;
use http::header::HOST;
use serde::{Deserialize, Serialize};
use tokio::runtime::{Builder, Runtime};

use super::{Result, refuse};
use crate::Error;
use crate::node::flag;

/// Some servers load the app on its first request.
const TIMEOUT: Duration = Duration::from_secs(30);
const SERVICE_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct Client {
    pub(crate) url: AppUrl,
    target: Target,
    headers: HeaderMap,
    timeout: Duration,
    runtime: Runtime,
}

/// Why a request has failed, now or when the snapshot was taken.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct NoResponse(String);

/// A response as a snapshot has it.
#[derive(Serialize, Deserialize)]
struct Recorded {
    status: u16,
    headers: Vec<(String, String)>,
    body: String,
}

impl Client {
    pub(crate) fn new(config: &Config) -> Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(Error::Runtime)?;
        let target = runtime.block_on(settings::app(config));
        Ok(Self {
            url: config.app.url.clone(),
            target: target.map_err(|error| refuse(error.to_string(), "correct --app"))?,
            headers: config.app.probe_options().headers,
            timeout: TIMEOUT,
            runtime,
        })
    }

    /// A client of another service, which may not speak HTTP.
    pub(super) fn of_service(url: &str) -> Result<Self> {
        let loaded = Config::of_flags(vec![flag("--app-url", url)])?;
        Ok(Self {
            timeout: SERVICE_TIMEOUT,
            ..Self::new(&loaded.config)?
        })
    }

    /// A client of the app at another address, with the headers of its probes.
    pub(crate) fn of_url(url: &str, config: &Config) -> Result<Self> {
        Ok(Self {
            headers: config.app.probe_options().headers,
            timeout: TIMEOUT,
            ..Self::of_service(url)?
        })
    }

    /// The `Host` header, unless it is the URL's.
    pub(super) fn host(&self) -> Option<&str> {
        self.headers.get(HOST)?.to_str().ok()
    }

    /// `None` restores the URL's.
    pub(crate) fn set_host(&mut self, host: Option<&str>) {
        self.headers.remove(HOST);
        if let Some(value) = host.and_then(|host| host.parse().ok()) {
            self.headers.insert(HOST, value);
        }
    }

    /// Within a snapshot, each path is requested once.
    pub(crate) fn get(&self, path: &str) -> Result<HttpResponse, NoResponse> {
        let look = || {
            Ok(self
                .request(path)
                .map(Recorded::of)
                .map_err(|error| error.to_string()))
        };
        let question = format!("response {} {path}", self.name());
        match observe_secret(question, look, |it| it.map(Recorded::redacted)) {
            Ok(Ok(recorded)) => recorded
                .into_response()
                .map_err(|error| NoResponse(error.to_string())),
            Ok(Err(cause)) => Err(NoResponse(cause)),
            Err(unknown) => Err(NoResponse(unknown.to_string())),
        }
    }

    /// What tells its facts from those of another client.
    pub(super) fn name(&self) -> String {
        format!("{} {}", self.url, self.host().unwrap_or("-"))
    }

    fn request(&self, path: &str) -> Result<HttpResponse, GetError> {
        let host = self.url.host_port().map(ToString::to_string);
        let host = host.unwrap_or_else(|| self.target.host());
        let headers = self.headers.clone();
        let name = self.host().and_then(|it| it.split(':').next());
        let named = name.map(|name| self.target.with_server_name(name));
        self.runtime.block_on(get(
            named.as_ref().unwrap_or(&self.target),
            &host,
            path,
            headers,
            self.timeout,
        ))
    }

    /// Requests the front page. A redirect's path is requested from this app, whatever host it names.
    pub(crate) fn front_page(&self) -> Result<HttpResponse, NoResponse> {
        let first = self.get("/")?;
        let location = first
            .header("location")
            .filter(|_| first.status.is_redirection());
        let path = location.map(|location| match location.split_once("://") {
            Some((_, rest)) => rest.split_once('/').map_or("", |(_, path)| path),
            None => location.trim_start_matches('/'),
        });
        match path {
            Some(path) => self.get(&format!("/{path}")).or(Ok(first.clone())),
            None => Ok(first),
        }
    }
}

impl Recorded {
    fn of(response: HttpResponse) -> Self {
        let headers = response
            .headers
            .iter()
            .filter_map(|(name, value)| Some((name.to_string(), value.to_str().ok()?.to_owned())));
        Self {
            status: response.status.as_u16(),
            headers: headers.collect(),
            body: String::from_utf8_lossy(&response.body).into_owned(),
        }
    }

    /// Keeps only what a plan reads. A cookie, a query and a page may hold secrets.
    fn redacted(mut self) -> Self {
        self.headers
            .retain(|(name, _)| matches!(&**name, "basic-node" | "content-type" | "location"));
        for (_, value) in &mut self.headers {
            value.truncate(value.find(['?', ';']).unwrap_or(value.len()));
        }
        let recipes = basic_agent_mirror::inspect::recipes::all();
        let marks = recipes.iter().filter_map(|it| it.get("response")?.as_str());
        self.body = marks.filter(|it| self.body.contains(it)).collect();
        self
    }

    fn into_response(self) -> Result<HttpResponse, http::Error> {
        let mut response = http::Response::builder().status(self.status);
        for (name, value) in self.headers {
            response = response.header(name, value);
        }
        let (head, body) = response.body(self.body)?.into_parts();
        Ok(HttpResponse {
            status: head.status,
            headers: head.headers,
            body: body.into(),
        })
    }
}
