//! The override file, which the agent keeps up to date, and the tag that a deployment has chosen.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::Permissions;
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use basic_agent_config::ComposeConfig;
use basic_os::atomic;
use basic_os::paths::{self, Draft};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::compose::Compose;
use crate::compose::project::{Project, PublishedPort, Service};

/// The names under which Compose finds an override file by itself.
pub const AUTOMATIC_FILES: [&str; 4] = [
    "compose.override.yaml",
    "compose.override.yml",
    "docker-compose.override.yaml",
    "docker-compose.override.yml",
];
/// Marks the container of a server as idle.
pub const IDLE_LABEL: &str = "basic-agent.idle";
const HEADER: &str = "# Written by basic-agent, which replaces any change.\n";
/// Stands for `"ports": !override`, which JSON cannot express. No service can have that name.
const REPLACED_PORTS: &str = "!ports";
/// The service's command. `compose run` replaces it with another, such as a client's.
const IDLE_COMMAND: &str = "basic-agent-idle";
const IDLE_SCRIPT: &str = r#"[ "$1" = basic-agent-idle ] || exec "$@"
echo "basic-agent runs this server, and this container leads to it; see basic-agent logs"
trap exit TERM INT QUIT; while :; do sleep 86400 & wait; done"#;
/// The server no longer trusts its socket, so `compose exec db psql` finds the container's own password in a file.
const PASSWORD_SCRIPT: &str = r#"password=${POSTGRES_PASSWORD:-$(cat "${POSTGRES_PASSWORD_FILE:-/dev/null}")}
rm -f "$PGPASSFILE"; umask 077
printf '*:*:*:*:%s\n' "$(printf %s "$password" | sed 's/[\\:]/\\&/g')" > "$PGPASSFILE"
chown postgres "$PGPASSFILE" 2>/dev/null
"#;
/// Passes once a socket listens on all addresses of the container, which only the relay's does.
const RELAY_CHECK: &str = "cat /proc/net/tcp* | grep -Eq '^ *[0-9]+: 0+:[0-9A-F]+ 0+:0000 0A '";

/// The image that a deployment has put in the place of the project's own.
#[derive(Serialize, Deserialize)]
struct Deployed {
    replaced: String,
    image: String,
}

impl Compose {
    /// Sets the services that may run here.
    pub fn place(&self, services: BTreeSet<String>) {
        *self.placed.lock() = services;
    }

