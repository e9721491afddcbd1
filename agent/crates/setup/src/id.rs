//! The id of a node that `--detect` sets up: the host's name, if that is free.

use std::net::ToSocketAddrs as _;
use std::path::{Path, PathBuf};

use basic_agent_cluster::keys::Admission;
use basic_agent_cluster::os::addresses;
use basic_agent_config::FlagValue;
use basic_membership::{Identity, NodeId};

use crate::join::refuse_taken;
use crate::node::{DATA_DIR_DEFAULT, NewNode, flag};
use crate::systemd::service;

/// The flag that names a first node after its host, unless it has an id.
pub fn for_first(flags: &[FlagValue], is_service: bool) -> Option<FlagValue> {
    unclaimed(flags, is_service).map(|id| flag("--id", id))
}

/// The same for a joining node, unless a live member has that name or may take it. `flags` have the token's seeds.
pub fn for_joining(
    flags: &[FlagValue],
    is_service: bool,
    admission: &Admission,
) -> Option<FlagValue> {
    let id = unclaimed(flags, is_service)?;
    // Several nodes on one host may be set up before any of them has started.
    let seeds = admission.addresses.iter();
    let mut seeds = seeds.flat_map(|it| {
        (it.host(), it.port())
            .to_socket_addrs()
            .into_iter()
            .flatten()
    });
    if seeds.any(|seed| addresses::is_own(seed.ip())) {
        return None;
    }
    let is_for_peers = |it: &&FlagValue| it.flag == "--cluster" || it.value.starts_with("peer.");
    let for_peers = flags.iter().filter(is_for_peers).cloned().collect();
    let mut config = NewNode::plan(PathBuf::new(), for_peers).ok()?.loaded.config;
    config.node.data_dir = data_dir(flags, is_service).to_owned();
    refuse_taken(&id, &config, admission).ok()?;
    Some(flag("--id", id))
}

/// The name of this host, without its domain.
pub(crate) fn host_name() -> Option<String> {
    let name = basic_os::host::files::kernel_text("/proc/sys/kernel/hostname").ok()??;
    name.trim().split('.').next().map(str::to_owned)
}

fn unclaimed(flags: &[FlagValue], is_service: bool) -> Option<NodeId> {
    let is_given = flags
        .iter()
        .any(|it| it.flag == "--id" || it.value.starts_with("node.id="));
    let is_new = matches!(Identity::persisted(data_dir(flags, is_service)), Ok(None));
    host_name()
        .filter(|name| !is_given && is_new && name != "localhost")?
        .parse()
        .ok()
}

/// The data directory of a node that is set up with these flags.
pub fn data_dir(flags: &[FlagValue], is_service: bool) -> &Path {
    let given = flags.iter().rfind(|it| it.flag == "--data-dir");
    let usual = if is_service {
        service::DATA_DIR
    } else {
        DATA_DIR_DEFAULT
    };
    Path::new(given.map_or(usual, |it| it.value.as_str()))
}
