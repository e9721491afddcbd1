//! Plans a node whose app is a Compose project.
//!
//! This file finds the engine and the project, and places its services. `servers` decides the databases and Redis,
//! `slots` which database is the first, `directories` the volumes,
//! `surroundings` checks the mounts and the other containers, and `follow` fits a cluster's settings to this host.

pub(super) mod directories;
pub(super) mod follow;
pub(super) mod servers;
mod slots;
mod surroundings;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{env, io};

use basic_agent_app::compose::Compose;
use basic_agent_app::compose::engine::{Container, Engine, Listed, PROJECT_LABEL, Summary};
use basic_agent_app::compose::overrides::{self, AUTOMATIC_FILES};
use basic_agent_app::compose::project::Project;
use basic_agent_mirror::inspect::{mounted, volumes};
use basic_os::host::files::{PathFacts as _, secret_text};
use basic_os::host::process::Process;
use basic_os::host::system;
use basic_os::program::Program;
use toml_edit::{Array, Table, value};

use super::decisions::{Plan, as_text};
use super::{Client, Recipe, Request, Result, health, refuse};
use crate::containers::ProjectTakeover;
use crate::node::NewNode;
use crate::{Error, block_on};

const SOCKETS: [&str; 2] = ["/var/run/docker.sock", "/run/podman/podman.sock"];
const PROGRAMS: [&[&str]; 3] = [
    &["docker", "compose"],
    &["docker-compose"],
    &["podman", "compose"],
];
/// The names under which Compose finds a project's file by itself.
const DEFAULT_FILES: [&str; 4] = [
    "compose.yaml",
    "compose.yml",
    "docker-compose.yaml",
    "docker-compose.yml",
];
/// The name of the agent's file where Compose would not find another by itself.
const NAMED_OVERRIDE: &str = "compose.basic-agent.yaml";
/// Programs that only pass requests on, so they do not have the app's code.
const FRONTS: [&str; 6] = ["caddy", "haproxy", "httpd", "nginx", "openresty", "traefik"];
/// Programs that start or reload those.
const WRAPPERS: [&str; 7] = [
    "bash",
    "catatonit",
    "docker-init",
    "dumb-init",
    "sh",
    "sleep",
    "tini",
];

/// A project on this host.
pub(super) struct Found {
    compose: Compose,
    project: std::sync::Arc<Project>,
    /// A running container of each service that has one.
    running: BTreeMap<String, Container>,
    /// The directory of each volume that is on this host's own disk.
    volumes: BTreeMap<String, PathBuf>,
}

/// `init`. Returns false, and plans nothing, unless a container of a Compose project publishes the app's port.
pub(super) fn decide(plan: &mut Plan, request: &Request, client: &mut Client) -> Result<bool> {
    let port = client.url.host_port().map(|it| it.port());
    let Some(engine) =
        engine(request).filter(|_| !request.has("app.command") && !request.has("app.unit"))
    else {
        return Ok(false);
    };
    let running = block_on(engine.list_running())?.unwrap_or_else(|error| {
        // Without the project, the plan is refused unless the flags name the app's state.
        plan.note(format!(
            "it is unknown whether the app is a Compose project: {error}"
        ));
        Vec::new()
    });
    let publishes =
        |it: &&Listed| port.is_some() && it.ports.iter().any(|it| it.public_port == port);
    let Some(app) = running.iter().find(publishes) else {
        return Ok(false);
    };
    if app
        .labels
        .keys()
        .any(|it| it.starts_with("com.docker.swarm."))
    {
        let what = "the app is a service of Swarm, which would start it again on its own";
        return Err(refuse(
            what,
            "run it with `compose up` in place of `stack deploy`",
        ));
    } else if app.label(PROJECT_LABEL).is_empty() {
        return Ok(false);
    }
    locate(plan, request, &engine, app)?;
    let found = Found::open(plan, request)?;
    found.check_running()?;
    plan.attempt(|_| surroundings::check_mounts(&found));
    plan.attempt(|_| surroundings::check_neighbors(request, &found, &running));
    plan.set("app", "container", app.service());
    plan.found(
        "app",
        format!("the container {}", app.service()),
        "it publishes the app's port",
    );
    health::decide_host_by(plan, request, client, host_names(&found));
    health::decide(plan, request, client, &Recipe::of(None, client))?;
    let run_on = request.value("app.run_on");
    plan.set("app", "run_on", run_on.unwrap_or("writer"));
    plan.found_placement(run_on.map_or(
        "it may keep state in memory; if it does not, give --run-on all",
        |_| "as given",
    ));
    let servers = servers::decide(plan, request, &found, app.service())?;
    let services = Vec::from_iter(
        found
            .running
            .keys()
            .map(String::as_str)
            .filter(|it| !servers.contains(it)),
    );
    decide_services(plan, &found, app.service(), &services)?;
    directories::decide(plan, request, &found, &services)?;
    super::crontab::note_project(plan, request, &found.compose.config);
    if !found.is_front(app.service()) && !request.has("proxy.buffer_request_bodies") {
        plan.set("proxy", "buffer_request_bodies", true);
    }
    found.finish(plan).map(|()| true)
}