    /// Writes the file, unless it is up to date. Never replaces one of the user's.
    pub async fn write_override(&self) -> io::Result<()> {
        self.check_deployed()?;
        let project = self.project().await?;
        let mut document = render(&self.config, &project, &self.managed, &self.placed.lock());
        for (name, service) in &project.services {
            let image = self.image_of(&project, service);
            if image != service.image {
                document["services"][name]["image"] = image.into();
            }
            let ports = moved(service, &self.moved_ports);
            if ports != service.ports && self.managed.contains(name) {
                document["services"][name][REPLACED_PORTS] = json!(ports);
            }
        }
        // JSON is YAML, in which Compose would substitute variables.
        let text = format!("{HEADER}{}\n", format!("{document:#}").replace('$', "$$"));
        // Compose merges the lists of all files, unless one has this tag.
        let text = text.replace(&format!("\"{REPLACED_PORTS}\":"), "\"ports\": !override");
        let path = self.override_path();
        match paths::read_to_string(&path) {
            Ok(old) if old == text => return Ok(()),
            Ok(old) if !is_own(&old) => {
                let message = format!(
                    "{} is no longer the agent's file; rename it",
                    path.display()
                );
                return Err(io::Error::other(message));
            }
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let draft = Draft::new_in(atomic::directory_of(&path), ".basic-agent")?;
        draft
            .as_file()
            .set_permissions(Permissions::from_mode(0o644))?;
        draft.as_file().write_all(text.as_bytes())?;
        draft.persist(path.file_name().unwrap_or_default())
    }

    /// Deletes the file, and the line that [`Compose::announce_override`] has added.
    pub(crate) fn remove_override(&self) -> io::Result<()> {
        let variables = self.config.directory.join(".env");
        if let Some(line) = self.variable_line()
            && let Some(content) = paths::if_present(paths::read(&variables))?
        {
            let lines = content.split_inclusive(|byte| *byte == b'\n');
            let kept = Vec::from_iter(
                lines.filter(|existing| existing.trim_ascii_end() != line.as_bytes()),
            );
            paths::write(&variables, kept.concat(), 0o644)?;
        }
        let path = self.override_path();
        match paths::read_to_string(&path) {
            Ok(text) if is_own(&text) => paths::remove_file(path),
            _ => Ok(()),
        }
    }

    pub fn override_path(&self) -> PathBuf {
        self.config.directory.join(&self.config.override_file)
    }

    /// The line of `.env` with which the user's own commands read the override, unless they do without it.
    pub fn variable_line(&self) -> Option<String> {
        let own = self.config.override_file.to_string_lossy();
        let files = self.config.files.join(":");
        (!AUTOMATIC_FILES.contains(&&*own)).then(|| format!("COMPOSE_FILE={files}:{own}"))
    }

    /// Appends that line, unless it is the last that sets the variable.
    pub fn announce_override(&self) -> io::Result<()> {
        let Some(line) = self.variable_line() else {
            return Ok(());
        };
        let path = self.config.directory.join(".env");
        // A value in another encoding must not make the file count as empty.
        let content = paths::if_present(paths::read(&path))?.unwrap_or_default();
        let text = String::from_utf8_lossy(&content);
        if text.lines().rfind(|line| line.contains("COMPOSE_FILE=")) == Some(&line) {
            return Ok(());
        }
        let separator = if text.is_empty() || text.ends_with('\n') {
            ""
        } else {
            "\n"
        };
        writeln!(paths::append(&path, 0o644)?, "{separator}{line}")
    }

    /// Fails if the record of the deployed image cannot be read. [`Compose::image_of`] would name an older image then.
    pub(crate) fn check_deployed(&self) -> io::Result<()> {
        if let Some(stored) = paths::if_present(paths::read(self.deployed_path()))? {
            serde_json::from_slice::<Deployed>(&stored)?;
        }
        Ok(())
    }

    /// The image that a service runs with. A change of the project's own image ends a deployment's choice.
    pub fn image_of(&self, project: &Project, service: &Service) -> String {
        let code = self
            .config
            .code_service()
            .and_then(|name| project.services.get(name));
        let stored = paths::read(self.deployed_path()).unwrap_or_default();
        match serde_json::from_slice::<Deployed>(&stored) {
            Ok(deployed)
                if code.is_some_and(|code| {
                    code.image == service.image && code.image == deployed.replaced
                }) =>
            {
                deployed.image
            }
            _ => service.image.clone(),
        }
    }

    /// Makes a tag of the app's image the one that its services start with, and pulls it if it is missing.
    pub async fn install(&self, tag: &str) -> io::Result<()> {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
        if tag.is_empty() || !tag.chars().all(is_allowed) {
            return Err(io::Error::other(format!(
                "{tag:?} is not the tag of an image"
            )));
        }
        let project = self.project().await?;
        let name = self.config.code_service().unwrap_or_default();
        let service = project.service(name)?;
        let mut twins = project.twins(name).into_iter();
        if let Some(twin) = twins.find(|twin| self.managed.contains(*twin)) {
            return Err(io::Error::other(format!(
                "the service {twin} is built like {name} under another image's name, so it would keep the old version; give both the same image, or set [deploy] update"
            )));
        }
        let deployed = Deployed {
            replaced: service.image.clone(),
            image: format!("{}:{tag}", service.repository()),
        };
        let lack = format!(
            "this host lacks the image {}, and cannot pull it",
            deployed.image
        );
        if self.engine.image(&deployed.image).await?.is_none() {
            let pull = self.data_dir.join("compose-pull.json");
            let document = json!({ "services": { name: { "image": deployed.image } } });
            atomic::replace(&pull, document.to_string().as_bytes())?;
            let file = std::path::absolute(&pull)?.display().to_string();
            self.run(false, &["--file", &file, "pull", "--quiet", name])
                .await
                .map_err(|error| io::Error::other(format!("{lack}: {error}")))?;
        }
        if self.engine.image(&deployed.image).await?.is_none() {
            return Err(io::Error::other(lack));
        }
        atomic::replace(&self.deployed_path(), &serde_json::to_vec(&deployed)?)?;
        self.write_override().await
    }

    /// Returns to the project's own image. Returns whether a deployment had chosen another.
    pub async fn uninstall(&self) -> io::Result<bool> {
        match std::fs::remove_file(self.deployed_path()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
            Ok(()) => self.write_override().await.map(|()| true),
        }
    }

    fn deployed_path(&self) -> PathBuf {
        self.data_dir.join("deployed-image.json")
    }
}

/// Whether the agent has written a file with this text.
pub fn is_own(text: &str) -> bool {
    text.starts_with(HEADER)
}

/// A service's ports, with those that the agent has taken on loopback.
fn moved(service: &Service, moved: &BTreeMap<u16, u16>) -> Vec<PublishedPort> {
    let mut ports = Vec::new();
    for port in &service.ports {
        let own = match port.port().and_then(|number| moved.get(&number)) {
            Some(local) if port.is_tcp() => PublishedPort {
                host_ip: "127.0.0.1".to_owned(),
                published: local.to_string().into(),
                ..port.clone()
            },
            // HTTP/3 would pass by the agent, which holds responses until their files are replicated.
            Some(_) if port.target == 443 => continue,
            _ => port.clone(),
        };
        if !ports.contains(&own) {
            ports.push(own);
        }
    }
    ports
}

fn render(
    config: &ComposeConfig,
    project: &Project,
    managed: &BTreeSet<String>,
    placed: &BTreeSet<String>,
) -> Value {
    let has_app = config.app.iter().any(|app| placed.contains(app));
    let mut services = Map::new();
    for (name, service) in &project.services {
        let is_database = config.database_services().any(|database| database == name);
        let mut own = json!({});
        if is_database || config.redis.as_ref() == Some(name) {
            own = idle(service, is_database);
        } else if !(placed.contains(name) || has_app && !managed.contains(name)) {
            own = json!({ "scale": 0, "deploy": { "replicas": 0 } });
        }
        if managed.contains(name) {
            // The engine would start it at boot, or after the lease has ended it.
            own["restart"] = "no".into();
        }
        services.insert(name.clone(), own);
    }
    // `down --volumes` spares these, from under a server that it would not stop.
    let volumes = project.volumes.iter().filter(|(key, volume)| {
        let mut servers = config
            .database_services()
            .chain(&config.redis)
            .filter_map(|name| project.services.get(name));
        volume.others.is_empty()
            && servers.any(|server| server.volumes.iter().any(|mount| mount.source == **key))
    });
    let volumes = volumes.map(|(key, volume)| {
        (
            key.clone(),
            json!({ "name": volume.name, "external": true }),
        )
    });
    json!({ "services": services, "volumes": Map::from_iter(volumes) })
}

fn idle(service: &Service, is_database: bool) -> Value {
    let has_password = is_database
        && service
            .environment
            .keys()
            .any(|variable| variable.starts_with("POSTGRES_PASSWORD"));
    let script = [if has_password { PASSWORD_SCRIPT } else { "" }, IDLE_SCRIPT].concat();
    let mut own = json!({ "entrypoint": ["sh", "-c", script, "sh"], "command": [IDLE_COMMAND], "labels": { IDLE_LABEL: "true" } });
    if has_password {
        own["environment"] = json!({ "PGPASSFILE": "/tmp/.pgpass" });
    }
    if service.healthcheck.is_some() {
        // The user's check may read files of a server that no longer runs there.
        own["healthcheck"] = json!({ "test": ["CMD-SHELL", RELAY_CHECK] });
    }
    own
}

#[cfg(test)]
mod tests {
    use std::fs;

