//! The commands of `[deploy]` as this node would run them, and the checks of them before a deployment.

use basic_agent_app::command::AppCommand;
use basic_agent_app::compose::Compose;
use basic_agent_app::context::Variables;
use basic_agent_config::DeployConfig;
use tokio::task::spawn_blocking;

use super::{Deployments, script};

impl Deployments {
    /// The project, if a version is a tag of its image.
    pub(super) fn deploys_tags(&self) -> Option<&Compose> {
        self.scans.tagged_project()
    }

    pub(super) async fn check_scripts(&self) -> Result<(), String> {
        let config = self.config()?;
        if !self.parts.apps.supervisor().app().is_supervised() {
            return Err("its agent cannot restart the app; set [app] unit or command".to_owned());
        }
        if self.parts.settings.database.is_per_node() && !config.migrate.words().is_empty() {
            return Err("with topology per-node, each database needs the migration; run it in [deploy] update instead of migrate".to_owned());
        }
        if let Some(compose) = self.deploys_tags() {
            let project = compose.project().await.map_err(|error| error.to_string())?;
            let name = compose.config.code_service().unwrap_or_default();
            if project
                .service(name)
                .is_ok_and(|service| service.is_only_built)
            {
                return Err(format!(
                    "the service {name} names no image, so it has no tags; set [deploy] update to a script that builds a version"
                ));
            }
        }
        let update = self.update_command().await?;
        let mut migration = None;
        if !config.migrate.words().is_empty() {
            migration = Some(self.migrate_command().await?);
        }
        let checking = spawn_blocking(move || {
            update.iter().try_for_each(script::check)?;
            // The update may bring the migration's program, so only its absence is no reason to refuse.
            let migration = migration.and_then(|command| script::check(&command).err());
            migration
                .filter(|cause| !matches!(cause, script::Unfit::Missing(_)))
                .map_or(Ok(()), Err)
        });
        let checked = checking.await.map_err(|error| error.to_string())?;
        checked.map_err(|unfit| unfit.to_string())
    }

    /// `None` if a version is the tag of an image. Another account does not get the app's variables, which the app may
    /// be able to change.
    pub(super) async fn update_command(&self) -> Result<Option<AppCommand>, String> {
        let config = self.config()?;
        let words = config.update.words().to_vec();
        if words.is_empty() {
            return Ok(None);
        }
        let command =
            AppCommand::on_host(&self.parts.settings, words, self.shared_variables()).await;
        let mut command = command.map_err(|error| error.to_string())?;
        if config.user.is_some() && config.user != command.user {
            command.user.clone_from(&config.user);
            command.variables.clear();
        }
        Ok(Some(command))
    }

    pub(super) async fn migrate_command(&self) -> Result<AppCommand, String> {
        let words = self.config()?.migrate.words().to_vec();
        let command = AppCommand::prepare(
            &self.parts.settings,
            words,
            self.shared_variables(),
            Some("migrate"),
        );
        command.await.map_err(|error| error.to_string())
    }

    fn shared_variables(&self) -> Variables {
        let context = &self.parts.apps.supervisor().context;
        context
            .shared_variables
            .borrow()
            .clone()
            .unwrap_or_default()
    }

    pub(super) fn config(&self) -> Result<DeployConfig, String> {
        let missing =
            || "it has no [deploy] update; set that with `basic-agent configure`".to_owned();
        self.parts
            .loaded
            .borrow()
            .config
            .deploy
            .clone()
            .ok_or_else(missing)
    }
}
