//! Rollbacks of the database server, and the standby site.

use basic_agent_autopilot::standby::StandbySite;

use super::Context;
use crate::api::{self, Features};
use crate::error::RunError;
use crate::tasks::Tasks;

pub(super) fn start(
    context: &Context<'_>,
    tasks: &mut Tasks,
    features: &mut Features,
) -> Result<(), RunError> {
    let node = &context.settings.node;
    let mut site = None;
    if node.is_standby_site() {
        let opened = StandbySite::open(&node.data_dir, context.directories.cloned());
        let (opened, following) = opened.map_err(RunError::feature("the standby site"))?;
        tasks.spawn("standby site", following);
        features.monitored.push(opened.clone());
        site = Some(opened);
    }
    let primary = context.roles.primary.clone();
    let routes = api::restores::routes(primary, site, context.audit.clone());
    features.routes.push(routes);
    Ok(())
}
