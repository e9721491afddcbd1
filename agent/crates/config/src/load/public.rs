//! Reads `[public]`.

use std::collections::BTreeSet;

use super::reader::Reader;
use crate::problem::Fault;
use crate::public::{PublicConfig, WebServerConfig};
use crate::schema::{app, public as keys};
use crate::settings::Config;

impl Reader {
    pub(super) fn public(&mut self, config: &Config) -> PublicConfig {
        let ports = self.required(&keys::PORTS);
        let names = self.required(&keys::NAMES);
        let kind = self.optional(&keys::SERVER);
        let unit = self.optional(&keys::SERVER_UNIT);
        let configuration = self.optional(&keys::SERVER_CONFIGURATION);
        let server = match (kind, unit.zip(configuration)) {
            (Some(kind), Some((unit, configuration))) => Some(WebServerConfig {
                kind,
                unit: unit.0,
                configuration,
            }),
            (Some(kind), None) => {
                let expected = "possible without server_unit and server_configuration";
                self.refuse(keys::SERVER.id(), kind.key().to_owned(), expected);
                None
            }
            (None, _) => None,
        };
        self.refuse_repeated_ports(config, &ports);
        let passthrough = self.required(&keys::PASSTHROUGH);
        if let Some(port) = passthrough
            .iter()
            .find(|port| **port == 0 || ports.contains(port))
        {
            self.refuse(
                keys::PASSTHROUGH.id(),
                port.to_string(),
                "a port that [public] ports does not name",
            );
        }
        if server.is_some() && passthrough.is_empty() {
            self.report(keys::SERVER.id(), Fault::ProxyMode);
        }
        PublicConfig {
            ports,
            names: names.into_iter().map(|it| it.0).collect(),
            server,
            passthrough,
            web_ports: self.required(&keys::WEB_PORTS),
            writer_ports: self.required(&keys::WRITER_PORTS),
            ipv4_only: self.required(&keys::IPV4_ONLY),
            limited: self.required(&keys::LIMITED),
        }
    }

    fn refuse_repeated_ports(&mut self, config: &Config, of_proxy: &[u16]) {
        let services = config.services.values();
        let forwarded = services.flat_map(|it| &it.ports);
        let forwarded = forwarded.chain(&config.ports);
        let mut all = forwarded.map(|it| it.port).chain(of_proxy.iter().copied());
        let mut seen = BTreeSet::new();
        if let Some(port) = all.find(|it| *it == 0 || !seen.insert(*it)) {
            let key = if of_proxy.contains(&port) {
                keys::PORTS.id()
            } else {
                app::PORTS.id()
            };
            let expected = "a port that [public], [app] and the services name only once";
            self.refuse(key, port.to_string(), expected);
        }
    }
}
