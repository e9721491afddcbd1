//! Blocking GET requests to the app.

use std::time::Duration;

use basic_agent_config::{AppUrl, Config};
use basic_agent_wiring::settings;
use basic_balancer::{Entrance, Target};
use http::HeaderMap;
use http::header::HOST;
use tokio::runtime::{Builder, Runtime};

use super::{Result, refuse};
use crate::Error;
use crate::fetch::{self, GetError, HttpResponse};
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

    pub(crate) fn get(&self, path: &str) -> Result<HttpResponse, GetError> {
        let host = self.url.host_port().map(ToString::to_string);
        let host = host.unwrap_or_else(|| self.target.host());
        let headers = self.headers.clone();
        let name = self.host().and_then(|it| it.split(':').next());
        let named = name.and_then(|it| self.target.at(&Entrance::Tls(it.into())));
        self.runtime.block_on(fetch::get_with(
            named.as_ref().unwrap_or(&self.target),
            &host,
            path,
            headers,
            self.timeout,
        ))
    }

    /// Requests the front page. A redirect's path is requested from this app, whatever host it names.
    pub(crate) fn front_page(&self) -> Result<HttpResponse, GetError> {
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
