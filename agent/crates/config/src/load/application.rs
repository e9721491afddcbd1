//! Reads the keys of `[app]` that launch and place it, `[services]` and `[jobs]`.

use std::path::PathBuf;

use super::reader::Reader;
use crate::application::{JobSettings, Unit, Wipes};
use crate::autopilot::LaunchConfig;
use crate::hook::CommandLine;
use crate::key::KeyId;
use crate::origin::Origin;
use crate::problem::Problem;
use crate::public::ForwardedPort;
use crate::schema::process::ProcessKeys;
use crate::schema::{app, job, service};
use crate::service::{ProcessOverrides, ServiceLaunch, ServiceSettings};
use crate::settings::{Config, DirectorySettings, ProcessSettings};
use crate::value::ValueError;

impl Reader {
    pub(super) fn launch(&mut self) -> LaunchConfig {
        LaunchConfig {
            command: self.required(&app::COMMAND),
            environment: self.optional(&app::ENVIRONMENT),
            stop_timeout: self.required(&app::STOP_TIMEOUT),
            restarts_max: self.required(&app::RESTARTS_MAX),
        }
    }

    /// With `[app] unit`, it gives `launch` a command.
    pub(super) fn app_process(&mut self, launch: &mut LaunchConfig) -> ProcessSettings {
        let process = ProcessSettings {
            start_timeout: self.required(&app::START_TIMEOUT),
            trial_timeout: self.optional(&app::TRIAL_TIMEOUT),
            busy_timeout: self.required(&app::BUSY_TIMEOUT),
            unit: self.app_unit(launch),
            working_dir: self.optional(&app::WORKING_DIR),
            environment_file: self.optional(&app::ENVIRONMENT_FILE),
            user: self.optional(&app::USER).map(|user| user.0),
        };
        // `--detect` copies a command together with its variables, and cannot tell which arguments are secrets.
        if let (Some(_), [program, _, ..], None) = (
            &process.environment_file,
            launch.command.words(),
            &process.unit,
        ) {
            let shown = self
                .effective
                .iter_mut()
                .filter(|it| it.key.id() == app::COMMAND.id());
            shown.for_each(|it| it.value = [program, "***"].into_iter().collect());
        }
        process
    }

    fn app_unit(&mut self, launch: &mut LaunchConfig) -> Option<String> {
        let Unit(unit) = self.optional(&app::UNIT)?;
        if !launch.command.words().is_empty() {
            let expected = "possible together with [app] command; remove one of them";
            self.refuse(app::UNIT.id(), unit.clone(), expected);
        }
        // Whatever asks whether the agent launches the app looks at the command.
        launch.command = CommandLine::new(vec!["systemctl".into(), "start".into(), unit.clone()]);
        Some(unit)
    }

    pub(super) fn directories(&mut self) -> DirectorySettings {
        let paths = self.required(&app::DIRECTORIES).0;
        let ignore = self.required(&app::IGNORE).into_iter();
        DirectorySettings {
            paths,
            ignore: ignore.map(|pattern| pattern.0).collect(),
            replicates_wipes: self.required(&app::WIPES) == Wipes::Replicate,
        }
    }

    pub(super) fn dismiss(&mut self) -> Vec<String> {
        let entries = self.required(&app::DISMISS).into_iter();
        entries
            .map(|entry| entry.0)
            .filter(|entry| !entry.is_empty())
            .collect()
    }

    pub(super) fn mirror_paths(&mut self) -> Vec<PathBuf> {
        let paths = self.required(&app::MIRROR_PATHS).into_iter();
        paths.map(|path| path.0.into()).collect()
    }

    pub(super) fn app_ports(&mut self, launch: &LaunchConfig) -> Vec<ForwardedPort> {
        let ports = self.required(&app::PORTS);
        if let Some(first) = ports.first()
            && launch.command.words().is_empty()
            && !self.has_container()
        {
            let expected = "possible without [app] unit, command or container, because the agent must know where the app runs";
            self.refuse(app::PORTS.id(), first.port.to_string(), expected);
        }
        ports
    }

    pub(super) fn check_mirror(&mut self, settings: &Config) {
        if let Some(path) = settings
            .mirror_paths
            .iter()
            .find(|path| !path.is_absolute())
        {
            self.refuse(
                app::MIRROR_PATHS.id(),
                path.display().to_string(),
                "an absolute path",
            );
        }
        let expected = if !settings.mirror || self.is_witness {
            return;
        } else if settings.launch.command.words().is_empty()
            && settings.process.unit.is_none()
            && !self.has_container()
        {
            "possible without [app] unit, command or container, because the agent must know where the app runs"
        } else if settings.has_service_apart_from_app() {
            "possible with a service on all nodes and the app on the writer, because each snapshot would restart that service; give both the same run_on"
        } else {
            return;
        };
        self.refuse(app::MIRROR.id(), true.to_string(), expected);
    }

