//! The calls of Docker's Engine API that the agent needs. podman has the same.
//!
//! The paths have no version, so the engine uses its own. States stay text, because podman has more of them.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::try_unfold;
use http::{Method, Request, StatusCode};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt as _, Full, Limited, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper_util::rt::TokioIo;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::fs::File;
use tokio::io::AsyncReadExt as _;
use tokio::net::UnixStream;
use tokio::time::timeout;

use crate::compose::or_default;
use crate::compose::process::Process;

pub const PROJECT_LABEL: &str = "com.docker.compose.project";
/// Marks the container of `exec` or of a migration. Its value is the project's name.
pub const COMMAND_LABEL: &str = "basic-agent.command";
const SERVICE_LABEL: &str = "com.docker.compose.service";
const ONE_OFF_LABEL: &str = "com.docker.compose.oneoff";
const JSON: &str = "application/json";
const TAR: &str = "application/x-tar";
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
const RESPONSE_BYTES_MAX: usize = 64 << 20;

#[derive(Clone, Debug)]
pub struct Engine(PathBuf);

/// A container in a list.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Summary {
    pub id: String,
    pub state: String,
    #[serde(deserialize_with = "or_default")]
    pub labels: BTreeMap<String, String>,
    #[serde(deserialize_with = "or_default")]
    pub ports: Vec<Port>,
}

