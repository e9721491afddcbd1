//! Keeps a node from founding a further server's cluster, while `configure` adds that server with another host's data.
//!
//! The choice of a founder ignores the nodes that have left, and the source leaves for a moment when it restarts.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use basic_agent_config::Config;
use basic_database::Primary;
use basic_database_types::{Consent, Primary as _};
use tokio::time::sleep;
use tracing::{info, warn};

/// The file in a further server's state directory that has the source's id, until this node has a copy.
pub const AWAITED_SOURCE_FILE: &str = "awaited-source";
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A source that has restarted in the course of the change gets this long to run the server.
const RETURN_DELAY: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct AwaitedSource {
    file: PathBuf,
    node: String,
}

impl AwaitedSource {
    /// `settings` are those in which the server is `[database]`.
    pub(super) fn find(settings: &Config) -> Option<Self> {
        // A host that is set up anew as the first node may still have the file.
        let file = settings.node.data_dir.join(AWAITED_SOURCE_FILE);
        Self::read(file).filter(|_| settings.database.auto_adopt)
    }

    fn read(file: PathBuf) -> Option<Self> {
        let node = match std::fs::read_to_string(&file) {
            Ok(node) => node,
            Err(error) if error.kind() == ErrorKind::NotFound => return None,
            Err(error) => {
                warn!(%error, ?file, "cannot read which node has this database's data");
                "another node".to_owned()
            }
        };
        Some(Self { file, node })
    }
}

/// Forbids the founding at once. The task allows it again once this node has a copy, and never returns.
///
/// If the change was interrupted, only the source's app reaches the server. So this node gives that one the role of the
/// `first` server's writer back.
pub(super) fn hold(
    source: Option<AwaitedSource>,
    primary: Primary,
    first: Primary,
) -> impl Future<Output = ()> + Send {
    if let Some(AwaitedSource { node, .. }) = &source {
        primary.set_isolation(Some(format!(
            "waiting for the data of {node}; if `configure --add-database` was interrupted, repeat it there"
        )));
    }
    async move {
        if let Some(AwaitedSource { file, node }) = source {
            let mut misplaced_since = None;
            while !primary.is_ready() {
                let is_misplaced = first.is_open_writer() && first.successors().contains(&node);
                if !is_misplaced {
                    misplaced_since = None;
                } else if misplaced_since.get_or_insert_with(Instant::now).elapsed() >= RETURN_DELAY
                {
                    misplaced_since = None;
                    info!(
                        node,
                        "moving the writer to the only node that has an added database"
                    );
                    if let Err(error) = first.change_writer(&node, Consent::Vote).await {
                        warn!(node, %error, "the writer stays on this node");
                    }
                }
                sleep(POLL_INTERVAL).await;
            }
            if let Err(error) = std::fs::remove_file(&file) {
                warn!(%error, ?file, "cannot record that this node has its copy");
            }
            primary.set_isolation(None);
        }
        std::future::pending::<()>().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_file_lets_the_node_found() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join(AWAITED_SOURCE_FILE);
        assert!(AwaitedSource::read(file.clone()).is_none());
        std::fs::write(&file, "n1").unwrap();
        assert_eq!(AwaitedSource::read(file.clone()).unwrap().node, "n1");
        std::fs::write(&file, [0xff]).unwrap();
        assert!(AwaitedSource::read(file).is_some());
    }
}
