//! Reads `[deploy]`.

use super::reader::Reader;
use crate::compose::ComposeConfig;
use crate::deploy::DeployConfig;
use crate::schema::deploy as keys;

impl Reader {
    pub(super) fn deploy(&mut self, compose: Option<&ComposeConfig>) -> Option<DeployConfig> {
        let deploy = DeployConfig {
            update: self.required(&keys::UPDATE),
            migrate: self.required(&keys::MIGRATE),
            user: self.optional(&keys::USER).map(|user| user.0),
            timeout: self.required(&keys::TIMEOUT),
            observe: self.required(&keys::OBSERVE),
        };
        let has_image = compose.is_some_and(|compose| compose.code_service().is_some());
        if !deploy.update.words().is_empty() || has_image {
            return Some(deploy);
        }
        if let Some(program) = deploy.migrate.words().first() {
            self.refuse(
                keys::MIGRATE.id(),
                program.clone(),
                "used without [deploy] update",
            );
        }
        None
    }
}