/// A container in a list, with its name and its networks.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Listed {
    #[serde(flatten)]
    pub summary: Summary,
    /// Docker begins each with a slash.
    #[serde(deserialize_with = "or_default")]
    names: Vec<String>,
    network_settings: Value,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Port {
    pub public_port: Option<u16>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Container {
    pub id: String,
    /// The id of its image.
    pub image: String,
    pub state: State,
    pub config: RunConfig,
    #[serde(deserialize_with = "or_default")]
    pub mounts: Vec<MountPoint>,
    pub network_settings: Value,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct State {
    pub running: bool,
    pub pid: i32,
    pub exit_code: i32,
}

/// How an image or a container runs.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct RunConfig {
    #[serde(deserialize_with = "or_default")]
    pub env: Vec<String>,
    #[serde(deserialize_with = "or_default")]
    pub cmd: Vec<String>,
    pub tty: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct MountPoint {
    pub r#type: String,
    pub source: PathBuf,
    pub destination: PathBuf,
    #[serde(rename = "RW")]
    pub is_writable: bool,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ImageDetails {
    pub id: String,
    #[serde(deserialize_with = "or_default")]
    pub config: RunConfig,
    #[serde(rename = "RootFS")]
    pub root_fs: Value,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Volume {
    pub driver: String,
    pub mountpoint: PathBuf,
    #[serde(deserialize_with = "or_default")]
    pub options: BTreeMap<String, String>,
}

/// A volume that was deleted and created again has another date.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct DatedVolume {
    #[serde(flatten)]
    pub(crate) volume: Volume,
    pub(crate) created_at: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Information {
    pub docker_root_dir: PathBuf,
    #[serde(deserialize_with = "or_default")]
    pub security_options: Vec<String>,
}

impl Engine {
    pub fn at(socket: &Path) -> Self {
        Self(socket.to_owned())
    }

    pub fn socket(&self) -> &Path {
        &self.0
    }

    pub async fn information(&self) -> io::Result<Information> {
        self.get("/info").await
    }

    /// The running containers of all projects.
    pub async fn list_running(&self) -> io::Result<Vec<Listed>> {
        self.get("/containers/json").await
    }

    /// A project's containers, without those of `compose run`.
    pub async fn containers(&self, project: &str) -> io::Result<Vec<Summary>> {
        let mut found = self.labelled(PROJECT_LABEL, project).await?;
        found.retain(|container| !container.label(ONE_OFF_LABEL).eq_ignore_ascii_case("true"));
        Ok(found)
    }

    /// The ids of the containers in which the agent has run a command for a project, and that have exited.
    pub async fn finished_commands(&self, project: &str) -> io::Result<Vec<String>> {
        let found = self.labelled(COMMAND_LABEL, project).await?.into_iter();
        let finished = found.filter(|container| matches!(&*container.state, "exited" | "stopped"));
        Ok(finished.map(|container| container.id).collect())
    }

    /// Also deletes its anonymous volumes. The engine refuses a running one.
    pub async fn remove_finished(&self, id_or_name: &str) -> io::Result<()> {
        let path = format!("/containers/{id_or_name}?v=true");
        optional(self.change(Method::DELETE, &path, RESPONSE_TIMEOUT).await).map(drop)
    }

    async fn labelled(&self, label: &str, value: &str) -> io::Result<Vec<Summary>> {
        let filters = json!({ "label": [format!("{label}={value}")] }).to_string();
        let filters = utf8_percent_encode(&filters, NON_ALPHANUMERIC);
        self.get(&format!("/containers/json?all=true&filters={filters}"))
            .await
    }

    pub async fn container(&self, id: &str) -> io::Result<Container> {
        self.get(&format!("/containers/{id}/json")).await
    }

    /// The paths that a container has added or changed outside its mounts.
    pub async fn changes(&self, id: &str) -> io::Result<Vec<PathBuf>> {
        const DELETED: u64 = 2;
        let changes: Option<Vec<Value>> = self.get(&format!("/containers/{id}/changes")).await?;
        let kept = changes
            .iter()
            .flatten()
            .filter(|change| change["Kind"] != DELETED);
        Ok(kept
            .filter_map(|change| change["Path"].as_str().map(PathBuf::from))
            .collect())
    }

    /// `None` if this host lacks it.
    pub async fn image(&self, name: &str) -> io::Result<Option<ImageDetails>> {
        optional(self.get(&format!("/images/{name}/json")).await)
    }

    /// `None` if this host lacks it.
    pub async fn volume(&self, name: &str) -> io::Result<Option<Volume>> {
        optional(self.get(&format!("/volumes/{name}")).await)
    }

    /// Like [`Engine::volume`], with its date.
    pub(crate) async fn dated_volume(&self, name: &str) -> io::Result<Option<DatedVolume>> {
        optional(self.get(&format!("/volumes/{name}")).await)
    }

    /// In bytes.
    pub async fn image_size(&self, name: &str) -> io::Result<u64> {
        let image: Value = self.get(&format!("/images/{name}/json")).await?;
        let missing = || io::Error::other(format!("the engine gives no size for the image {name}"));
        image["Size"].as_u64().ok_or_else(missing)
    }

    /// Creates a plain volume, unless it exists.
    pub(crate) async fn create_volume(&self, name: &str, labels: Value) -> io::Result<DatedVolume> {
        let body = json!({ "Name": name, "Labels": labels }).to_string();
        let body = Full::new(Bytes::from(body)).map_err(|never| match never {});
        let sending = self.send_body(Method::POST, "/volumes/create", JSON, body.boxed());
        let creating = async { read(sending.await?).await };
        let created = timeout(RESPONSE_TIMEOUT, creating).await;
        Ok(serde_json::from_slice(
            &created.map_err(|_| self.silent())??,
        )?)
    }

    /// Loads the images of an archive. The engine may report a failure only in the text of its response, so the caller
    /// must look for the image afterwards.
    pub(crate) async fn load_images(&self, archive: File) -> io::Result<()> {
        const CHUNK_BYTES: usize = 1 << 20;
        let chunks = try_unfold(archive, |mut file| async move {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            let length = file.read_buf(&mut chunk).await?;
            Ok((length > 0).then(|| (Frame::data(Bytes::from(chunk)), file)))
        });
        let body = StreamBody::new(chunks).boxed();
        let response = self.send_body(Method::POST, "/images/load?quiet=1", TAR, body);
        read(response.await?).await.map(drop)
    }

    pub async fn start(&self, id: &str) -> io::Result<()> {
        self.change(
            Method::POST,
            &format!("/containers/{id}/start"),
            RESPONSE_TIMEOUT,
        )
        .await
    }

    /// Sends the container's own stop signal, and SIGKILL after `limit`.
    pub async fn stop(&self, id: &str, limit: Duration) -> io::Result<()> {
        let path = format!(
            "/containers/{id}/stop?t={}",
            limit.as_millis().div_ceil(1000)
        );
        optional(
            self.change(Method::POST, &path, limit + RESPONSE_TIMEOUT)
                .await,
        )
        .map(drop)
    }

    /// Its volumes stay.
    pub async fn remove(&self, id: &str) -> io::Result<()> {
        let path = format!("/containers/{id}?force=true");
        optional(self.change(Method::DELETE, &path, RESPONSE_TIMEOUT).await).map(drop)
    }

    /// Returns whether it was running. Podman's own removal would wait for its stop timeout.
    pub async fn kill_and_remove(&self, id: &str) -> io::Result<bool> {
        let container = self.container(id).await;
        let process = container.and_then(|container| Process::open(container.state.pid));
        let was_running = process.inspect(Process::kill).is_ok();
        self.remove(id).await.map(|()| was_running)
    }

    /// A response that has no limit in size or time.
    pub(crate) async fn stream(&self, path: &str) -> io::Result<Incoming> {
        self.send(Method::GET, path).await
    }

    pub(crate) async fn change(
        &self,
        method: Method,
        path: &str,
        limit: Duration,
    ) -> io::Result<()> {
        timeout(limit, self.send(method, path))
            .await
            .map_err(|_| self.silent())?
            .map(drop)
    }

    pub(crate) async fn get<T: DeserializeOwned>(&self, path: &str) -> io::Result<T> {
        let reading = async { read(self.stream(path).await?).await };
        let body = timeout(RESPONSE_TIMEOUT, reading)
            .await
            .map_err(|_| self.silent())??;
        Ok(serde_json::from_slice(&body)?)
    }

    async fn send(&self, method: Method, path: &str) -> io::Result<Incoming> {
        self.send_body(method, path, JSON, BoxBody::default()).await
    }

    async fn send_body(
        &self,
        method: Method,
        path: &str,
        content_type: &str,
        body: BoxBody<Bytes, io::Error>,
    ) -> io::Result<Incoming> {
        let unreachable = |error: io::Error| {
            let socket = self.0.display();
            io::Error::other(format!(
                "cannot reach the container engine at {socket}: {error}"
            ))
        };
        let stream = UnixStream::connect(&self.0).await.map_err(unreachable)?;
        let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream));
        let (mut sender, connection) = handshake.await.map_err(io::Error::other)?;
        tokio::spawn(connection);
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header("host", "localhost")
            .header("content-type", content_type);
        let request = request.body(body).map_err(io::Error::other)?;
        let response = sender
            .send_request(request)
            .await
            .map_err(io::Error::other)?;
        let status = response.status();
        if status.is_success() || status == StatusCode::NOT_MODIFIED {
            return Ok(response.into_body());
        }
        let body: Value =
            serde_json::from_slice(&read(response.into_body()).await?).unwrap_or_default();
        let kind = match status {
            StatusCode::NOT_FOUND => io::ErrorKind::NotFound,
            _ => io::ErrorKind::Other,
        };
        let cause = body["message"].as_str().unwrap_or(status.as_str());
        Err(io::Error::new(
            kind,
            format!("the container engine reports: {cause}"),
        ))
    }

    fn silent(&self) -> io::Error {
        let message = format!(
            "the container engine at {} does not respond",
            self.0.display()
        );
        io::Error::new(io::ErrorKind::TimedOut, message)
    }
}

impl Summary {
    /// The value of a label, or the empty text.
    pub fn label(&self, name: &str) -> &str {
        self.labels.get(name).map_or("", String::as_str)
    }

    pub fn service(&self) -> &str {
        self.label(SERVICE_LABEL)
    }

    pub fn is_running(&self) -> bool {
        matches!(&*self.state, "running" | "paused" | "restarting")
    }
}

impl std::ops::Deref for Listed {
    type Target = Summary;

    fn deref(&self) -> &Summary {
        &self.summary
    }
}

impl Listed {
    pub fn name(&self) -> &str {
        let name = self.names.first().unwrap_or(&self.id);
        name.trim_start_matches('/')
    }

    /// The networks on which it can find other containers by name. The engines' default networks have no names.
    pub fn networks(&self) -> impl Iterator<Item = &str> {
        let networks = self.network_settings["Networks"].as_object();
        let names = networks.into_iter().flat_map(|networks| networks.keys());
        names
            .map(String::as_str)
            .filter(|name| !matches!(*name, "bridge" | "host" | "none" | "podman"))
    }
}

impl MountPoint {
    /// The engine's name of a volume, and otherwise the empty text. Docker and podman keep a volume in `NAME/_data`.
    pub fn volume_name(&self) -> &str {
        let data = self
            .source
            .ancestors()
            .find(|ancestor| ancestor.ends_with("_data"));
        let own = data.and_then(Path::parent).unwrap_or(&self.source);
        let name = own.file_name().filter(|_| self.r#type == "volume");
        name.and_then(|name| name.to_str()).unwrap_or_default()
    }
}

impl Container {
    /// Its addresses on the engine's networks.
    pub fn addresses(&self) -> Vec<std::net::IpAddr> {
        let networks = self.network_settings["Networks"].as_object();
        let networks = networks.into_iter().flat_map(|networks| networks.values());
        networks
            .filter_map(|network| network["IPAddress"].as_str()?.parse().ok())
            .collect()
    }

    /// The host's addresses at which the engine publishes its TCP ports, each with the port inside.
    pub fn published(&self) -> Vec<(std::net::SocketAddr, u16)> {
        let mut published = Vec::new();
        for (name, bindings) in self.network_settings["Ports"]
            .as_object()
            .into_iter()
            .flatten()
        {
            let read = |binding: &Value| {
                // podman leaves the address empty for all of IPv4.
                let ip = binding["HostIp"]
                    .as_str()
                    .filter(|ip| !ip.is_empty())
                    .unwrap_or("0.0.0.0");
                let address = std::net::SocketAddr::new(
                    ip.parse().ok()?,
                    binding["HostPort"].as_str()?.parse().ok()?,
                );
                Some((address, name.strip_suffix("/tcp")?.parse::<u16>().ok()?))
            };
            published.extend(bindings.as_array().into_iter().flatten().filter_map(read));
        }
        published
    }

    /// Its addresses in the networks that have a gateway, through which it can respond to any client.
    pub fn routed_addresses(&self) -> Vec<std::net::IpAddr> {
        let mut addresses = Vec::new();
        for network in self.network_settings["Networks"]
            .as_object()
            .into_iter()
            .flat_map(|all| all.values())
        {
            for (address, gateway) in [
                ("IPAddress", "Gateway"),
                ("GlobalIPv6Address", "IPv6Gateway"),
            ] {
                let read = |key: &str| network[key].as_str()?.parse::<std::net::IpAddr>().ok();
                addresses.extend(read(gateway).and(read(address)));
            }
        }
        addresses
    }

    /// The innermost mount that holds a path of the container.
    pub fn mount_of(&self, path: &Path) -> Option<&MountPoint> {
        let holding = self
            .mounts
            .iter()
            .filter(|mount| path.starts_with(&mount.destination));
        holding.max_by_key(|mount| &mount.destination)
    }

    /// Where the host has a path of the container.
    pub fn host_path(&self, path: &Path) -> Option<PathBuf> {
        let mount = self
            .mount_of(path)
            .filter(|mount| mount.r#type != "tmpfs")?;
        let rest = path.strip_prefix(&mount.destination).ok()?;
        Some(mount.source.iter().chain(rest).collect())
    }
}

impl Volume {
    /// Whether it is a directory on this host's own disk.
    pub fn is_plain(&self) -> bool {
        self.driver == "local" && self.options.is_empty()
    }
}

impl RunConfig {
    pub fn variables(&self) -> impl Iterator<Item = (&str, &str)> {
        self.env
            .iter()
            .filter_map(|assignment| assignment.split_once('='))
    }

    pub fn variable(&self, name: &str) -> Option<&str> {
        self.variables()
            .find(|(own, _)| *own == name)
            .map(|(_, value)| value)
    }
}

async fn read(body: Incoming) -> io::Result<Bytes> {
    let collected = Limited::new(body, RESPONSE_BYTES_MAX).collect().await;
    Ok(collected.map_err(io::Error::other)?.to_bytes())
}

pub(crate) fn optional<T>(outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listed_container_has_its_name_beside_its_summary() {
        let listed = json!({
            "Id": "3f9a", "Names": ["/shop-web-1"], "Labels": null, "Ports": [{"PublicPort": 80}],
            "NetworkSettings": {"Networks": {"bridge": {}, "shop_default": {}}},
        });
        let listed: Listed = serde_json::from_value(listed).unwrap();
        assert_eq!((listed.name(), &*listed.id), ("shop-web-1", "3f9a"));
        assert_eq!(listed.ports[0].public_port, Some(80));
        assert_eq!(Vec::from_iter(listed.networks()), ["shop_default"]);
    }

    #[test]
    fn a_volume_is_named_by_its_directory() {
        for (kind, source, expected) in [
            (
                "volume",
                "/var/lib/docker/volumes/shop_data/_data",
                "shop_data",
            ),
            (
                "volume",
                "/var/lib/containers/storage/volumes/db/_data/part",
                "db",
            ),
            ("bind", "/srv/shop/_data", ""),
        ] {
            let mount = MountPoint {
                r#type: kind.to_owned(),
                source: source.into(),
                ..MountPoint::default()
            };
            assert_eq!(mount.volume_name(), expected);
        }
    }
}
