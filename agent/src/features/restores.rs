//! Rollbacks, the standby site, and the finding of a site that was replaced.

use std::sync::Arc;

use basic_agent_api::{self as api, Features};
use basic_agent_backup::standby::StandbySite;
use basic_agent_backup::unfinished::Unfinished;
use basic_agent_cluster::error::RunError;
use basic_agent_cluster::generation::Replacement;
use basic_agent_cluster::members::generations::Replaced;
use basic_agent_cluster::tasks::Tasks;

use super::Context;

pub(super) fn start(
    context: &Context<'_>,
    tasks: &mut Tasks,
    features: &mut Features,
) -> Result<(), RunError> {
    let node = &context.settings.node;
    let mut site = None;
    if node.is_standby_site() {
        let installer = Box::new(basic_agent_mirror::standby_site::Installer::default());
        let opened = StandbySite::open(&node.data_dir, context.directories.cloned(), installer);
        let (opened, following) = opened.map_err(RunError::feature("the standby site"))?;
        tasks.spawn("standby site", following);
        features.monitored.push(opened.clone());
        site = Some(opened);
    }
    if node.is_replaced()
        && let Some(replacement) = Replacement::read(&node.data_dir)
            .map_err(RunError::feature("the record of the replacement"))?
    {
        features
            .monitored
            .push(Arc::new(Replaced::new(&replacement, &node.data_dir)));
    }
    let unfinished = Unfinished::new(context.core.records.clone());
    features.monitored.push(Arc::new(unfinished.clone()));
    features.routes.push(api::restores::progress_routes(
        unfinished,
        context.audit.clone(),
    ));
    let primary = context.roles.primary.clone();
    let routes = api::restores::routes(primary, site, context.audit.clone());
    features.routes.push(routes);
    Ok(())
}
