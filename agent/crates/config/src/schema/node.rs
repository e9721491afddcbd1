//! The keys of `[node]`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use crate::key::{AnyKey, Initial, Key, KeyId};
use crate::name::{ClusterName, NodeName};

pub(super) static KEYS: &[&dyn AnyKey] = &[&CLUSTER, &ID, &DATA_DIR, &LABELS, &WITNESS];

const fn id(name: &'static str) -> KeyId {
    KeyId {
        table: "node",
        name,
    }
}

pub(crate) static CLUSTER: Key<ClusterName> = Key::new(
    id("cluster"),
    Initial::Default("jobfirst-cluster-1"),
    "Name of the cluster; agents of differently named clusters refuse each other.",
)
.with_flag("--cluster");

pub(crate) static ID: Key<NodeName> = Key::new(
    id("id"),
    Initial::Unset { example: "n1" },
    "Name of this node in the cluster. If unset, a random name is generated on first start and stored.",
)
.with_flag("--id");

pub(crate) static DATA_DIR: Key<PathBuf> = Key::new(
    id("data_dir"),
    Initial::Default("./basic-agent-data"),
    "Directory of identity, keys and data; relative to the working directory.",
)
.with_flag("--data-dir");

pub(crate) static LABELS: Key<BTreeMap<String, String>> = Key::new(
    id("labels"),
    Initial::Default(""),
    "Labels that other nodes see, at most 16; { zone = \"a\" } in a file, zone=a elsewhere.",
)
.with_flag("--label");

pub(crate) static WITNESS: Key<bool> = Key::new(
    id("witness"),
    Initial::Default("false"),
    "Only vote on the writer, without an app or a database, so that two other nodes can fail over.",
)
.with_flag("--witness");
