//! Traffic splits and migrations.

use super::Context;
use crate::api::{self, Features};
use crate::tasks::Tasks;

pub(super) fn start(context: &Context<'_>, tasks: &mut Tasks, features: &mut Features) {
    tasks.spawn("traffic split", context.splits.clone().run());
    features
        .routes
        .push(api::migration::routes(context.splits.clone()));
    features.monitored.push(context.splits.clone());
}
