//! Checks that a cluster can take a backup, before a restore changes anything.

use basic_agent_cluster::client::{Client, ClientError, Target};
use basic_agent_config::Printable;
use basic_agent_types::data::Collections;
use basic_agent_types::safety::Safety;
use basic_agent_types::status::Status;
use basic_database_types::Topology;
use basic_directories::{AdoptedPath, DirectoryReport, DirectoryStatus};

use crate::Error;
use crate::file::Survey;

/// Why the cluster cannot take the backup as it is.
#[derive(Debug, thiserror::Error)]
#[error("{cause}; nothing was changed\n  next: {next}")]
pub(super) struct Unfit {
    cause: String,
    next: &'static str,
}

impl Unfit {
    /// The refusal of a restore without a mode.
    pub(super) fn skipping(what: impl std::fmt::Display) -> Self {
        Self {
            cause: format!("a restore without a mode would skip {what}"),
            next: "--as-new --delete-newer rolls the cluster back to the backup, --all fills a new cluster, and --merge keeps the cluster's data and skips that part",
        }
    }

    /// The refusal of a backup that lacks a part of the app's data.
    pub(super) fn lacking(what: impl std::fmt::Display) -> Self {
        Self {
            cause: format!("the backup lacks {}", Printable::plain(&what.to_string())),
            next: "choose another backup, or restore the rest with --accept-missing-data",
        }
    }
}

impl From<Unfit> for Error {
    fn from(unfit: Unfit) -> Self {
        Self::Failed(Box::new(unfit))
    }
}

/// The state of the node that receives a restore.
pub(super) struct Receiver {
    pub(super) status: Status,
    pub(super) directories: Vec<DirectoryStatus>,
    /// The node replicates directories, although it may have adopted none yet.
    pub(super) takes_files: bool,
    pub(super) has_redis: bool,
    /// The names of its further database servers.
    pub(super) databases: Vec<String>,
}

impl Receiver {
    pub(super) async fn read(client: &Client) -> Result<Self, Error> {
        let status: Status = client.get(Target::new("/v1/status")).await?.json()?;
        let report = match client.get(Target::new("/v1/directories")).await {
            // The agent has no directories, or its release predates them.
            Err(ClientError::Refused { refusal })
                if matches!(refusal.status().as_u16(), 404 | 409) =>
            {
                DirectoryReport::default()
            }
            response => response?.json()?,
        };
        let own = (report.nodes.into_iter()).find(|node| node.node == status.own_id);
        let takes_files = own.is_some();
        let directories = own.map(|own| own.directories).unwrap_or_default();
        let safety = match client.get(Target::new("/v1/safety")).await {
            // The agent's release predates this route.
            Err(ClientError::Refused { refusal }) if refusal.status() == 404 => Safety::default(),
            response => response?.json()?,
        };
        Ok(Self {
            status,
            directories,
            takes_files,
            has_redis: safety.redis.is_some(),
            databases: safety.databases.into_keys().collect(),
        })
    }

    /// Fails if a merge would skip a further database, Redis or files. The agent checks the database.
    pub(super) fn check_merge(&self, survey: &Survey) -> Result<(), Unfit> {
        let mut directories = self.directories.iter();
        let used = directories.find(|own| {
            // A backup of an earlier release may not name its directories.
            let names = &survey.notes.directories;
            survey.directories && own.files > 0 && (names.is_empty() || names.contains(&own.name))
        });
        let what = if let Some(name) = survey.notes.databases.first() {
            format!("the database {name:?}, whose rows are not merged")
        } else if survey.redis {
            "the data in Redis, which is not merged".to_owned()
        } else if let Some(DirectoryStatus { name, .. }) = used {
            format!("any file of the directory {name:?} that was changed or deleted since")
        } else {
            return Ok(());
        };
        Err(Unfit::skipping(what))
    }

    /// Fails if the backup has Redis or a further database, and this node lacks that.
    pub(super) fn check_stores(&self, survey: &Survey) -> Result<(), Unfit> {
        if survey.redis && !self.has_redis {
            return Err(Unfit {
                cause: "the backup has the data of Redis, and this node has no [redis]".to_owned(),
                next: "add that table, or skip the data with --force; with --all, that also replaces any data that the cluster has",
            });
        }
        match survey
            .notes
            .databases
            .iter()
            .find(|name| !self.databases.contains(name))
        {
            Some(name) => Err(Unfit {
                cause: format!("the backup has the database {name:?}, and this node does not"),
                next: "add it to [databases], or skip it with --force; with --all, that also replaces any data that the cluster has",
            }),
            None => Ok(()),
        }
    }