/// The engine that the flags or `DOCKER_HOST` name, or else the usual one.
fn engine(request: &Request) -> Option<Engine> {
    let variable = env::var("DOCKER_HOST").ok();
    let given = request.value("compose.engine").or(variable.as_deref());
    let candidates = given.map_or(SOCKETS.to_vec(), |it| {
        vec![it.trim_start_matches("unix://")]
    });
    candidates
        .into_iter()
        .map(Path::new)
        .find(|it| it.is_present())
        .map(Engine::at)
}

/// The words that start Compose 2 or later.
fn program() -> Result<Vec<String>> {
    let works = |words: &&[&str]| {
        let version = Program::new(words[0])
            .args(&words[1..])
            .args(["version", "--short"])
            .run();
        version.is_ok_and(|it| !it.trim().starts_with("1."))
    };
    let missing = || {
        refuse(
            "this host lacks Compose 2",
            "install Docker's Compose plugin, or docker-compose",
        )
    };
    let words = PROGRAMS.into_iter().find(works).ok_or_else(missing)?;
    // The service has another search path.
    let search = env::var_os("PATH").unwrap_or_default();
    let path = env::split_paths(&search)
        .map(|it| it.join(words[0]))
        .find(|it| it.is_regular_file());
    let path = path.map_or(words[0].to_owned(), |it| it.display().to_string());
    Ok([path]
        .into_iter()
        .chain(words[1..].iter().map(|it| (*it).to_owned()))
        .collect())
}

/// Sets `[compose]` from the labels that Compose has given a container.
fn locate(plan: &mut Plan, request: &Request, engine: &Engine, app: &Summary) -> Result<()> {
    let label = |name: &str| app.label(&format!("{PROJECT_LABEL}.{name}"));
    let directory = Path::new(
        request
            .value("compose.directory")
            .unwrap_or(label("working_dir")),
    );
    let relative = |path: &str| {
        Path::new(path)
            .strip_prefix(directory)
            .map_or(path.to_owned(), |it| it.display().to_string())
    };
    let files = Vec::from_iter(label("config_files").split(',').map(relative));
    let variables = secret_text(&directory.join(".env"));
    let is_automatic = matches!(&files[..], [file] if DEFAULT_FILES.contains(&&**file))
        && !AUTOMATIC_FILES
            .iter()
            .any(|name| directory.join(name).is_present())
        && !variables.contains("COMPOSE_FILE");
    let mut command = program()?;
    let named = label("environment_file").split(',').map(relative);
    let named = named.filter(|it| !it.is_empty() && it != ".env");
    command.extend(named.flat_map(|file| ["--env-file".to_owned(), file]));
    plan.set_path("compose", "directory", directory)?;
    plan.set("compose", "name", app.label(PROJECT_LABEL));
    plan.set("compose", "files", Array::from_iter(files));
    plan.set(
        "compose",
        "override_file",
        if is_automatic {
            AUTOMATIC_FILES[0]
        } else {
            NAMED_OVERRIDE
        },
    );
    plan.set("compose", "command", Array::from_iter(command));
    plan.set_path("compose", "engine", engine.socket())
}

