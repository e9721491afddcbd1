//! The decisions for the published ports of a Compose project.
//!
//! The agent takes each for good, and the container publishes it on loopback instead. The agent passes the
//! connections through, so a container with TLS keeps its own certificates.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use basic_agent_app::compose::Compose;
use basic_agent_config::{Config, ForwardedPort, HttpsConfig};
use basic_os::program::Program;
use toml_edit::Array;

use super::decide::{Decided, Present};
use super::listeners::{Listener, Owner};
use super::passthrough;
use super::server::{HTTP, HTTPS};
use crate::block_on;
use crate::error::{Error, Result, about, refuse};
use crate::plan::{Client, health};

/// Two files of a project, of which the second replaces the first one's port 1111.
const TRIAL_FILES: [(&str, &str); 2] = [
    (
        "first.yaml",
        "services: {app: {image: none, ports: ['1111:80']}}",
    ),
    (
        "second.yaml",
        "services: {app: {ports: !override ['2222:80']}}",
    ),
];
/// Where the images of web servers have their configuration.
const DIRECTORIES: [&str; 5] = [
    "etc/caddy",
    "etc/nginx",
    "etc/traefik",
    "etc/apache2/sites-available",
    "usr/local/apache2/conf/httpd.conf",
];
const FILES_MAX: usize = 200;
const FILE_BYTES_MAX: u64 = 64 << 10;
const CANDIDATES_MAX: usize = 40;
/// No site has this name, so a server that accepts it accepts any.
const MADE_UP_NAME: &str = "no-such-site.invalid";

pub(super) fn decide(decided: &mut Decided, present: &Present<'_>) -> Result<()> {
    let settings = present.settings;
    let Some(compose) = Compose::of(settings) else {
        return Ok(());
    };
    let known = settings.moved_ports();
    let mut taken = BTreeMap::new();
    for listener in &present.listeners {
        let is_dismissed = settings
            .dismiss
            .contains(&format!("port:{}", listener.port()));
        if !listener.address.ip().is_unspecified() {
            decided.forward_in_place(settings, listener)?;
        } else if !known.contains_key(&listener.port()) && !is_dismissed {
            taken.insert(listener.port(), listener);
        }
    }
    if taken.is_empty() {
        return Ok(());
    }
    check_override(settings)?;
    let secure = taken.values().copied().find(|it| it.target == Some(HTTPS));
    let own = settings.app.url.host_port().map(|it| it.port());
    let mut local = BTreeMap::new();
    for (port, listener) in &taken {
        local.insert(*port, decided.local_port(*port));
        let mut forwarded = ForwardedPort::new(*port);
        forwarded.local = Some(local[port]);
        decided.forward(&listener.owner, forwarded)?;
        decided.pass_through(settings, &listener.owner, *port)?;
        let is_web = Some(*port) == own || matches!(listener.target, Some(HTTP | HTTPS));
        decided.include(&passthrough::WEB_PORTS, *port, is_web)?;
        let why = format!(
            "{} publishes it, and moves to {} on loopback; its connections are forwarded",
            listener.owner, local[port]
        );
        decided.found("port", format!("{port} on every node"), why);
    }
    if let Some(moved) = own.and_then(|it| local.get(&it)) {
        let scheme = if matches!(settings.app.url, basic_agent_config::AppUrl::Https(_)) {
            "https"
        } else {
            "http"
        };
        decided.set(&["app", "url"], format!("{scheme}://127.0.0.1:{moved}"))?;
    }
    let containers =
        BTreeSet::from_iter(taken.values().filter_map(|it| it.owner.container(settings)));
    let mut words = Vec::new();
    for container in containers {
        words.extend(configuration_of(&compose, container)?);
    }
    match secure {
        Some(secure) => decide_tls(decided, settings, secure, local[&secure.port()], &words),
        None => Ok(()),
    }
}

/// Refuses a Compose that would merge the override's ports with the project's own. It is tried, because some builds have
/// no version number.
pub(crate) fn check_override(settings: &Config) -> Result<()> {
    let Some((program, options)) = settings
        .compose
        .as_ref()
        .and_then(|it| it.command.split_first())
    else {
        return Ok(());
    };
    let mut command = Program::new(program);
    command.args(options.iter().take_while(|it| !it.starts_with('-')));
    command.args(["--project-name", "trial"]);
    let directory = tempfile::tempdir().map_err(about(&std::env::temp_dir()))?;
    for (name, text) in TRIAL_FILES {
        let path = directory.path().join(name);
        fs::write(&path, text).map_err(about(&path))?;
        command.arg("--file").arg(path);
    }
    let cause = match command.arg("config").run() {
        Ok(merged) if !merged.contains("1111") => return Ok(()),
        Ok(_) => "it ignores the tag !override".to_owned(),
        Err(error) => error.to_string(),
    };
    let what = format!("this host's Compose cannot move a published port: {cause}");
    Err(refuse(what, "install Compose 2.24.4 or later"))
}

