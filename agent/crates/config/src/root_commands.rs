//! Keeps a job or a service from running as root only because nobody has named its user.
//!
//! The app's account can often replace such a command's script, and would gain root's rights through it.

use crate::family::Named;
use crate::load::upgrade;
use crate::origin::Origin;
use crate::schema::{app, job, service};
use crate::{ConfigErrors, Loaded, Problem, ValueError, layer::Layer};

impl Loaded {
    /// Refuses the commands without a user. Only an agent that runs as root calls this, because other commands cannot
    /// know the agent's account.
    ///
    /// # Errors
    /// One problem for each such job and service.
    pub fn refuse_root_commands(&self) -> Result<(), ConfigErrors> {
        // These ran as root before the upgrade, and go on until their file can be rewritten.
        if upgrade::is_pending(&self.config.node.data_dir) {
            return Ok(());
        }
        let layer = &self.origins.layer;
        let problems = layer.commands_without_user().into_iter().map(|table| {
            let first = layer.named[&table].first();
            let fault = ValueError::Malformed {
                value: String::new(),
                expected: "the account that runs the command, which an agent that runs as root needs; name the app's account, or \"root\"",
            };
            Problem {
                origin: first.map_or(Origin::Default, |given| given.origin.clone()),
                subject: Some(format!("[{}.{}] user", table.0, table.1)),
                fault: fault.into(),
            }
        });
        ConfigErrors::of(problems.collect()).map_or(Ok(()), Err)
    }
}

impl Layer {
    /// The jobs and services that get the agent's account, although the app may have another.
    pub(crate) fn commands_without_user(&self) -> Vec<Named> {
        let has = |key| self.assignments.iter().any(|given| given.key.id() == key);
        // `[app] command` without a user has the agent's account too.
        if has(app::USER.id()) || has(app::COMMAND.id()) && !has(app::UNIT.id()) {
            return Vec::new();
        }
        let families = [job::JOBS.name, service::SERVICES.name];
        let tables = self.named.iter().filter(|((family, _), keys)| {
            let has = |name| keys.iter().any(|given| given.key.id().name == name);
            families.contains(family) && has("command") && !has("user")
        });
        tables.map(|(table, _)| table.clone()).collect()
    }
}
