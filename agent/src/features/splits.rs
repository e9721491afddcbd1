//! Traffic splits and migrations.

use basic_agent_api::{self as api, Features};
use basic_agent_cluster::tasks::Tasks;

use super::Context;

pub(super) fn start(context: &Context<'_>, tasks: &mut Tasks, features: &mut Features) {
    tasks.spawn("traffic split", context.splits.clone().run());
    features
        .routes
        .push(api::migration::routes(context.splits.clone()));
    features.monitored.push(context.splits.clone());
}