    pub(super) fn has_container(&self) -> bool {
        let mut given = self.assignments.iter();
        given.any(|it| it.key.id() == app::CONTAINER.id())
    }

    pub(super) fn job(&mut self) -> JobSettings {
        let job = JobSettings {
            command: self.optional(&job::COMMAND).unwrap_or_default(),
            schedule: self.optional(&job::SCHEDULE),
            time_zone: self.required(&job::TIME_ZONE),
            timeout: self.required(&job::TIMEOUT),
            catch_up: self.required(&job::CATCH_UP),
            process: self.process(&job::PROCESS),
        };
        if job.command.words().is_empty() {
            let expected = "a program with its arguments, which every job needs";
            self.refuse_in_table(job::COMMAND.id(), "", expected);
        }
        job
    }

    pub(super) fn service(&mut self) -> ServiceSettings {
        let unit = self.optional(&service::UNIT);
        let command = self.optional(&service::COMMAND).unwrap_or_default();
        let has_command = !command.words().is_empty();
        let has_unit = unit.is_some();
        let settings = ServiceSettings {
            launch: match (self.optional(&service::CONTAINER), unit) {
                (Some(container), _) => ServiceLaunch::Container(container.0),
                (None, Some(unit)) => ServiceLaunch::Unit(unit.0),
                (None, None) => ServiceLaunch::Command(command),
            },
            run_on: self.required(&service::RUN_ON),
            health: self.optional(&service::HEALTH),
            ports: self.required(&service::PORTS),
            process: self.process(&service::PROCESS),
        };
        let process = &settings.process;
        let is_for_command = process.user.is_some()
            || process.working_dir.is_some()
            || process.environment_file.is_some();
        if let Some(container) = settings.container() {
            if has_unit || has_command || is_for_command {
                let expected =
                    "possible together with unit, command, user, working_dir or environment_file";
                self.refuse_in_table(service::CONTAINER.id(), container, expected);
            }
            return settings;
        }
        let expected = match settings.unit() {
            None if !has_command => "a systemd unit; every service needs either unit or command",
            Some(_) if has_command => "possible together with command; remove one of them",
            Some(_) if is_for_command => {
                "possible together with user, working_dir or environment_file; set those in the unit"
            }
            Some(unit) if unit.ends_with(".timer") && settings.health.is_some() => {
                "possible together with health, because a timer's service does not keep running"
            }
            _ => return settings,
        };
        self.refuse_in_table(
            service::UNIT.id(),
            settings.unit().unwrap_or_default(),
            expected,
        );
        settings
    }

    fn process(&mut self, keys: &'static ProcessKeys) -> ProcessOverrides {
        ProcessOverrides {
            user: self.optional(&keys.user).map(|user| user.0),
            working_dir: self.optional(&keys.working_dir),
            environment_file: self.optional(&keys.environment_file),
            stop_timeout: self.optional(&keys.stop_timeout),
        }
    }

    /// Two supervisors of one unit would stop each other's process, and the commands find each by its name.
    pub(super) fn refuse_shared_names(&mut self, config: &Config) {
        let mut units = Vec::from_iter(config.process.unit.as_deref());
        for (name, settings) in &config.services {
            let fault = if name == "app" || config.jobs.contains_key(name) {
                ValueError::Malformed {
                    value: name.clone(),
                    expected: "a name that differs from \"app\" and from those of the jobs",
                }
            } else if let Some(unit) = settings.unit().filter(|unit| units.contains(unit)) {
                ValueError::Malformed {
                    value: unit.to_owned(),
                    expected: "a unit that neither [app] nor another service names",
                }
            } else {
                units.extend(settings.unit());
                continue;
            };
            let table = (service::SERVICES.name, name.clone());
            let first = self
                .effective_of_named
                .get(&table)
                .and_then(|keys| keys.first());
            self.problems.push(Problem {
                origin: first.map_or(Origin::Default, |given| given.origin.clone()),
                subject: Some(service::SERVICES.header(name)),
                fault: fault.into(),
            });
        }
    }

    /// Reports a fault of the whole named table under one of its keys, unless it already has an invalid value.
    pub(super) fn refuse_in_table(&mut self, key: KeyId, value: &str, expected: &'static str) {
        if !self.faulty.is_empty() {
            return;
        }
        let value = value.to_owned();
        let first = self.assignments.first();
        self.problems.push(Problem {
            origin: first.map_or(Origin::Default, |given| given.origin.clone()),
            subject: Some(self.subject(key)),
            fault: ValueError::Malformed { value, expected }.into(),
        });
    }
}
