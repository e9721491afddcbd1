//! Hot reload of the agent's own settings.

use super::Context;
use crate::api::{self, Features};

pub(super) fn start(context: &Context<'_>, features: &mut Features) {
    features
        .routes
        .push(api::settings::routes(context.reloader.clone()));
    features.monitored.push(context.reloader.clone());
}
