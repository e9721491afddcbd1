//! Reads `[database]`.

use std::net::IpAddr;

use super::reader::Reader;
use crate::application::RunOn;
use crate::database::{DatabaseConfig, DatabaseUrl, Migrations, PrimaryConfig, Topology, Writes};
use crate::schema::database as keys;
use crate::settings::Config;

impl Reader {
    pub(super) fn database(&mut self) -> DatabaseConfig {
        let mut config = DatabaseConfig {
            url: self.optional(&keys::URL),
            install_url: self.optional(&keys::INSTALL_URL),
            password_file: self.optional(&keys::PASSWORD_FILE),
            topology: self.required(&keys::TOPOLOGY),
            exclude: self.required(&keys::EXCLUDE).0,
            writes: self.required(&keys::WRITES),
            apply_wait: self.required(&keys::APPLY_WAIT),
            require_majority: self.required(&keys::REQUIRE_MAJORITY),
            id_stride: self.required(&keys::ID_STRIDE),
            auto_adopt: self.required(&keys::AUTO_ADOPT),
            pauses_on_migrations: false,
            server: None,
        };
        config.auto_adopt &= config.is_replicated();
        config.server = self.server(&config);
        if config.is_per_node() && !config.require_majority && config.writes != Writes::Anywhere {
            let expected = "possible with one writer, which a majority always elects; remove it, or set [database] writes to \"anywhere\"";
            self.refuse(keys::REQUIRE_MAJORITY.id(), false.to_string(), expected);
        }
        config.pauses_on_migrations = self.required(&keys::MIGRATIONS) == Migrations::Pause;
        config
    }

    fn server(&mut self, config: &DatabaseConfig) -> Option<PrimaryConfig> {
        let data_dir = self.optional(&keys::DATA_DIR);
        let command = self.required(&keys::COMMAND);
        let socket = self.optional(&keys::SOCKET);
        let peer_authentication = self.required(&keys::PEER_AUTHENTICATION);
        let listen = self.required(&keys::LISTEN).0;
        if let Some(address) = listen.first()
            && !(config.is_primary() && config.endpoint().is_some())
        {
            self.refuse(
                keys::LISTEN.id(),
                address.to_string(),
                "used unless [database] topology is \"primary\", with a database server",
            );
        }
        let log_max = self.required(&keys::LOG_MAX).as_u64();
        match (config.topology, &config.url, data_dir) {
            _ if config.replicates_pages() => {}
            (Topology::Primary, Some(url), _) if !is_local_server(url) => self.refuse(
                keys::URL.id(),
                url.to_string(),
                "a PostgreSQL or MySQL URL with a loopback address, which topology \"primary\" needs; for an app that uses a Unix socket, also set [database] socket. If all nodes use this one server, set [database] topology to \"shared\"",
            ),
            (Topology::Primary, Some(_), Some(data_dir)) => {
                return Some(PrimaryConfig {
                    data_dir,
                    command,
                    socket,
                    peer_authentication,
                    listen,
                    log_max,
                });
            }
            (Topology::Primary, Some(_), None) => self.refuse(
                keys::TOPOLOGY.id(),
                "primary".to_owned(),
                "possible without [database] data_dir (--database-dir), from which the agent runs the server; set that, or name the topology \"shared\" or \"per-node\" (--topology)",
            ),
            (Topology::Primary, None, Some(data_dir)) => self.refuse(
                keys::DATA_DIR.id(),
                data_dir.display().to_string(),
                "used without [database] url",
            ),
            (Topology::PerNode | Topology::Shared, _, Some(data_dir)) => self.refuse(
                keys::DATA_DIR.id(),
                data_dir.display().to_string(),
                "used unless [database] topology is \"primary\"",
            ),
            _ => {}
        }
        None
    }

    /// A standby's SQLite file is overwritten page by page, so the agent must be able to keep the app stopped there.
    pub(super) fn check_pages(&mut self, settings: &Config) {
        let launches_app = !settings.launch.command.words().is_empty() || self.has_container();
        if settings.database.replicates_pages()
            && !launches_app
            && !self.is_given(keys::TOPOLOGY.id())
        {
            let expected = "possible with SQLite unless the agent launches the app, which may run only on the writer; give [app] unit (--app-unit) or command (-- COMMAND), or name the topology \"per-node\" (--topology)";
            self.refuse(keys::TOPOLOGY.id(), "primary".to_owned(), expected);
        }
    }

    /// What runs only on the writer needs one that a majority has chosen.
    pub(super) fn fence_writer(&mut self, config: &mut Config) {
        if !config.needs_writer() {
            return;
        }
        let has_own_stride = self.is_given(keys::ID_STRIDE.id());
        let database = &mut config.database;
        database.require_majority = true;
        database.id_stride &= has_own_stride || config.run_on != RunOn::Writer;
        if database.writes == Writes::Anywhere {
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
