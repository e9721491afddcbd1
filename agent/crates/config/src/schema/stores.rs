//! The keys of every `[stores.NAME]`.

use std::net::SocketAddr;

use crate::application::Unit;
use crate::family::Family;
use crate::key::{Initial, Key, KeyId};
use crate::name::NodeName;
use crate::sink::Text;

pub(crate) static STORES: Family = Family {
    name: "stores",
    keys: &[&NODE, &ADDRESSES, &UNIT, &PACKAGE, &PATHS],
    tables_max: 32,
    check_name: crate::sink::check_name,
    example: "search",
    doc: "A service with data that the agent cannot replicate. It stays on one host, and the other nodes forward its addresses there.",
};

const fn id(name: &'static str) -> KeyId {
    KeyId {
        table: "stores.NAME",
        name,
    }
}

pub(crate) static NODE: Key<NodeName> = Key::new(
    id("node"),
    Initial::Unset { example: "n1" },
    "The node on whose host it runs.",
);

pub(crate) static ADDRESSES: Key<Vec<SocketAddr>> = Key::new(
    id("addresses"),
    Initial::Default(""),
    "The loopback addresses at which the app reaches it, such as [\"127.0.0.1:7687\"].",
);

pub(crate) static UNIT: Key<Unit> = Key::new(
    id("unit"),
    Initial::Unset {
        example: "neo4j.service",
    },
    "Its systemd service, which the agent neither runs nor reports as unmanaged.",
);

pub(crate) static PACKAGE: Key<Text> = Key::new(
    id("package"),
    Initial::Unset { example: "neo4j" },
    "Its package, which the other hosts neither get nor need.",
);

pub(crate) static PATHS: Key<Vec<Text>> = Key::new(
    id("paths"),
    Initial::Default(""),
    "Its files and directories, which the mirror neither copies nor overwrites.",
);