    use basic_agent_config::{Config, Sources};

    use super::*;

    const PROJECT: &str = r#"{"name": "shop", "volumes": {"db": {"name": "shop_db"}, "files": {"name": "shop_files"}}, "services": {
        "web": {"image": "shop:1"}, "worker": {"image": "shop:1"}, "migrate": {"image": "shop:1"},
        "db": {"image": "postgres", "environment": {"POSTGRES_PASSWORD": "secret"}, "volumes": [{"source": "db"}]}}}"#;

    /// A project whose Compose program prints `PROJECT`.
    fn compose(directory: &std::path::Path, override_file: &str) -> Compose {
        fs::write(directory.join("project.json"), PROJECT).unwrap();
        let settings = format!(
            r#"node.data_dir = {directory:?}
            app.container = "web"
            services.worker.container = "worker"
            [database]
            url = "postgres://agent@127.0.0.1:9432/shop"
            topology = "primary"
            data_dir = "/nonexistent"
            container = "db"
            [compose]
            directory = {directory:?}
            override_file = {override_file:?}
            command = ["sh", "-c", "cat project.json", "sh"]"#
        );
        let file = directory.join("agent.toml");
        fs::write(&file, settings).unwrap();
        let sources = Sources {
            file: Some(file),
            ..Sources::default()
        };
        Compose::of(&Config::load(&sources).unwrap().config).unwrap()
    }

    async fn written(compose: &Compose) -> Value {
        compose.write_override().await.unwrap();
        let text = fs::read_to_string(compose.override_path()).unwrap();
        assert!(!text.contains("secret") && !text.replace("$$", "").contains('$'));
        serde_json::from_str(text.strip_prefix(HEADER).unwrap()).unwrap()
    }

    #[tokio::test]
    async fn a_standby_has_no_replicas_and_the_writer_no_restart_policy() {
        let directory = tempfile::tempdir().unwrap();
        let compose = compose(directory.path(), AUTOMATIC_FILES[0]);
        let standby = written(&compose).await;
        for name in ["web", "worker", "migrate"] {
            assert_eq!(standby["services"][name]["deploy"]["replicas"], 0, "{name}");
        }
        assert_eq!(standby["services"]["db"]["labels"][IDLE_LABEL], "true");
        assert_eq!(
            standby["volumes"],
            json!({ "db": { "name": "shop_db", "external": true } })
        );

        compose.place(["web", "worker"].map(str::to_owned).into());
        let writer = written(&compose).await;
        assert_eq!(writer["services"]["web"], json!({ "restart": "no" }));
        assert_eq!(writer["services"]["migrate"], json!({}));
        assert_eq!(writer["services"]["db"], standby["services"]["db"]);
    }

    #[test]
    fn a_further_server_is_idle_like_the_first_and_changes_nothing_else() {
        let directory = tempfile::tempdir().unwrap();
        let compose = compose(directory.path(), AUTOMATIC_FILES[0]);
        let document = |config: &ComposeConfig, project: &Value| {
            let project = serde_json::from_value(project.clone()).unwrap();
            render(config, &project, &compose.managed, &BTreeSet::new())
        };
        let mut project: Value = serde_json::from_str(PROJECT).unwrap();
        let mut expected = document(&compose.config, &project);
        expected["services"]["pg"] = expected["services"]["db"].clone();
        expected["volumes"]["pg"] = json!({ "name": "shop_pg", "external": true });

        project["services"]["pg"] = project["services"]["db"].clone();
        project["services"]["pg"]["volumes"][0]["source"] = "pg".into();
        project["volumes"]["pg"] = json!({ "name": "shop_pg" });
        let mut config = compose.config.clone();
        config.databases.insert("scores".into(), "pg".into());
        assert_eq!(document(&config, &project), expected);
    }

    #[test]
    fn only_the_taken_ports_move_to_loopback() {
        let ports = json!({ "ports": [
            { "published": "443", "target": 443, "protocol": "tcp" },
            { "published": "443", "target": 443, "protocol": "tcp", "host_ip": "::" },
            { "published": "443", "target": 443, "protocol": "udp" },
            { "published": "53", "target": 53, "protocol": "udp" },
        ]});
        let service = serde_json::from_value(ports).unwrap();
        let expected = json!([
            { "published": "9443", "target": 443, "protocol": "tcp", "host_ip": "127.0.0.1" },
            { "published": "53", "target": 53, "protocol": "udp" },
        ]);
        assert_eq!(json!(moved(&service, &[(443, 9443)].into())), expected);
    }

    #[test]
    fn a_servers_container_runs_another_command_instead_of_idling() {
        let own = idle(&Service::default(), false);
        assert!(IDLE_SCRIPT.contains(own["command"][0].as_str().unwrap()));
        let words: Vec<String> = serde_json::from_value(own["entrypoint"].clone()).unwrap();
        let mut run = basic_os::program::Program::new("timeout");
        run.arg("10").args(words).args(["test", "a b"]);
        run.run().unwrap();
    }

    #[tokio::test]
    async fn the_users_own_files_are_kept() {
        let directory = tempfile::tempdir().unwrap();
        let compose = compose(directory.path(), "compose.basic-agent.yaml");
        let variables = directory.path().join(".env");
        fs::write(&variables, "A=1\r\nB=2").unwrap();
        compose.announce_override().unwrap();
        compose.announce_override().unwrap();
        let expected = "A=1\r\nB=2\nCOMPOSE_FILE=compose.yaml:compose.basic-agent.yaml\n";
        assert_eq!(fs::read_to_string(&variables).unwrap(), expected);

        fs::write(compose.override_path(), "services: {}").unwrap();
        assert!(compose.write_override().await.is_err());
        compose.remove_override().unwrap();
        assert_eq!(fs::read_to_string(variables).unwrap(), "A=1\r\nB=2\n");
        assert_eq!(
            fs::read_to_string(compose.override_path()).unwrap(),
            "services: {}"
        );
    }

    #[tokio::test]
    async fn a_deployed_tag_lasts_until_the_projects_image_changes() {
        let directory = tempfile::tempdir().unwrap();
        let compose = compose(directory.path(), AUTOMATIC_FILES[0]);
        for (replaced, expected) in [("shop:1", json!("shop:2")), ("shop:0", Value::Null)] {
            let deployed = json!({ "replaced": replaced, "image": "shop:2" });
            fs::write(compose.deployed_path(), deployed.to_string()).unwrap();
            let services = &written(&compose).await["services"];
            assert_eq!(
                ["web", "worker", "migrate"].map(|name| &services[name]["image"]),
                [&expected; 3]
            );
            assert_eq!(services["db"]["image"], Value::Null);
            assert_eq!(compose.check_release(&[]).await.is_ok(), expected.is_null());
        }
        assert!(
            compose
                .install("1; reboot")
                .await
                .unwrap_err()
                .to_string()
                .contains("not the tag")
        );
    }
}
