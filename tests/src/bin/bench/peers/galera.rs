//! Galera: MariaDB with synchronous replication, in its read-your-writes mode
//! (`wsrep_sync_wait=1`). Every commit is synced to disk, as on the agents' databases.

use basic_tests::harness::layout::{Layout, NodeLayout};

/// The replication library, from Debian's package.
pub(crate) const PROVIDER: &str = "/usr/lib/galera/libgalera_smm.so";

/// The server options of one node. Galera uses the ports that an agent would.
pub(crate) fn options(layout: &Layout, node: &NodeLayout) -> Vec<String> {
    let mut options = vec![
        "--binlog-format=ROW".to_owned(),
        "--innodb-autoinc-lock-mode=2".to_owned(),
        "--wsrep-on=ON".to_owned(),
        "--wsrep-sync-wait=1".to_owned(),
        "--wsrep-sst-method=rsync".to_owned(),
        "--wsrep-slave-threads=4".to_owned(),
        format!("--wsrep-provider={PROVIDER}"),
        format!(
            "--wsrep-cluster-address=gcomm://{}",
            layout.seeds().join(",")
        ),
        format!("--wsrep-node-name={}", node.id()),
        format!("--wsrep-node-address={}", node.peer()),
        format!("--wsrep-sst-receive-address={}", node.proxy()),
        format!(
            "--wsrep-provider-options=gmcast.listen_addr=tcp://{};ist.recv_addr={}",
            node.peer(),
            node.api()
        ),
    ];
    if node.number() == 1 {
        options.push("--wsrep-new-cluster".to_owned());
    }
    options
}
