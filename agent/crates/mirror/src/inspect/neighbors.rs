//! The other programs of this host that the app calls, or that use its database or Redis.

use std::collections::HashMap;

use super::app::App;
use super::service::Service;
use basic_os::host::process::Process;
use basic_os::host::sockets::Address;
use basic_os::host::{names, sockets, units};

/// Programs that hold connections for others.
const BROKERS: [&str; 4] = ["basic-agent", "pgbouncer", "proxysql", "systemd"];
const NEIGHBORS_MAX: usize = 32;
pub(crate) const MEMCACHED: &str = "memcached";
/// A container engine hides the program behind a published port.
const USUAL_PORTS: [(u16, &str); 9] = [
    (5672, "rabbitmq"),
    (5984, "couchdb"),
    (7474, "neo4j"),
    (7687, "neo4j"),
    (7700, "meilisearch"),
    (8108, "typesense"),
    (8983, "solr"),
    (9200, "elasticsearch"),
    (11211, MEMCACHED),
];

#[derive(Clone, Debug)]
pub struct Neighbor {
    pub app: App,
    /// `None` if it was started by hand.
    pub unit: Option<String>,
    /// Whether a package has installed it, or it is a monitor. Such a program is no part of an app.
    pub is_infrastructure: bool,
    /// Where the app or its web server calls it. Otherwise it is a client of the database or of Redis.
    pub called_at: Option<Address>,
    /// Where it accepts connections.
    pub listens_at: Option<Address>,
}

/// Finds those that listen at one of `called`, or are connected to one of `stores`, and are not among `known`.
pub fn find(called: &[Address], stores: &[Address], known: &[&App]) -> Vec<Neighbor> {
    let sockets = sockets::streams();
    let mut wanted = HashMap::new();
    for socket in &sockets {
        if socket.is_listening {
            let address = called.iter().find(|address| socket.is_at(address));
            wanted.extend(address.map(|address| (socket.inode, Some(address))));
        } else if stores.iter().any(|store| {
            socket
                .remote
                .as_ref()
                .is_some_and(|own| own.overlaps(store))
        }) {
            wanted.insert(socket.inode, None);
        }
    }
    let own = Process::current().into_iter();
    let mut skipped = Vec::from_iter(own.flat_map(|process| process.ancestors().chain([process])));
    skipped.extend(known.iter().flat_map(|app| app.family.clone()));
    // Usually nothing is left after this, which spares reading all processes' descriptors.
    // systemd also holds the sockets of the units that it activates.
    let holders = skipped.iter().filter(|process| process.name != "systemd");
    for inode in holders.flat_map(Process::sockets) {
        wanted.remove(&inode);
    }
    let mut neighbors = Vec::new();
    let all = if wanted.is_empty() {
        Vec::new()
    } else {
        Process::all()
    };
    for process in &all {
        let is_known = skipped.iter().any(|other| other.pid == process.pid);
        if is_known || !may_be_neighbor(process) || neighbors.len() == NEIGHBORS_MAX {
            continue;
        }
        if !process
            .sockets()
            .iter()
            .any(|inode| wanted.contains_key(inode))
        {
            continue;
        }
        let unit = units::unit_of(process);
        let app = unit.as_deref().and_then(|unit| App::of_unit(unit, &all));
        let app = app.unwrap_or_else(|| App::of_process(process.clone(), &all));
        let inodes = Vec::from_iter(app.family.iter().flat_map(Process::sockets));
        skipped.extend(app.family.clone());
        neighbors.push(Neighbor {
            called_at: inodes.iter().find_map(|inode| *wanted.get(inode)?).cloned(),
            is_infrastructure: unit.as_deref().is_some_and(|unit| {
                unit.contains("exporter")
                    || units::is_packaged(&units::property(unit, "FragmentPath"))
            }),
            listens_at: app.listens_at(&sockets),
            app,
            unit,
        });
    }
    neighbors
}

fn may_be_neighbor(process: &Process) -> bool {
    let name = &*process.name;
    !BROKERS.contains(&name)
        && !names::WEB_SERVERS.contains(&name)
        && Service::of_program(name).is_none()
}

fn stateful_product(unit: &str, programs: &[&str], address: &Address) -> Option<&'static str> {
    if programs
        .iter()
        .any(|program| names::CONTAINER_TOOLS.contains(program))
    {
        let is_usual = |port: u16| matches!(address, Address::Ip(it) if it.port() == port);
        let usual = USUAL_PORTS.into_iter().find(|(port, _)| is_usual(*port));
        return usual.map(|(_, product)| product);
    }
    let mut products = names::STATEFUL.into_iter().chain([MEMCACHED]);
    products.find(|word| {
        unit.starts_with(word) || programs.iter().any(|program| program.starts_with(word))
    })
}

/// Whether the name of a unit or of one of its programs suggests a product that keeps data.
pub fn may_be_store(unit: &str, app: &App) -> bool {
    let mut own = app
        .family
        .iter()
        .map(|process| &*process.name)
        .chain([unit]);
    own.any(|name| names::STATEFUL.iter().any(|word| name.starts_with(word)))
}

impl Neighbor {
    pub fn why(&self) -> String {
        match &self.called_at {
            Some(address) => format!("the app calls it at {address}"),
            None => "it uses the app's database or Redis".to_owned(),
        }
    }

    /// Its product, if the app calls it and it is known to keep data.
    pub(crate) fn stateful_product(&self) -> Option<&'static str> {
        let programs = Vec::from_iter(self.app.family.iter().map(|process| &*process.name));
        stateful_product(self.unit.as_deref()?, &programs, self.called_at.as_ref()?)
    }

    /// Its product, if that is known to keep data which the app cannot rebuild. Unlike a cache, it must not run twice.
    pub fn store_product(&self) -> Option<&'static str> {
        let programs = Vec::from_iter(self.app.family.iter().map(|process| &*process.name));
        let address = self.called_at.as_ref()?;
        // A unit such as `kafka-bridge` may be the app's own client of that product.
        let names_product = |unit: &&str| self.is_infrastructure || !unit.contains(['-', '_']);
        let unit = self.unit.as_deref().filter(names_product);
        let unit = unit.unwrap_or_default();
        // A container engine hides a database server too.
        let contained = match Service::usually_at(address).filter(|_| !self.can_be_inspected()) {
            Some(Service::Mongo) => Some("mongod"),
            _ => None,
        };
        let product = contained.or_else(|| stateful_product(unit, &programs, address));
        product.filter(|product| *product != MEMCACHED)
    }

    /// Whether the paths that it uses are this host's.
    pub fn can_be_inspected(&self) -> bool {
        let main = &self.app.main;
        !names::CONTAINER_TOOLS.contains(&&*main.name) && !main.has_other_namespace("pid")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_with_data_is_known_by_its_unit_its_program_or_its_published_port() {
        let product = |unit: &str, program: &str, port: u16| {
            let address = Address::Ip(([127, 0, 0, 1], port).into());
            stateful_product(unit, &[program], &address)
        };
        assert_eq!(
            product("rabbitmq-server.service", "beam.smp", 1),
            Some("rabbitmq")
        );
        assert_eq!(product("cache.service", "memcached", 1), Some(MEMCACHED));
        assert_eq!(
            product("docker.service", "docker-proxy", 9200),
            Some("elasticsearch")
        );
        assert_eq!(product("docker.service", "docker-proxy", 3000), None);
        assert_eq!(product("postfix@-.service", "master", 25), None);
        assert_eq!(product("php8.2-fpm.service", "php-fpm8.2", 9200), None);
    }
}
