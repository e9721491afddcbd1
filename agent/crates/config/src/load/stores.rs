//! Reads `[stores.NAME]`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;

use super::reader::Reader;
use crate::origin::Origin;
use crate::problem::Problem;
use crate::schema::stores as keys;
use crate::value::ValueError;
use crate::{Config, StoreSettings};

impl Reader {
    pub(super) fn stores(&mut self) -> BTreeMap<String, StoreSettings> {
        let read = self.tables(&keys::STORES, Self::store).into_iter();
        read.filter_map(|(name, store)| Some((name, store?)))
            .collect()
    }

    /// The tunnel names a store only by its port. If the site had that port too, its visitors would reach the store.
    pub(super) fn check_stores(&mut self, settings: &Config) {
        let mut taken = settings.public_ports();
        taken.extend(settings.forwarded_ports().map(|own| own.port));
        taken.extend(settings.redis.iter().map(|redis| redis.url.port));
        let first = Some(&settings.database).filter(|database| database.server.is_some());
        let servers = settings.databases.values().chain(first);
        taken.extend(servers.filter_map(|server| Some(server.endpoint()?.port)));
        for (name, store) in &settings.stores {
            let ports = BTreeSet::from_iter(store.addresses.iter().map(SocketAddr::port));
            for port in ports.into_iter().filter(|port| !taken.insert(*port)) {
                self.problems.push(Problem {
                    origin: Origin::Default,
                    subject: Some(keys::STORES.header(name)),
                    fault: ValueError::Malformed {
                        value: port.to_string(),
                        expected: "a port that no other setting names",
                    }
                    .into(),
                });
            }
        }
    }

    fn store(&mut self) -> Option<StoreSettings> {
        let node = self.optional(&keys::NODE);
        let addresses = self.required(&keys::ADDRESSES);
        let unit = self.optional(&keys::UNIT);
        let package = self.optional(&keys::PACKAGE);
        let paths = self.required(&keys::PATHS).into_iter();
        let paths = Vec::from_iter(paths.map(|path| PathBuf::from(path.0)));
        let is_unusable =
            |address: &&SocketAddr| !address.ip().is_loopback() || address.port() == 0;
        let (key, value, expected) = if addresses.is_empty() {
            let expected = "a list with at least one address";
            (keys::ADDRESSES.id(), String::new(), expected)
        } else if let Some(address) = addresses.iter().find(is_unusable) {
            let expected = "a loopback address with a port";
            (keys::ADDRESSES.id(), address.to_string(), expected)
        } else if let Some(path) = paths.iter().find(|path| !path.is_absolute()) {
            let path = path.display().to_string();
            (keys::PATHS.id(), path, "an absolute path")
        } else if let Some(node) = node {
            return Some(StoreSettings {
                node: node.as_str().to_owned(),
                addresses,
                unit: unit.map(|unit| unit.0),
                package: package.map(|package| package.0),
                paths,
            });
        } else {
            let expected = "the id of the node that keeps the store";
            (keys::NODE.id(), String::new(), expected)
        };
        self.refuse_in_table(key, &value, expected);
        None
    }
}
