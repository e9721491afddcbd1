//! What follows from the nodes on which the app and its services run.

use basic_agent_config::{Config, RunOn};
use basic_agent_types::candidacy::Duty;

/// What the writer of a cluster with these settings does.
pub(crate) fn duty(settings: &Config) -> Duty {
    if settings.database.is_per_node() {
        Duty::Rows
    } else if settings.run_on == RunOn::Writer {
        Duty::Site
    } else {
        Duty::Database
    }
}

/// Whether the app or one of its services also runs on the standbys.
pub(crate) fn runs_on_all_nodes(settings: &Config) -> bool {
    settings.run_on != RunOn::Writer
        || settings
            .services
            .values()
            .any(|service| service.run_on != RunOn::Writer)
}
