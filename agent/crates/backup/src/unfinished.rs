//! Reports a restore that has begun to change the cluster, and has not finished.
//!
//! A restore replaces the database, Redis, the files and the documents one after another, from a command that can be
//! killed. The cluster then has old rows with new files. So the command first leaves a record, which is a finding on
//! every node until some restore finishes, or an operator dismisses it.

use std::fmt;
use std::time::SystemTime;

use basic_agent_cluster::instrumentation::{Encoder, Monitored};
use basic_agent_cluster::records::{RecordError, Records};
use basic_agent_cluster::stores::restores::{KEY, TABLE};
use basic_agent_types::finding::{Finding, Kind};
use basic_agent_types::rfc3339;
use serde::{Deserialize, Serialize};

/// The record of an unfinished restore.
#[derive(Clone, Debug)]
pub struct Unfinished(Records);

#[derive(Serialize, Deserialize)]
struct Begun {
    /// The backup or the time that is restored.
    source: String,
    at: String,
}

impl Unfinished {
    pub fn new(records: Records) -> Self {
        Self(records)
    }

    /// Returns whether an earlier restore is unfinished too.
    pub async fn begin(&self, source: String) -> Result<bool, RecordError> {
        let has_earlier = self.0.get::<Begun>(TABLE, KEY)?.is_some();
        self.0
            .put(
                TABLE,
                KEY,
                &Begun {
                    source,
                    at: rfc3339(SystemTime::now()),
                },
            )
            .await?;
        Ok(has_earlier)
    }

    /// Returns whether a restore was unfinished.
    pub async fn end(&self) -> Result<bool, RecordError> {
        self.0.delete(TABLE, KEY).await
    }
}

impl Monitored for Unfinished {
    fn findings(&self) -> Vec<Finding> {
        let finding = match self.0.get::<Begun>(TABLE, KEY) {
            Ok(None) => return Vec::new(),
            Ok(Some(Begun { source, at })) => Finding::error(
                Kind::RestoreUnfinished,
                format!("the restore of {source} has not finished"),
            )
            .evidence(format!("it began at {at}")),
            // The store's own finding names the cause.
            Err(_) => return Vec::new(),
        };
        let finding = finding
            .subject("restore")
            .cause("its command still runs, has failed or was killed, so the database and the files may be of different times. Meanwhile a failing app does not move the writer")
            .next("if the command no longer runs, repeat it; to keep the data as it is, run `basic-agent restore --dismiss`");
        vec![finding]
    }

    fn metrics(&self, _: &mut Encoder<'_>) -> fmt::Result {
        Ok(())
    }
}
