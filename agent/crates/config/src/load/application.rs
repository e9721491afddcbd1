//! Reads the keys of `[app]` that launch and place it, and `[jobs]`.

use super::reader::Reader;
use crate::application::{JobSettings, Wipes};
use crate::autopilot::LaunchConfig;
use crate::hook::CommandLine;
use crate::origin::Origin;
use crate::problem::Problem;
use crate::schema::{app, job};
use crate::value::ValueError;

impl Reader {
    /// Also fills in `application`.
    pub(super) fn launch(&mut self) -> LaunchConfig {
        let mut launch = LaunchConfig {
            command: self.required(&app::COMMAND),
            environment: self.optional(&app::ENVIRONMENT),
            stop_timeout: self.required(&app::STOP_TIMEOUT),
            restarts_max: self.required(&app::RESTARTS_MAX),
        };
        if let Some(unit) = self.optional(&app::UNIT) {
            if !launch.command.words().is_empty() {
                let expected = "possible together with [app] command; remove one of them";
                self.refuse(app::UNIT.id(), unit.0.clone(), expected);
            }
            // Whatever asks whether the agent launches the app looks at the command.
            launch.command =
                CommandLine::new(vec!["systemctl".into(), "start".into(), unit.0.clone()]);
            self.application.unit = Some(unit.0);
        }
        self.application.working_dir = self.optional(&app::WORKING_DIR);
        self.application.environment_file = self.optional(&app::ENVIRONMENT_FILE);
        // `--detect` copies a command together with its variables, and cannot tell which arguments are secrets.
        if let (Some(_), [program, _, ..], None) = (
            &self.application.environment_file,
            launch.command.words(),
            &self.application.unit,
        ) {
            let shown = self
                .effective
                .iter_mut()
                .filter(|it| it.key.id() == app::COMMAND.id());
            shown.for_each(|it| it.value = [program, "***"].into_iter().collect());
        }
        self.application.user = self.optional(&app::USER).map(|user| user.0);
        self.application.run_on = self.required(&app::RUN_ON);
        self.application.directories = self.required(&app::DIRECTORIES).0;
        self.application.ignore = Vec::from_iter(
            self.required(&app::IGNORE)
                .into_iter()
                .map(|pattern| pattern.0),
        );
        self.application.replicates_wipes = self.required(&app::WIPES) == Wipes::Replicate;
        let dismiss = self.required(&app::DISMISS).into_iter();
        self.application.dismiss = dismiss
            .map(|entry| entry.0)
            .filter(|entry| !entry.is_empty())
            .collect();
        self.application.jobs = self.tables(&job::JOBS, Self::job);
        launch
    }

    fn job(&mut self) -> JobSettings {
        let job = JobSettings {
            command: self.optional(&job::COMMAND).unwrap_or_default(),
            schedule: self.optional(&job::SCHEDULE),
            time_zone: self.required(&job::TIME_ZONE),
            timeout: self.required(&job::TIMEOUT),
            catch_up: self.required(&job::CATCH_UP),
        };
        if job.command.words().is_empty() && !self.faulty.contains(&job::COMMAND.id()) {
            let expected = "a program with its arguments, which every job needs";
            self.problems.push(Problem {
                origin: self
                    .assignments
                    .first()
                    .map_or(Origin::Default, |given| given.origin.clone()),
                subject: Some(self.subject(job::COMMAND.id())),
                fault: ValueError::Malformed {
                    value: String::new(),
                    expected,
                }
                .into(),
            });
        }
        job
    }
}
