//! `max_connections`. The server's own value suits one app, but the writer's server has the pools of every node's. No IO.

use basic_database_types::{Code, Error};

use super::advice;
use crate::Config;

/// Other nodes' connections to this node's server. The limit leaves capacity on the peer port.
pub const REMOTE_CLIENTS_MAX: usize = 800;
/// PostgreSQL needs a restart for a new limit, and the first node starts before the others have joined.
const APPS_MIN: u64 = 3;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ConnectionLimit {
    /// The value in the server's own settings.
    pub(crate) own: u64,
    pub(crate) effective: u64,
}

impl ConnectionLimit {
    /// Reports a limit that does not cover that many nodes.
    pub(crate) fn problem(self, config: &Config, nodes: usize) -> Option<Error> {
        let needed = needed(self.own, nodes as u64);
        if !config.has_app_on_all_nodes || self.effective >= needed {
            return None;
        }
        let message = format!(
            "max_connections is {}, but the apps of {nodes} nodes may need {needed}",
            self.effective
        );
        let next = "restart the agents one at a time, which raises it unless a persisted value or the limit of open files prevents that";
        Some(Error::new(Code::Hint, message).next(next))
    }
}

/// See [`super::Start::apps`].
pub(crate) fn apps(config: &Config, nodes: usize) -> u64 {
    match config.has_app_on_all_nodes {
        true => APPS_MIN.max(nodes as u64),
        false => 1,
    }
}

/// The limit at which each app has as many connections as on a server of its own, as far as the relay admits them.
pub(super) fn needed(own: u64, apps: u64) -> u64 {
    let others = own.saturating_mul(apps.saturating_sub(1));
    own.saturating_add(others.min(REMOTE_CLIENTS_MAX as u64))
}

/// Names the accounts and databases that have a limit of their own, which is data and so is left as it is.
pub(super) fn own_limits(config: &Config, names: &[String]) -> Option<Error> {
    let message = "the apps of all nodes share these limits of connections, which are not raised like max_connections";
    let next = "multiply each by the number of nodes, unless the pools fit already";
    let advice = advice(names, message, next).filter(|_| config.has_app_on_all_nodes)?;
    Some(Error {
        code: Code::Hint,
        ..advice
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_covers_every_nodes_app_or_is_reported() {
        let mut config = Config::new("a", None, "/".into());
        assert_eq!(needed(151, apps(&config, 5)), 151);
        config.has_app_on_all_nodes = true;
        assert_eq!(needed(151, apps(&config, 1)), 453);
        assert_eq!(needed(100, apps(&config, 5)), 500);
        assert_eq!(needed(5000, apps(&config, 3)), 5800);
        let limit = ConnectionLimit {
            own: 100,
            effective: 300,
        };
        assert_eq!(limit.problem(&config, 3), None);
        assert!(limit.problem(&config, 4).unwrap().message.contains("400"));
    }
}