/// A plain port that only redirects says nothing about the app, so the probes use TLS and one of the site's names.
fn decide_tls(
    decided: &mut Decided,
    settings: &Config,
    secure: &Listener,
    local: u16,
    lines: &[String],
) -> Result<()> {
    let mut client = Client::of_url(&format!("https://127.0.0.1:{}", secure.port()), settings)?;
    let mut serves = |name: &str| {
        client.set_host(Some(name));
        client
            .get("/")
            .is_ok_and(|it| !matches!(it.status.as_u16(), 400 | 404 | 421))
    };
    let probed = decided
        .get(&["app", "probe_host"])
        .and_then(|it| it.as_str())
        .map(str::to_owned);
    let mut names = settings.public.names.clone();
    let serves_any = serves(MADE_UP_NAME);
    if !serves_any && names.is_empty() {
        names = candidates(lines)
            .into_iter()
            .filter(|it| serves(it))
            .collect();
    }
    let name = probed.filter(|it| serves(it)).or(names.first().cloned());
    if names.is_empty() {
        decided.notes.push("the site's names are unknown, so their DNS records are not checked; give them in [public] names".to_owned());
    } else {
        decided.found(
            "site",
            names.join(" "),
            format!("{} serves it", secure.owner),
        );
        decided.set(&["public", "names"], Array::from_iter(&names))?;
    }
    if secure.owner != Owner::App {
        return Ok(());
    } else if name.is_none() && !serves_any {
        let what = format!(
            "no name is known for which the app responds on port {}, so its health cannot be checked",
            secure.port()
        );
        return Err(refuse(
            what,
            "give the site's name with --set public.names=NAME. In a running cluster, give that to a `configure` of its own first",
        ));
    }
    client.set_host(name.as_deref());
    decided.set(&["app", "url"], format!("https://127.0.0.1:{local}"))?;
    name.iter()
        .try_for_each(|it| decided.set(&["app", "probe_host"], it))?;
    let mut path = settings.app.health.as_str();
    if path == "/" {
        path = health::usual_path(&client, None).unwrap_or(path);
        decided.set(&["app", "health"], path)?;
    }
    let status = client
        .get(path)
        .map_err(|error| Error::Failed(error.to_string()))?
        .status;
    if status.is_server_error() {
        let what = format!("GET {path} returns {status} on port {}", secure.port());
        return Err(refuse(
            what,
            "repair the app, or give a path with --app-health, or in a running cluster with `configure --set app.health=PATH`",
        ));
    } else if status.is_client_error() {
        decided.set(
            &["app", "probe_statuses"],
            Array::from_iter(["200-399", status.as_str()]),
        )?;
    } else {
        decided.unset(&["app", "probe_statuses"])?;
    }
    decided.found(
        "health",
        format!("GET {path} with TLS"),
        health::verdict(status, "the plain port may only redirect"),
    );
    Ok(())
}

/// The words that look like DNS names.
fn candidates(lines: &[String]) -> Vec<String> {
    let words = lines
        .iter()
        .flat_map(|it| it.split(|c: char| !c.is_ascii_alphanumeric() && !".-".contains(c)));
    let is_label = |word: &&str| !word.starts_with("traefik.") && !word.starts_with("com.docker.");
    let names = words
        .filter(|it| it.contains('.'))
        .filter(is_label)
        .filter_map(|it| HttpsConfig::parse_domain(it).ok());
    let mut seen = BTreeSet::new();
    names
        .filter(|it| seen.insert(it.clone()))
        .take(CANDIDATES_MAX)
        .collect()
}

/// The lines from which a container's web server may take the site's names: those of its files, its command, its variables and
/// the labels of the whole project. Comments are left out.
fn configuration_of(compose: &Compose, name: &str) -> Result<Vec<String>> {
    let reading = async {
        let project = compose.project().await?;
        let containers = compose.containers().await?;
        let listed = containers
            .iter()
            .find(|it| it.service() == name && it.is_running());
        let listed = listed
            .ok_or_else(|| std::io::Error::other(format!("the container {name} is not running")))?;
        std::io::Result::Ok((project, compose.engine.container(&listed.id).await?))
    };
    let (project, container) =
        block_on(reading)?.map_err(|error| refuse(error.to_string(), "start the project"))?;
    let root = PathBuf::from(format!("/proc/{}/root", container.state.pid));
    let mut pending = Vec::from_iter(
        container
            .mounts
            .iter()
            .map(|it| it.source.clone())
            .filter(|it| it.is_file()),
    );
    pending.extend(DIRECTORIES.map(|it| root.join(it)));
    let mut lines = Vec::new();
    for _ in 0..FILES_MAX {
        let Some(path) = pending.pop() else {
            break;
        };
        lines.extend(read_or_list(&path, &mut pending));
    }
    let labels = project.services.values().flat_map(|it| &it.labels);
    lines.extend(labels.map(|(key, value)| format!("{key} {value}")));
    lines.extend(
        project
            .services
            .get(name)
            .and_then(|it| it.command.as_ref())
            .map(|it| it.join(" ")),
    );
    // Other variables may be secrets.
    let variables = container.config.variables().filter(|(key, _)| {
        ["DOMAIN", "HOST", "SITE", "SERVER_NAME"]
            .iter()
            .any(|it| key.contains(it))
    });
    lines.extend(variables.map(|(_, value)| value.to_owned()));
    Ok(lines)
}

/// Links are not followed, because they would be resolved on the host.
fn read_or_list(path: &Path, pending: &mut Vec<PathBuf>) -> Vec<String> {
    match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => pending.extend(
            fs::read_dir(path)
                .into_iter()
                .flatten()
                .flatten()
                .map(|it| it.path()),
        ),
        Ok(found) if found.is_file() && found.len() <= FILE_BYTES_MAX => {
            let text = String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned();
            return text
                .lines()
                .filter_map(|it| Some(it.split('#').next()?.trim().to_owned()))
                .collect();
        }
        _ => {}
    }
    Vec::new()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_found_in_a_caddyfile_and_in_labels() {
        let lines = [
            "https://Shop.test, www.shop.test {",
            "traefik.http.routers.a.rule \"Host(`b.test`)\"",
            "to 10.0.0.1:80",
        ];
        assert_eq!(
            candidates(&lines.map(str::to_owned)),
            ["shop.test", "www.shop.test", "b.test"]
        );
    }
}
