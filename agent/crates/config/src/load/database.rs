//! Reads `[database]`.

use std::net::IpAddr;
use std::sync::Arc;

use super::reader::Reader;
use crate::application::RunOn;
use crate::database::{
    DatabaseConfig, DatabaseUrl, Migrations, PrimaryConfig, Topology, TopologyName, Writes,
};
use crate::schema::database as keys;

impl Reader {
    pub(super) fn database(&mut self) -> DatabaseConfig {
        let url = self.optional(&keys::URL);
        let install_url = self.optional(&keys::INSTALL_URL);
        let password_file = self.optional(&keys::PASSWORD_FILE);
        let topology = self.required(&keys::TOPOLOGY);
        let has_url = url.is_some();
        let mut config = DatabaseConfig {
            url,
            install_url,
            password_file,
            topology: match topology {
                TopologyName::PerNode => Topology::PerNode,
                TopologyName::Primary if !has_url => Topology::PerNode,
                TopologyName::Primary | TopologyName::Shared => Topology::Shared,
            },
            exclude: self.required(&keys::EXCLUDE).0,
            writes: self.required(&keys::WRITES),
            apply_wait: self.required(&keys::APPLY_WAIT),
            require_majority: self.required(&keys::REQUIRE_MAJORITY),
            id_stride: self.required(&keys::ID_STRIDE),
        };
        let auto_adopt = self.required(&keys::AUTO_ADOPT);
        if let Some(url) = &mut config.url {
            url.auto_adopt = auto_adopt;
        }
        let data_dir = self.optional(&keys::DATA_DIR);
        let command = self.required(&keys::COMMAND);
        let socket = self.optional(&keys::SOCKET);
        let peer_authentication = self.required(&keys::PEER_AUTHENTICATION);
        let listen = self.required(&keys::LISTEN).0;
        let has_server = (config.url.iter()).any(|url| url.parsed().endpoint().is_some());
        if let Some(address) = listen.first()
            && !(topology == TopologyName::Primary && has_server)
        {
            self.refuse(
                keys::LISTEN.id(),
                address.to_string(),
                "used unless [database] topology is \"primary\", with a database server",
            );
        }
        let log_max = self.required(&keys::LOG_MAX).as_u64();
        match (topology, &mut config.url, data_dir) {
            (TopologyName::Primary, Some(url), _) if url.parsed().endpoint().is_none() => {
                url.replicates_pages = true;
                self.has_pages = true;
                self.application.run_on = RunOn::Writer;
            }
            (TopologyName::Primary, Some(url), _) if !is_local_server(url) => self.refuse(
                keys::URL.id(),
                url.to_string(),
                "a PostgreSQL or MySQL URL with a loopback address, which topology \"primary\" needs; for an app that uses a Unix socket, also set [database] socket. If all nodes use this one server, set [database] topology to \"shared\"",
            ),
            (TopologyName::Primary, Some(url), Some(data_dir)) => {
                url.primary = Some(Arc::new(PrimaryConfig {
                    data_dir,
                    command,
                    socket,
                    peer_authentication,
                    listen,
                    log_max,
                }));
            }
            (TopologyName::Primary, Some(_), None) => self.refuse(
                keys::TOPOLOGY.id(),
                "primary".to_owned(),
                "possible without [database] data_dir (--database-dir), from which the agent runs the server; set that, or name the topology \"shared\" or \"per-node\" (--topology)",
            ),
            (TopologyName::Primary, None, Some(data_dir)) => self.refuse(
                keys::DATA_DIR.id(),
                data_dir.display().to_string(),
                "used without [database] url",
            ),
            (TopologyName::PerNode | TopologyName::Shared, _, Some(data_dir)) => self.refuse(
                keys::DATA_DIR.id(),
                data_dir.display().to_string(),
                "used unless [database] topology is \"primary\"",
            ),
            _ => {}
        }
        let is_per_node = has_url && topology == TopologyName::PerNode;
        if is_per_node && !config.require_majority && config.writes != Writes::Anywhere {
            let expected = "possible with one writer, which a majority always elects; remove it, or set [database] writes to \"anywhere\"";
            self.refuse(keys::REQUIRE_MAJORITY.id(), false.to_string(), expected);
        }
        self.application.pauses_on_migrations =
            self.required(&keys::MIGRATIONS) == Migrations::Pause;
        self.application.redis = self.redis();
        if self.application.needs_writer() {
            self.fence_writer(&mut config);
        }
        config
    }

    /// A standby's SQLite file is overwritten page by page, so the agent must be able to keep the app stopped there.
    pub(super) fn check_pages(&mut self, settings: &crate::Settings) {
        let launches_app = !settings.launch.command.words().is_empty() || self.has_container();
        if self.has_pages && !launches_app && !self.is_given(keys::TOPOLOGY.id()) {
            let expected = "possible with SQLite unless the agent launches the app, which may run only on the writer; give [app] unit (--app-unit) or command (-- COMMAND), or name the topology \"per-node\" (--topology)";
            self.refuse(keys::TOPOLOGY.id(), "primary".to_owned(), expected);
        }
    }

    /// What runs only on the writer needs one that a majority has chosen.
    fn fence_writer(&mut self, config: &mut DatabaseConfig) {
        let has_own_stride = self.is_given(keys::ID_STRIDE.id());
        config.require_majority = true;
        config.id_stride &= has_own_stride || self.application.run_on != RunOn::Writer;
        if config.writes == Writes::Anywhere {
            let expected = "possible with [jobs] or any run_on = \"writer\", which need one writer";
            self.refuse(keys::WRITES.id(), "anywhere".to_owned(), expected);
        }
    }
}

/// The agent logs in at this address itself, as a local client. Other hosts use `[database] listen`.
pub(super) fn is_local_server(url: &DatabaseUrl) -> bool {
    url.parsed().endpoint().is_some_and(|endpoint| {
        endpoint.host == "localhost"
            || endpoint
                .host
                .parse()
                .is_ok_and(|ip: IpAddr| ip.is_loopback())
    })
}
