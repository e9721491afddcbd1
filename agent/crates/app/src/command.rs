//! Any command, with the app's user, directory and variables, also those of its unit.

use std::io;
use std::path::{Path, PathBuf};

use basic_agent_config::{Config, Installation};
use basic_os::host::names;
use basic_os::process::User;
use basic_os::process::launch::Launch;
use basic_os::program::Program;
use basic_os::unit::Properties;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

use crate::compose::Compose;
use crate::compose::engine::COMMAND_LABEL;
use crate::server_variables::{self, HostFiles};
use crate::service::context::{Variables, read_variables};
use crate::unit_variables::{PROPERTIES, UnitVariables};

/// A command that is ready to run. It holds the app's secrets.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct AppCommand {
    /// The program and its arguments.
    pub words: Vec<String>,
    /// `None` is the agent's own account.
    pub user: Option<String>,
    /// `None` is the caller's working directory.
    pub directory: Option<PathBuf>,
    /// Of two with one name, the later counts.
    pub variables: Variables,
    /// Why some of the app's variables may be missing.
    #[serde(default)]
    pub warnings: Vec<String>,
}

/// What a unit says about its program.
#[derive(Default)]
pub struct UnitFacts {
    user: Option<String>,
    pub directory: Option<PathBuf>,
    /// The words of its `ExecStart=`.
    pub words: Vec<String>,
    pub variables: UnitVariables,
}

impl AppCommand {
    /// `shared` are the variables of `[app] environment`. An app in a container gets a new one for the command, which
    /// with a `name` cannot run twice at once.
    pub async fn prepare(
        settings: &Config,
        words: Vec<String>,
        shared: Variables,
        name: Option<&str>,
    ) -> io::Result<Self> {
        let compose = Compose::of(settings);
        let Some((compose, service)) = compose
            .as_ref()
            .and_then(|compose| Some((compose, compose.config.code_service()?)))
        else {
            return Self::on_host(settings, words, shared).await;
        };
        let project = compose.project().await?;
        // A service that runs this very command may have a login and mounts of its own for it.
        let own = (project.services.iter()).find(|(name, service)| {
            project.is_one_shot(name) && service.command.as_ref() == Some(&words)
        });
        let service = own.map_or(service, |(name, _)| name);
        let name = name.map(|name| format!("{}-basic-agent-{name}", project.name));
        // With `--rm`, podman 4 reports success for any exit code. The project's guard removes the container.
        let label = format!("{COMMAND_LABEL}={}", project.name);
        let pinned = compose.pin_image(&project, service)?;
        let mut arguments = Vec::from_iter(pinned.iter().flat_map(|file| ["--file", file]));
        arguments.extend(["run", "--no-deps", "--label", &label]);
        if let Some(name) = &name {
            // One that still runs stays, and makes the command fail.
            let _ = compose.engine.remove_finished(name).await;
            arguments.extend(["--name", name]);
        }
        arguments.push(service);
        arguments.extend(words.iter().map(String::as_str));
        Ok(Self {
            words: compose.words(true, &arguments),
            user: None,
            directory: Some(compose.config.directory.clone()),
            variables: compose.variables(),
            warnings: Vec::new(),
        })
    }

    /// Like [`AppCommand::prepare`], and never in a container.
    pub async fn on_host(
        settings: &Config,
        words: Vec<String>,
        shared: Variables,
    ) -> io::Result<Self> {
        let unit = match &settings.process.unit {
            Some(name) => UnitFacts::of(name).await?,
            None => UnitFacts {
                user: settings.process.user.clone(),
                directory: settings.process.working_dir.clone(),
                words: settings.launch.command.words().to_vec(),
                ..UnitFacts::default()
            },
        };
        let process = settings.process.clone();
        let data_dir = settings.node.data_dir.clone();
        let project = settings
            .compose
            .as_ref()
            .map(|compose| compose.directory.clone());
        spawn_blocking(move || {
            let mut variables = unit.variables.read()?;
            if let Some(path) = &process.environment_file {
                variables.extend(read_variables(path)?);
            }
            variables.extend(shared);
            // The unit of PHP-FPM or Apache starts as root, and only its workers have the app's account.
            let detected = Installation::read(&data_dir)?;
            let own = unit
                .directory
                .clone()
                .filter(|directory| !names::is_shared(directory));
            let directory = process.working_dir.or(own).or(project);
            let directory = directory
                .or_else(|| code_directory(&detected))
                .or(unit.directory.clone());
            let user = process.user.or(unit.user.clone()).or(detected.user);
            let server = server_variables::Server {
                words: &unit.words,
                start_directory: unit.directory.as_deref().unwrap_or("/".as_ref()),
                inherited: &variables,
                app_user: user.as_deref(),
                app_directory: directory.as_deref(),
                app_files: &detected.configuration,
            };
            let found = server.variables(&HostFiles { user: unit.user });
            variables.extend(found.variables);
            Ok(Self {
                words,
                user,
                warnings: found.warnings,
                directory,
                variables,
            })
        })
        .await?
    }

    /// The program that changes the user and becomes the command. It blocks.
    pub fn program(&self) -> io::Result<Program> {
        let user = self.user.as_deref().map(User::find).transpose()?.flatten();
        let launch = Launch {
            words: &self.words,
            variables: &self.variables,
            user: user.as_ref(),
            directory: self.directory.as_deref(),
            dies_with_parent: false,
        };
        launch.program()
    }
}

impl UnitFacts {
    pub async fn of(unit: &str) -> io::Result<Self> {
        let names = format!("User,WorkingDirectory,ExecStart,{PROPERTIES}");
        let properties = Properties::of(unit, &names).await?;
        let directory = Path::new(
            properties
                .get("WorkingDirectory")
                .trim_start_matches(['!', '-']),
        );
        let start = properties
            .get("ExecStart")
            .split(" ; ")
            .find_map(|field| field.strip_prefix("argv[]="));
        Ok(Self {
            user: Some(properties.get("User").to_owned()).filter(|user| !user.is_empty()),
            directory: directory.is_absolute().then(|| directory.to_owned()),
            words: start
                .unwrap_or_default()
                .split_whitespace()
                .map(str::to_owned)
                .collect(),
            variables: UnitVariables::of(&properties),
        })
    }
}

/// The directory that `--detect` has found. Earlier releases recorded only the programs, which may have one that
/// contains all the others. It blocks.
fn code_directory(detected: &Installation) -> Option<PathBuf> {
    if let Some(directory) = &detected.directory {
        return directory.is_dir().then(|| directory.clone());
    }
    let directories = Vec::from_iter(detected.programs.iter().filter(|program| program.is_dir()));
    let contains_all = |top: &&&PathBuf| {
        directories
            .iter()
            .all(|directory| directory.starts_with(top))
    };
    directories
        .iter()
        .find(contains_all)
        .map(|directory| (*directory).clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_earlier_set_up_names_the_apps_directory_only_if_it_is_unambiguous() {
        let root = tempfile::tempdir().unwrap();
        let [site, scripts, other] =
            ["site", "site/scripts", "other"].map(|name| root.path().join(name));
        let mut detected = Installation::default();
        for (directory, expected) in [
            (&scripts, Some(&scripts)),
            (&site, Some(&site)),
            (&other, None),
        ] {
            std::fs::create_dir_all(directory).unwrap();
            detected.programs.push(directory.clone());
            assert_eq!(code_directory(&detected).as_ref(), expected);
        }
        detected.directory = Some(other.clone());
        assert_eq!(code_directory(&detected), Some(other));
    }
}
