//! Starts the features that build on the core, one module each, and collects what they add to the API.

use basic_sql::Database;

use crate::agent::core::Core;
use crate::api::Features;
use crate::config::Config;
use crate::error::RunError;
use crate::operations::AuditLog;
use crate::tasks::Tasks;

/// The running parts that features use.
pub(crate) struct Context<'a> {
    pub(crate) config: &'a Config,
    pub(crate) core: &'a Core,
    pub(crate) audit: &'a AuditLog,
    pub(crate) database: Option<&'a Database>,
}

pub(crate) async fn start(context: &Context<'_>, _tasks: &mut Tasks) -> Result<Features, RunError> {
    let features = Features {
        database: context.database.cloned(),
        ..Features::default()
    };
    Ok(features)
}
