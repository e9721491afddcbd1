//! Tells a cluster from a copy of its disks, which has the same id, keys and settings.
//!
//! The storage lists the hosts on which a cluster has run. A host that is not listed is accepted only while it is in a
//! cluster with one that is. So hosts can be added, rebuilt and moved one at a time, but a copy is refused even while
//! the original is down.

use std::collections::BTreeSet;
use std::fs;
use std::future::ready;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use basic_agent_cluster::rpc::Rpc;

use crate::CALL_TIMEOUT;
use crate::storage::{Error, Result, Storage};

const METHOD: &str = "backups.host.1";

/// This host's fingerprints, and the way to those of the other members.
#[derive(Clone, Debug)]
pub(crate) struct Hosts {
    own: BTreeSet<String>,
    rpc: Rpc,
}

impl Hosts {
    /// Also serves this host's fingerprints. Blocks.
    pub(crate) fn new(data_dir: &Path, rpc: &Rpc) -> Self {
        let own = fingerprints(data_dir, Path::new("/"));
        let served = own.clone();
        rpc.handle(METHOD, move |()| ready(Ok(served.clone())));
        Self {
            own,
            rpc: rpc.clone(),
        }
    }

    /// Fails if this host is a copy. Otherwise lists it, with the other members.
    pub(super) async fn require_original(&self, storage: &Storage, ids: &[String]) -> Result<()> {
        let listed = listed(storage, ids).await?;
        if self.own.is_disjoint(&listed) {
            self.enrol(storage, ids, &listed).await?;
        }
        Ok(())
    }

    /// Lists the members that do not look at this storage themselves, because they may outlive this node.
    pub(super) async fn add_members(&self, storage: &Storage, ids: &[String]) -> Result<()> {
        self.enrol(storage, ids, &listed(storage, ids).await?).await
    }

    async fn enrol(
        &self,
        storage: &Storage,
        ids: &[String],
        listed: &BTreeSet<String>,
    ) -> Result<()> {
        let calls = self.rpc.call_all::<Vec<String>>(METHOD, &(), CALL_TIMEOUT);
        let responses = calls.await.into_iter().filter_map(|(_, it)| it.ok());
        let mut members = self.own.clone();
        members.extend(responses.flatten().filter(|it| is_fingerprint(it)));
        if !listed.is_empty() && members.is_disjoint(listed) {
            return Err(Error::Copied);
        }
        for host in members.difference(listed) {
            let name = format!("hosts/{}-{host}", ids[0]);
            storage.put(name, Vec::new()).await?;
        }
        Ok(())
    }
}

async fn listed(storage: &Storage, ids: &[String]) -> Result<BTreeSet<String>> {
    let own = |name: &String| {
        let (id, host) = name.split_once('-')?;
        ids.iter().any(|it| it == id).then(|| host.to_owned())
    };
    let names = storage.list("hosts".to_owned()).await?;
    Ok(names.iter().filter_map(own).collect())
}

fn is_fingerprint(text: &str) -> bool {
    text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// One for each network card, so that adding one changes nothing. They survive a reboot, a new IP address and a new
/// container. A copy of the files has another inode, and a copy of a virtual machine has other cards.
fn fingerprints(data_dir: &Path, root: &Path) -> BTreeSet<String> {
    let read = |path: &Path| fs::read_to_string(path).unwrap_or_default();
    let machine = read(&root.join("etc/machine-id"));
    let path = data_dir.canonicalize().unwrap_or_default();
    let inode = data_dir.metadata().map_or(0, |it| it.ino());
    let interfaces = fs::read_dir(root.join("sys/class/net")).into_iter();
    let interfaces = interfaces.flatten().flatten().map(|entry| entry.path());
    // A virtual interface has no device, and often a random address.
    let cards = interfaces.filter(|path| path.join("device").exists());
    let mut addresses = Vec::from_iter(cards.map(|path| read(&path.join("address"))));
    if addresses.is_empty() {
        addresses.push(String::new());
    }
    let hash = |address: &String| {
        let text = format!("{machine}\0{}\0{inode}\0{address}", path.display());
        blake3::hash(text.as_bytes()).to_hex()[..32].to_owned()
    };
    addresses.iter().map(hash).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_recognised_with_another_card_but_a_copy_is_not() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        let data = root.join("data");
        let card = |name: &str, address: &str| {
            let path = root.join("sys/class/net").join(name);
            fs::create_dir_all(path.join("device")).unwrap();
            fs::write(path.join("address"), address).unwrap();
        };
        fs::create_dir(&data).unwrap();
        card("eth0", "a");
        let original = fingerprints(&data, root);
        assert!(original.iter().all(|it| is_fingerprint(it)));
        card("eth1", "b");
        assert!(!fingerprints(&data, root).is_disjoint(&original));
        card("eth0", "c");
        assert!(fingerprints(&data, root).is_disjoint(&original));
        card("eth0", "a");
        fs::rename(&data, root.join("old")).unwrap();
        fs::create_dir(&data).unwrap();
        assert!(fingerprints(&data, root).is_disjoint(&original));
    }
}