fn decide_services(plan: &mut Plan, found: &Found, app: &str, services: &[&str]) -> Result<()> {
    let needed = found.project.dependencies(app);
    for &service in services.iter().filter(|it| **it != app) {
        let full = || {
            refuse(
                "the project has too many services",
                "run at most 64 beside the app",
            )
        };
        let name = plan.free_name("services", service).ok_or_else(full)?;
        let mut table = Table::new();
        table["container"] = value(service);
        let place = if needed.contains(service) && plan.get("app", "run_on") == Some("all") {
            table["run_on"] = value("all");
            "all nodes"
        } else {
            "the writer"
        };
        plan.table("services").insert(&name, table.into());
        plan.found(
            "service",
            format!("the container {service}, on {place}"),
            "it runs in the project",
        );
    }
    let has_code = |name: &&&str| !found.is_front(name);
    if !has_code(&&app) {
        let behind = services
            .iter()
            .filter(has_code)
            .max_by_key(|it| needed.contains(**it));
        behind
            .into_iter()
            .for_each(|service| plan.set("deploy", "container", *service));
    }
    let code_name = plan.get("deploy", "container").unwrap_or(app).to_owned();
    let code = found.service(&code_name);
    if code_name != app {
        plan.found(
            "code",
            format!("the image of {code_name}, which `deploy` replaces"),
            format!("{app} is only a web server"),
        );
    }
    for twin in found
        .project
        .twins(&code_name)
        .into_iter()
        .filter(|it| services.contains(it))
    {
        plan.note(format!("{twin} is built like {code_name} under another image's name, so `deploy` refuses a tag; give both the same image, or set [deploy] update"));
    }
    // A service of a profile that is off may wait for a one-off service too.
    let awaited = BTreeSet::from_iter(
        found
            .running
            .keys()
            .flat_map(|it| found.project.dependencies(it)),
    );
    let others = found.project.services.iter();
    for (name, service) in others.filter(|(name, _)| !found.running.contains_key(*name)) {
        let is_migration = found.project.is_one_shot(name)
            && awaited.contains(name.as_str())
            && service.image == code.image
            && plan.table("deploy").get("migrate").is_none();
        if let Some(words) = service.command.as_ref().filter(|_| is_migration) {
            plan.set("deploy", "migrate", Array::from_iter(words));
            let what = format!("the command of {name}, in each `deploy`");
            plan.found("migration", what, "other services wait for it");
            continue;
        }
        plan.note(format!(
            "the service {name} is not running, so the agent neither starts it nor replicates its data. If it migrates the database, set [deploy] migrate"
        ));
    }
    Ok(())
}

/// The names in variables such as `ALLOWED_HOSTS`.
fn host_names(found: &Found) -> Vec<String> {
    let variables = found.running.values().flat_map(|it| it.config.variables());
    let variables = variables.filter(|(name, _)| {
        ["HOSTS", "DOMAIN", "SERVER_NAME"]
            .iter()
            .any(|it| name.contains(it))
    });
    let words = variables.flat_map(|(_, value)| value.split([',', ' ']));
    words
        .map(|it| it.trim_matches('.').to_owned())
        .chain(["localhost".to_owned()])
        .collect()
}

fn refusal(error: io::Error) -> Error {
    refuse(
        error.to_string(),
        "start the container engine, and check the project with `compose config`",
    )
}

impl Found {
    /// Reads the project of the plan's `[compose]`.
    fn open(plan: &Plan, request: &Request) -> Result<Self> {
        let mut own = plan.settings.clone();
        own.retain(|name, _| name == "compose");
        let mut flags = request.flags.clone();
        flags.retain(|it| it.value.starts_with("compose."));
        let node = NewNode::plan_from(request.file.clone(), Some(&own.to_string()), flags)?;
        let compose = Compose::of(&node.settings).expect("the plan has a project");
        let information = block_on(compose.engine.information())?.map_err(refusal)?;
        if information
            .security_options
            .iter()
            .any(|it| it.contains("rootless") || it.contains("userns"))
        {
            let what = "the container engine is rootless or remaps users, so its files have other owners on every host";
            return Err(refuse(what, "run the project with an engine of root's"));
        } else if !system::is_root() {
            return Err(refuse(
                "only root can run a Compose project's servers",
                "use sudo",
            ));
        }
        let reading = async {
            let project = compose.project().await?;
            let mut running = BTreeMap::new();
            for listed in compose
                .containers()
                .await?
                .iter()
                .filter(|it| it.is_running())
            {
                running.insert(
                    listed.service().to_owned(),
                    compose.engine.container(&listed.id).await?,
                );
            }
            let mut volumes = BTreeMap::new();
            for key in project.volumes.keys() {
                let path = volumes::volume_path(&compose, &project, key).await?;
                volumes.extend(path.map(|path| (key.clone(), path)));
            }
            io::Result::Ok((project, running, volumes))
        };
        let (project, running, volumes) = block_on(reading)?.map_err(refusal)?;
        Ok(Self {
            compose,
            project,
            running,
            volumes,
        })
    }

