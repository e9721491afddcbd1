//! A project as `compose config --format json` prints it, without the agent's override.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;

use crate::compose::or_default;

/// The engines' default.
const STOP_GRACE_PERIOD: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Project {
    pub name: String,
    pub services: BTreeMap<String, Service>,
    pub volumes: BTreeMap<String, VolumeDefinition>,
    secrets: BTreeMap<String, Value>,
    configs: BTreeMap<String, Value>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Service {
    /// Never empty after [`Project::parse`].
    pub image: String,
    pub build: Option<Value>,
    /// The project gives its image no name, so no registry has it.
    #[serde(skip)]
    pub is_only_built: bool,
    pub command: Option<Vec<String>>,
    pub entrypoint: Option<Vec<String>>,
    #[serde(deserialize_with = "or_default")]
    pub environment: BTreeMap<String, Option<String>>,
    pub volumes: Vec<ServiceVolume>,
    pub volumes_from: Vec<String>,
    pub ports: Vec<PublishedPort>,
    /// A web server may take its rules from them.
    pub labels: BTreeMap<String, Value>,
    pub depends_on: BTreeMap<String, Value>,
    pub healthcheck: Option<Value>,
    pub network_mode: Option<String>,
    pub stop_grace_period: Option<String>,
    pull_policy: Option<String>,
    scale: Option<u32>,
    deploy: Value,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct ServiceVolume {
    /// `volume`, `bind` or another.
    pub r#type: String,
    /// A key of [`Project::volumes`], or a path of the host. An anonymous volume has none.
    pub source: String,
    pub target: PathBuf,
    pub read_only: bool,
}

#[derive(Clone, Debug, Default, Deserialize, serde::Serialize, PartialEq)]
#[serde(default)]
pub struct PublishedPort {
    /// Empty for all of the host's addresses.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub host_ip: String,
    /// The host's port. It is a range or missing if the engine chooses one.
    #[serde(skip_serializing_if = "Value::is_null")]
    pub published: Value,
    /// The container's port.
    pub target: u16,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub protocol: String,
}

impl PublishedPort {
    /// The host's port, if it is a fixed one.
    pub fn port(&self) -> Option<u16> {
        let number = self
            .published
            .as_u64()
            .and_then(|number| number.try_into().ok());
        number.or_else(|| self.published.as_str()?.parse().ok())
    }

    pub fn is_tcp(&self) -> bool {
        matches!(&*self.protocol, "" | "tcp")
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct VolumeDefinition {
    /// The engine's name for it.
    pub name: String,
    #[serde(flatten)]
    pub others: BTreeMap<String, Value>,
}

impl Project {
    pub fn parse(text: &str) -> io::Result<Self> {
        // The output can be read as a Compose file again, so each dollar sign is doubled. The parser's message could
        // quote a secret.
        let mut project: Self =
            serde_json::from_str(&text.replace("$$", "$")).map_err(|error| {
                let line = error.line();
                io::Error::other(format!(
                    "line {line} of `compose config` is not understood; use Compose 2.20 or later"
                ))
            })?;
        for (name, service) in &mut project.services {
            if service.image.is_empty() {
                service.image = format!("{}-{name}", project.name);
                service.is_only_built = true;
            }
        }
        Ok(project)
    }

    pub fn service(&self, name: &str) -> io::Result<&Service> {
        let missing = || io::Error::other(format!("the Compose project has no service {name}"));
        self.services.get(name).ok_or_else(missing)
    }

    /// The host's files behind its `secrets` and `configs`.
    pub fn secret_files(&self) -> impl Iterator<Item = &Path> {
        let definitions = self.secrets.values().chain(self.configs.values());
        definitions.filter_map(|definition| definition["file"].as_str().map(Path::new))
    }

    /// Whether others wait until this service has exited successfully, as they do for a migration.
    pub fn is_one_shot(&self, name: &str) -> bool {
        let mut conditions = self
            .services
            .values()
            .filter_map(|service| service.depends_on.get(name));
        conditions.any(|dependency| dependency["condition"] == "service_completed_successfully")
    }

    /// The other services that are built from the same files as this one, under another image's name.
    pub fn twins(&self, name: &str) -> Vec<&str> {
        let Some(own) = self
            .services
            .get(name)
            .filter(|service| service.build.is_some())
        else {
            return Vec::new();
        };
        let is_twin = |service: &Service| service.build == own.build && service.image != own.image;
        let twins = self.services.iter().filter(|(_, service)| is_twin(service));
        twins.map(|(name, _)| name.as_str()).collect()
    }

    /// The services that one depends on, directly or not.
    pub fn dependencies(&self, name: &str) -> BTreeSet<&str> {
        let mut found = BTreeSet::new();
        let mut pending = vec![name];
        while let Some(next) = pending.pop() {
            let direct = self
                .services
                .get(next)
                .into_iter()
                .flat_map(|service| service.depends_on.keys());
            for dependency in direct {
                if found.insert(dependency.as_str()) {
                    pending.push(dependency);
                }
            }
        }
        found
    }
}

impl VolumeDefinition {
    /// Whether it is a directory on this host's own disk.
    pub fn is_plain(&self) -> bool {
        let is_local = self
            .others
            .get("driver")
            .is_none_or(|driver| driver == "local");
        is_local && !self.others.contains_key("driver_opts")
    }
}

impl ServiceVolume {
    /// The host's file, if it is one that the container can write.
    pub fn writable_file(&self) -> Option<&Path> {
        let source = Path::new(&self.source);
        (self.r#type == "bind" && !self.read_only && source.is_file()).then_some(source)
    }
}

impl Service {
    /// Whether it gives a password that is not among a container's `variables`, each of which is `NAME=VALUE`.
    pub fn has_new_password(&self, variables: &[String]) -> bool {
        let passwords = self
            .environment
            .iter()
            .filter(|(name, _)| name.contains("PASSWORD"));
        passwords
            .filter_map(|(name, value)| Some(format!("{name}={}", value.as_ref()?)))
            .any(|variable| !variables.contains(&variable))
    }

    /// Whether Compose would pull or build its image although the host has it.
    pub(crate) fn replaces_its_image(&self) -> bool {
        !matches!(
            self.pull_policy.as_deref(),
            None | Some("missing" | "if_not_present" | "never")
        )
    }

    pub fn replicas(&self) -> u64 {
        let replicas = self
            .scale
            .map(u64::from)
            .or(self.deploy["replicas"].as_u64());
        replicas.unwrap_or(1).max(1)
    }

    /// The directory from which its image is built, if that is on this host.
    pub fn context(&self) -> Option<&Path> {
        let context = Path::new(self.build.as_ref()?["context"].as_str()?);
        context.is_absolute().then_some(context)
    }

    /// The time between its stop signal and SIGKILL.
    pub fn stop_timeout(&self) -> Duration {
        let own = self.stop_grace_period.as_deref();
        own.and_then(|text| humantime::parse_duration(text).ok())
            .unwrap_or(STOP_GRACE_PERIOD)
    }

    /// Its image's name without a tag or a digest.
    pub fn repository(&self) -> &str {
        let name = self.image.split('@').next().unwrap_or_default();
        match name.rsplit_once(':') {
            // The colon of a registry's port comes before a slash.
            Some((repository, tag)) if !tag.contains('/') => repository,
            _ => name,
        }
    }

    /// The last part of [`Service::repository`].
    pub fn product(&self) -> &str {
        self.repository().rsplit('/').next().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_with_an_old_password_is_recognised() {
        let text = r#"{"name": "shop", "services": {"db": {"image": "postgres", "environment":
            {"POSTGRES_PASSWORD": "a$$b", "OTHER_PASSWORD": null, "TZ": "UTC"}}}}"#;
        let project = Project::parse(text).unwrap();
        let db = project.service("db").unwrap();
        assert!(!db.has_new_password(&["POSTGRES_PASSWORD=a$b".to_owned()]));
        assert!(db.has_new_password(&["POSTGRES_PASSWORD=old".to_owned()]));
    }

    #[test]
    fn the_output_of_compose_config_is_read() {
        let text = r#"{"name": "shop", "services": {
            "front": {"image": "localhost:5000/a/nginx", "command": null, "depends_on": {"web": {}}},
            "web": {"build": {}, "environment": {"A": "x$$y", "B": null}, "depends_on": {"db": {}},
                    "deploy": {"replicas": 3}, "stop_grace_period": "1m30s"},
            "db": {"image": "postgres:17@sha256:00"}}}"#;
        let project = Project::parse(text).unwrap();
        let [front, web, db] = ["front", "web", "db"].map(|name| project.service(name).unwrap());
        assert_eq!(
            [front, web, db].map(Service::repository),
            ["localhost:5000/a/nginx", "shop-web", "postgres"]
        );
        assert_eq!(web.environment["A"].as_deref(), Some("x$y"));
        assert_eq!((web.replicas(), db.replicas()), (3, 1));
        assert_eq!(
            (web.stop_timeout().as_secs(), db.stop_timeout().as_secs()),
            (90, 10)
        );
        assert_eq!(Vec::from_iter(project.dependencies("front")), ["db", "web"]);
        assert!(
            !Project::parse(r#"{"services": "secret"}"#)
                .unwrap_err()
                .to_string()
                .contains("secret")
        );
    }
}
