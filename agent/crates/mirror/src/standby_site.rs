//! Keeps a standby site's code and settings equal to those in the other site's backups.

use std::io;
use std::time::{Instant, SystemTime};

use async_trait::async_trait;
use basic_agent_cluster::backups::archive::{Archive, Follow};
use basic_agent_cluster::console::Console;
use basic_agent_config::Config;
use tracing::{info, warn};

use crate::blueprint::Blueprint;
use crate::comparison::Description;
use crate::error::Result;
use crate::node::{COLLECTION_INTERVAL, helper};
use crate::snapshot::{self, Blob, Head, Store, Wanted};
use crate::{RETRY_INTERVAL, archive, blocking};

/// Stands for the writer in the site's history of snapshots.
const SOURCE: &str = "backup";

#[derive(Debug, Default)]
pub struct Installer {
    /// The blueprint that the host has, and its name in the storage.
    installed: Option<(String, Blueprint)>,
    /// What the host lacked of that blueprint's system, and when.
    shortcomings: Option<(Instant, Vec<String>)>,
    collected: Option<Instant>,
}

#[async_trait(?Send)]
impl Follow for Installer {
    async fn follow(
        &mut self,
        archive: &dyn Archive,
        settings: &Config,
        output: &mut dyn Console,
    ) -> io::Result<Vec<String>> {
        let newest = archive.newest_name().await.map_err(io::Error::other)?;
        if let Some(name) = newest
            && self.installed.as_ref().is_none_or(|(own, _)| *own != name)
            && let Some(blueprint) = archive::fetch(archive, &Store::of_host(), output)
                .await
                .map_err(io::Error::other)?
        {
            self.install(blueprint.trees, settings.clone())
                .await
                .map_err(io::Error::other)?;
            self.installed = Some((name, blueprint));
            self.shortcomings = None;
        }
        self.compare(settings).map_err(io::Error::other)
    }
}

impl Installer {
    async fn install(&mut self, index: Blob, settings: Config) -> Result<()> {
        let collects = self
            .collected
            .is_none_or(|last| last.elapsed() > COLLECTION_INTERVAL);
        if collects {
            self.collected = Some(Instant::now());
        }
        blocking(move || {
            let store = Store::of_host();
            let state = store.state()?;
            if state.pending.is_some() || state.current().is_none_or(|own| own.index != index) {
                let now = basic_agent_types::millis(SystemTime::now());
                let head = Head::after(state.current(), index, SOURCE, now, None);
                info!(
                    snapshot = head.id(),
                    "installing the other site's code and settings"
                );
                // No shared file is delivered before the promotion, and the snapshot leaves out those that will be.
                let mut protected = snapshot::protected(&settings)?;
                for file in settings.files.values() {
                    protected.remove(
                        &file
                            .path
                            .canonicalize()
                            .unwrap_or_else(|_| file.path.clone()),
                    );
                }
                let data = snapshot::data_paths(&settings)?;
                if !snapshot::package_work(&store, index, Wanted::All)?.is_empty() {
                    let protected = protected.clone();
                    // The comparison reports what the host lacks, and the files are of use without it.
                    if let Err(error) = helper::ask(
                        &store,
                        &helper::Request::Packages {
                            index,
                            which: Wanted::All,
                            protected,
                        },
                    ) {
                        warn!(%error, "cannot install the other site's packages");
                    }
                }
                helper::ask(
                    &store,
                    &helper::Request::Install {
                        head,
                        protected,
                        data,
                    },
                )?;
            }
            if collects {
                let _lock = store.lock()?;
                store.collect_garbage()?;
            }
            Ok(())
        })
        .await
    }

    /// It looks again while something is missing, which the operator may have installed.
    fn compare(&mut self, settings: &Config) -> Result<Vec<String>> {
        let Some((_, blueprint)) = self
            .installed
            .as_ref()
            .filter(|_| settings.compose.is_none())
        else {
            return Ok(Vec::new());
        };
        if let Some((time, known)) = &self.shortcomings
            && (known.is_empty() || time.elapsed() < RETRY_INTERVAL / 2)
        {
            return Ok(known.clone());
        }
        let theirs = &blueprint.description;
        let mut differences = Description::like(theirs)?.differences(theirs, &settings.dismiss);
        differences.retain(|difference| difference.is_shortcoming());
        let clauses = Vec::from_iter(differences.iter().map(ToString::to_string));
        self.shortcomings = Some((Instant::now(), clauses.clone()));
        Ok(clauses)
    }
}
