//! Reads `[databases.NAME]`.

use std::collections::BTreeMap;
use std::path::Path;

use super::compose::server_command;
use super::database::is_local_server;
use super::reader::Reader;
use crate::compose::ServiceName;
use crate::database::{DatabaseConfig, PrimaryConfig, Topology};
use crate::origin::Origin;
use crate::problem::Problem;
use crate::schema::databases as keys;
use crate::settings::Config;
use crate::value::ValueError;

impl Reader {
    /// Call it after `[compose]` has been read, to which it adds the servers' containers.
    pub(super) fn databases(&mut self, config: &mut Config) -> BTreeMap<String, DatabaseConfig> {
        let first = config.database.clone();
        let has_image = (config.compose.iter()).any(|it| it.database.is_some());
        let has_first = first.server.is_some();
        let is_first_invalid = self.faulty.iter().any(|key| key.table == "database");
        let read = self.tables(&keys::DATABASES, |table| {
            let container = table.optional(&keys::CONTAINER).map(|ServiceName(it)| it);
            let server =
                table.further_server(&first, container.as_deref(), &config.node.data_dir)?;
            if !has_first && !is_first_invalid {
                let expected = "possible unless [database] has a server with topology \"primary\"";
                table.refuse_in_table(keys::URL.id(), &url_of(&server), expected);
            } else if let Some(service) = &container
                && !has_image
                && !is_first_invalid
            {
                let expected = "possible unless [database] has a container too";
                table.refuse_in_table(keys::CONTAINER.id(), service, expected);
            }
            Some((server, container))
        });
        let mut servers = BTreeMap::<String, DatabaseConfig>::new();
        for (name, server) in read {
            let Some((server, container)) = server else {
                continue;
            };
            if overlaps(&first, &server) || servers.values().any(|other| overlaps(other, &server)) {
                let expected = "a server with a port, a data_dir and a socket of its own";
                self.refuse_server(&name, url_of(&server), expected);
            }
            if let Some(service) = container {
                self.add_container(config, &name, service);
            }
            servers.insert(name, server);
        }
        servers
    }

    fn add_container(&mut self, config: &mut Config, name: &str, service: String) {
        let Some(compose) = &mut config.compose else {
            return;
        };
        let mut services = config.services.values();
        let is_taken = (compose.database_services())
            .chain(&compose.app)
            .chain(&compose.redis)
            .any(|other| *other == service)
            || services.any(|other| other.container() == Some(service.as_str()));
        if is_taken {
            self.refuse_server(name, service, "a service that only one container key names");
        } else {
            compose.databases.insert(name.to_owned(), service);
        }
    }

    fn refuse_server(&mut self, name: &str, value: String, expected: &'static str) {
        self.problems.push(Problem {
            origin: Origin::Default,
            subject: Some(keys::DATABASES.header(name)),
            fault: ValueError::Malformed { value, expected }.into(),
        });
    }

    /// `first` is `[database]`, whose keys for row replication the further servers never use.
    fn further_server(
        &mut self,
        first: &DatabaseConfig,
        container: Option<&str>,
        agent_data_dir: &Path,
    ) -> Option<DatabaseConfig> {
        let url = self.optional(&keys::URL);
        let password_file = self.optional(&keys::PASSWORD_FILE);
        let topology = self.required(&keys::TOPOLOGY);
        let auto_adopt = self.required(&keys::AUTO_ADOPT);
        let data_dir = self.optional(&keys::DATA_DIR);
        let command = self.required(&keys::COMMAND);
        let socket = self.optional(&keys::SOCKET);
        let peer_authentication = self.required(&keys::PEER_AUTHENTICATION);
        let listen = self.required(&keys::LISTEN).0;
        let log_max = self.required(&keys::LOG_MAX).as_u64();
        let (key, value, expected) = match (url, data_dir) {
            _ if topology != Topology::Primary => (
                keys::TOPOLOGY.id(),
                String::new(),
                "\"primary\", the only topology of a further server",
            ),
            _ if container.is_some() && !command.words().is_empty() => (
                keys::CONTAINER.id(),
                String::from_iter(container),
                "possible together with a command",
            ),
            (None, _) => (keys::URL.id(), String::new(), "a database URL"),
            (Some(url), _) if !is_local_server(&url) => (
                keys::URL.id(),
                url.to_string(),
                "a PostgreSQL or MySQL URL with a loopback address",
            ),
            (_, None) => (
                keys::DATA_DIR.id(),
                String::new(),
                "the server's data directory",
            ),
            (Some(url), Some(data_dir)) => {
                let server = PrimaryConfig {
                    data_dir,
                    command: container.map_or(command, |it| server_command(agent_data_dir, it)),
                    socket,
                    peer_authentication,
                    listen,
                    log_max,
                };
                return Some(DatabaseConfig {
                    url: Some(url),
                    install_url: None,
                    password_file,
                    topology,
                    exclude: Vec::new(),
                    auto_adopt,
                    server: Some(server),
                    ..first.clone()
                });
            }
        };
        self.refuse_in_table(key, &value, expected);
        None
    }
}

fn url_of(server: &DatabaseConfig) -> String {
    String::from_iter(server.url.as_ref().map(ToString::to_string))
}

/// Whether two servers would take each other's port, data or socket.
fn overlaps(one: &DatabaseConfig, other: &DatabaseConfig) -> bool {
    let port = |server: &DatabaseConfig| Some(server.endpoint()?.port);
    let Some((own, theirs)) = one.server.as_ref().zip(other.server.as_ref()) else {
        return false;
    };
    port(one) == port(other)
        || own.data_dir.starts_with(&theirs.data_dir)
        || theirs.data_dir.starts_with(&own.data_dir)
        || own.socket.is_some() && own.socket == theirs.socket
}