    /// The agent creates the containers anew from the project's files, which must give what runs now.
    fn check_running(&self) -> Result<()> {
        let next =
            "put the variables of your shell in .env, and run `compose up -d --remove-orphans`";
        for (name, container) in &self.running {
            let service = self
                .project
                .service(name)
                .map_err(|error| refuse(error.to_string(), next))?;
            self.require_image(name)?;
            let differs = |(key, value): &(&String, &Option<String>)| {
                container.config.variable(key).unwrap_or_default()
                    != value.as_deref().unwrap_or_default()
            };
            if let Some((key, _)) = service.environment.iter().find(differs) {
                return Err(refuse(
                    format!("the container {name} has another {key} than the project's files give"),
                    next,
                ));
            }
            let image = block_on(self.compose.engine.image(&service.image))?.map_err(refusal)?;
            let digits = |id: &str| id.trim_start_matches("sha256:").to_owned();
            if image.is_some_and(|it| digits(&it.id) != digits(&container.image)) {
                return Err(refuse(
                    format!(
                        "the container {name} runs another image than {}",
                        service.image
                    ),
                    next,
                ));
            }
        }
        Ok(())
    }

    fn require_image(&self, name: &str) -> Result<()> {
        let service = self
            .project
            .service(name)
            .map_err(|error| refuse(error.to_string(), "copy the other hosts' project here"))?;
        match block_on(self.compose.engine.image(&service.image))?.map_err(refusal)? {
            Some(_) => Ok(()),
            None => Err(refuse(
                format!(
                    "this host lacks the image {} of the service {name}",
                    service.image
                ),
                "run `compose pull` or `compose build`",
            )),
        }
    }

    /// Its image may have any name.
    fn is_front(&self, name: &str) -> bool {
        let all = Process::all();
        let family = Process::family(self.running[name].state.pid.cast_unsigned(), &all);
        let is_front = |it: &&Process| FRONTS.contains(&&*it.name);
        let is_wrapper = |it: &&Process| WRAPPERS.contains(&&*it.name);
        family.iter().any(is_front) && family.iter().all(|it| is_front(it) || is_wrapper(it))
    }

    /// For a name that is known to be in the project.
    fn service(&self, name: &str) -> &basic_agent_app::compose::project::Service {
        &self.project.services[name]
    }

    /// Records the paths that another host translates, and plans the takeover.
    fn finish(&self, plan: &mut Plan) -> Result<()> {
        let config = &self.compose.config;
        let path = self.compose.override_path();
        if path.is_present() && !overrides::is_own(&secret_text(&path)) {
            let what = format!("{} is not the agent's file", path.display());
            return Err(refuse(
                what,
                "copy the other hosts' project here, without their override file",
            ));
        }
        plan.found(
            "project",
            as_text(&config.directory)?,
            format!("Compose calls it {}", self.project.name),
        );
        if self.compose.variable_line().is_some() {
            plan.note("COMPOSE_FILE in .env will name the project's files and the agent's, so run Compose without -f from now on");
        }
        plan.installation.paths = self.paths(&plan.data_dir);
        let files = config.files.iter().map(|it| config.directory.join(it));
        let mounts = self.project.services.values().flat_map(|it| &it.volumes);
        let of_fronts = mounts
            .filter(|it| it.r#type == "bind" && mounted::is_front_settings(&it.target))
            .map(|it| PathBuf::from(&it.source))
            .filter(|it| it.is_regular_file());
        plan.installation.configuration = files.chain(BTreeSet::from_iter(of_fronts)).collect();
        plan.project
            .get_or_insert_with(ProjectTakeover::default)
            .running = self.running.keys().cloned().collect();
        Ok(())
    }

    /// The places of data, by names that are the same on every host.
    fn paths(&self, data_dir: &Path) -> BTreeMap<String, PathBuf> {
        let volumes = self
            .volumes
            .iter()
            .map(|(key, path)| (format!("volume {key}"), path.clone()));
        let others = [
            ("project", &*self.compose.config.directory),
            ("agent", data_dir),
        ];
        volumes
            .chain(others.map(|(name, path)| (name.to_owned(), path.to_owned())))
            .collect()
    }
}