    /// The databases of this node that the backup does not have. They stay as they are, and may no longer fit the rest.
    pub(super) fn databases_beyond(&self, survey: &Survey) -> Vec<String> {
        let report = self.status.database.as_ref();
        let has_database = report.is_some_and(|report| report.mode != Topology::NotConfigured);
        databases_beyond(survey, has_database, &self.databases, self.has_redis)
    }

    /// Fails if the backup has a directory that this node lacks.
    pub(super) fn check_directories(&self, survey: &Survey) -> Result<(), Unfit> {
        self.require_directories(survey.notes.directories.iter())
    }

    pub(super) fn require_directories<'a>(
        &self,
        mut names: impl Iterator<Item = &'a String>,
    ) -> Result<(), Unfit> {
        let is_missing = |name: &&String| self.directories.iter().all(|own| own.name != **name);
        match names.find(is_missing) {
            Some(name) if let Some(adopted) = AdoptedPath::from_name(name) => Err(Unfit {
                cause: format!(
                    "the backup has {}, which this cluster has not adopted",
                    adopted.path().display()
                ),
                next: "let the app write there first, or skip it with --force; with --all, that also replaces any data that the cluster has",
            }),
            Some(name) => Err(Unfit {
                cause: format!("the backup has the directory {name:?}, and this node does not"),
                next: "add it to [app] directories, or skip it with --force; with --all, that also replaces any data that the cluster has",
            }),
            None => Ok(()),
        }
    }

    /// Whether the backup has secret files that none of this cluster's keys decrypts.
    pub(super) fn lacks_secret(&self, survey: &Survey) -> bool {
        let keys = &self.status.keys;
        !survey.keys.is_empty() && !keys.iter().any(|key| survey.keys.contains(key))
    }

    /// Fails unless this is a new cluster with the old one's secret. The agent checks the database.
    pub(super) async fn check_new(&self, survey: &Survey, client: &Client) -> Result<(), Error> {
        let collections: Collections = client.get(Target::new("/v1/data")).await?.json()?;
        let mut documents = collections.items.iter().filter(|it| it.documents);
        let has_data = |what| Unfit {
            cause: format!("the cluster already has data, in the {what}"),
            next: "--force overwrites its database and files after saving them, and --merge restores only what is missing",
        };
        if let Some(collection) = documents.find(|it| !it.name.starts_with("agent.")) {
            Err(has_data(format!("collection {:?}", collection.name)).into())
        } else if let Some(directory) = self.directories.iter().find(|it| it.files > 0) {
            Err(has_data(format!("directory {:?}", directory.name)).into())
        } else if self.lacks_secret(survey) {
            Err(Error::from(Unfit {
                cause:
                    "the backup has secret files, and this cluster's secret does not decrypt them"
                        .to_owned(),
                next: "start the node with an empty data directory and the old cluster's secret, or go on without those files with --force, which also replaces any rows that the cluster has",
            }))
        } else {
            Ok(())
        }
    }
}

/// Fails if the cluster has written to one of the app's collections in the backup. A merge would keep those writes.
pub(super) async fn check_collections(survey: &Survey, client: &Client) -> Result<(), Error> {
    let collections: Collections = client.get(Target::new("/v1/data")).await?.json()?;
    let mut names = collections.items.iter().map(|collection| &collection.name);
    match names.find(|name| !name.starts_with("agent.") && survey.collections.contains_key(*name)) {
        Some(name) => Err(Unfit::skipping(format!(
            "any document of the collection {name:?} that was changed or deleted since"
        ))
        .into()),
        None => Ok(()),
    }
}

fn databases_beyond(
    survey: &Survey,
    has_database: bool,
    further: &[String],
    has_redis: bool,
) -> Vec<String> {
    let mut lacking = Vec::new();
    lacking.extend((has_database && !survey.database).then(|| "the database".to_owned()));
    let further = further
        .iter()
        .filter(|name| !survey.notes.databases.contains(name));
    lacking.extend(further.map(|name| format!("the database {name}")));
    lacking.extend((has_redis && !survey.redis).then(|| "the data in Redis".to_owned()));
    lacking
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_lacks_each_database_that_only_the_cluster_has() {
        let lacking = |survey: &Survey| databases_beyond(survey, true, &["queue".to_owned()], true);
        let mut survey = Survey::default();
        let all = ["the database", "the database queue", "the data in Redis"];
        assert_eq!(lacking(&survey), all);
        assert!(databases_beyond(&survey, false, &[], false).is_empty());
        survey.database = true;
        survey.redis = true;
        assert_eq!(lacking(&survey), ["the database queue"]);
        survey.notes.databases.push("queue".to_owned());
        assert!(lacking(&survey).is_empty());
    }
}
