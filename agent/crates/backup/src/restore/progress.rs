//! The command's side of [`crate::unfinished`].

use basic_agent_cluster::client::{Client, ClientError, Target};
use basic_agent_types::restore::{RestoreBegun, RestoreProgress};
use basic_database_types::Code;

use crate::Error;

const PATH: &str = "/v1/restore/unfinished";

/// A restore that the agent knows to be under way. Dropping it leaves the finding.
pub(super) struct Progress<'a> {
    /// `None` if there is no record to remove.
    client: Option<&'a Client>,
    /// The finding is also that of an earlier restore.
    has_earlier: bool,
}

impl<'a> Progress<'a> {
    /// For a restore that cannot leave parts of different times.
    pub(super) const UNTRACKED: Self = Self {
        client: None,
        has_earlier: false,
    };

    /// Call it before the first change.
    pub(super) async fn begin(client: &'a Client, source: String) -> Result<Self, Error> {
        let body = serde_json::json!(RestoreBegun { source }).to_string();
        let response = client.put(Target::new(PATH), body.into()).await?;
        Ok(Self {
            client: Some(client),
            has_earlier: response.json::<RestoreProgress>()?.was_unfinished,
        })
    }

    /// Passes on the outcome of the first change. If the agent has rejected that request, nothing is unfinished, unless the
    /// database was loaded in part.
    pub(super) async fn first<T>(&self, outcome: Result<T, Error>) -> Result<T, Error> {
        if let Err(Error::Client(ClientError::Refused { refusal })) = &outcome
            && refusal.status().is_client_error()
            && refusal.code() != Code::MissingObjects.to_string()
            && !self.has_earlier
        {
            // The rejection matters more than a finding that stays.
            let _ = self.finish().await;
        }
        outcome
    }

    pub(super) async fn finish(&self) -> Result<(), Error> {
        if let Some(client) = self.client {
            client.delete(Target::new(PATH)).await?;
        }
        Ok(())
    }
}
