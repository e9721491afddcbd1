//! The stored versions of what a recovery needs in its newest form.
//!
//! ```text
//! FOLDER/TIME-SERIES   one version. The times in milliseconds only grow, whatever the clock does
//! ```

use std::time::Duration;

use jiff::Timestamp;

use crate::storage::{Result, Storage};

/// What the versions hold.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Folder {
    Settings,
    SharedFiles,
    Mirror,
}

/// Whose versions are meant.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Series<'a> {
    /// Those of whichever node ships the log. A standby's may be outdated without harm.
    Writer,
    /// Those of one node, without a continuous backup.
    Node(&'a str),
}

struct Version {
    time: i64,
    name: String,
}

impl Folder {
    fn name(self) -> &'static str {
        match self {
            Self::Settings => "settings",
            Self::SharedFiles => "shared-files",
            Self::Mirror => "mirror",
        }
    }

    /// How many versions are kept within the retention.
    fn versions_max(self) -> usize {
        match self {
            Self::Settings | Self::Mirror => usize::MAX,
            // Each version is large, and has the files' histories.
            Self::SharedFiles => 10,
        }
    }
}

impl Series<'_> {
    pub(crate) fn suffix(self) -> String {
        match self {
            Self::Writer => "writer".to_owned(),
            Self::Node(node) => format!("node-{node}"),
        }
    }
}

impl Storage {
    /// The last version that was stored up to `until`, or else the newest.
    pub(crate) async fn version(
        &self,
        folder: Folder,
        series: Series<'_>,
        until: Option<Timestamp>,
    ) -> Result<Option<Vec<u8>>> {
        let limit = until.map_or(i64::MAX, Timestamp::as_millisecond);
        let versions = self.versions(folder, series).await?;
        match versions.into_iter().rfind(|it| it.time <= limit) {
            Some(version) => self.get(version.name).await.map(Some),
            None => Ok(None),
        }
    }

    pub(crate) async fn oldest_version(
        &self,
        folder: Folder,
        series: Series<'_>,
    ) -> Result<Option<Vec<u8>>> {
        match self.versions(folder, series).await?.into_iter().next() {
            Some(version) => self.get(version.name).await.map(Some),
            None => Ok(None),
        }
    }

    /// The names of the writer's newest versions. They change with every deployment and every shared file.
    pub(crate) async fn newest_versions(&self) -> Result<Vec<String>> {
        let mut names = Vec::new();
        for folder in [Folder::Settings, Folder::SharedFiles] {
            names.extend(self.newest_name(folder, Series::Writer).await?);
        }
        Ok(names)
    }

    pub(crate) async fn newest_name(
        &self,
        folder: Folder,
        series: Series<'_>,
    ) -> Result<Option<String>> {
        Ok(self.versions(folder, series).await?.pop().map(|it| it.name))
    }

    /// Stores the newest version, and deletes the expired ones.
    pub(crate) async fn add_version(
        &self,
        folder: Folder,
        series: Series<'_>,
        content: Vec<u8>,
        retention: Duration,
    ) -> Result<()> {
        let versions = self.versions(folder, series).await?;
        let now = Timestamp::now().as_millisecond();
        let time = now.max(versions.last().map_or(0, |last| last.time + 1));
        let name = format!("{}/{time:013}-{}", folder.name(), series.suffix());
        self.put(name, content).await?;
        let limit = now.saturating_sub(retention.as_millis().try_into().unwrap_or(i64::MAX));
        let excess = (versions.len() + 1).saturating_sub(folder.versions_max());
        for (index, pair) in versions.windows(2).enumerate() {
            if index < excess || pair[1].time < limit {
                // Credentials that cannot delete are reported for the backups.
                let _ = self.delete(pair[0].name.clone()).await;
            }
        }
        Ok(())
    }

    /// Oldest first.
    async fn versions(&self, folder: Folder, series: Series<'_>) -> Result<Vec<Version>> {
        let wanted = series.suffix();
        let parse = |name: &String| {
            let (time, _) = name.split_once('-').filter(|(_, it)| *it == wanted)?;
            Some(Version {
                time: time.parse().ok()?,
                name: format!("{}/{name}", folder.name()),
            })
        };
        let names = self.list(folder.name().to_owned()).await?;
        Ok(names.iter().filter_map(parse).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::tests::storage;

    #[tokio::test]
    async fn only_the_last_ten_versions_of_the_shared_files_are_kept() {
        let (_directory, storage) = storage("key");
        for (folder, kept) in [(Folder::Settings, 12), (Folder::SharedFiles, 10)] {
            for number in 0..12 {
                let added =
                    storage.add_version(folder, Series::Writer, vec![number], Duration::MAX);
                added.await.unwrap();
            }
            let versions = storage.versions(folder, Series::Writer).await.unwrap();
            assert_eq!(versions.len(), kept);
            let newest = storage.version(folder, Series::Writer, None).await;
            assert_eq!(newest.unwrap(), Some(vec![11]));
        }
    }
}
