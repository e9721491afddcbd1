//! Who may store backups in a place.
//!
//! ```text
//! owner/cluster        an Owner in JSON. A directory has one only after a take-over
//! hosts/CLUSTER-HOST   a host on which that cluster has run; see crate::place
//! ```

use std::io;

use serde::{Deserialize, Serialize};

use super::{Error, Result, Storage};

const OWNER: &str = "owner/cluster";
/// The earlier owners that are remembered.
const REPLACED_MAX: usize = 100;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Owner {
    /// The id is random, because clusters often have the same name. It is empty between a take-over and the next claim.
    pub(crate) id: String,
    pub(crate) cluster: String,
    /// The ids of the clusters that a recovery has replaced. They must not store anything again.
    #[serde(default)]
    pub(crate) replaced: Vec<String>,
    /// A recovered cluster asks for the place. An owner that still runs objects, by clearing this.
    #[serde(default)]
    pub(crate) is_requested: bool,
}

/// What an owner record means for one cluster.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Title {
    Own,
    Free,
    /// The place is free once the owner has failed to object.
    Requested,
    Foreign,
    Replaced,
}

impl Owner {
    pub(crate) fn title(&self, ids: &[String]) -> Title {
        if ids.contains(&self.id) {
            Title::Own
        } else if self.replaced.iter().any(|id| ids.contains(id)) {
            Title::Replaced
        } else if self.id.is_empty() {
            Title::Free
        } else if self.is_requested {
            Title::Requested
        } else {
            Title::Foreign
        }
    }
}

impl Storage {
    /// The default if nobody owns the place.
    pub(crate) async fn owner(&self) -> Result<Owner> {
        match self.get_json(OWNER.to_owned()).await {
            Err(Error::Missing(_)) => Ok(Owner::default()),
            // A directory may be shared with a cluster that has another key.
            Err(Error::WrongKey | Error::Unset(_)) if self.bucket().is_none() => {
                Ok(Owner::default())
            }
            // With a policy that limits listing to a prefix, S3 responds to a GET of a missing object with 403.
            Err(error @ Error::Storage(_)) => {
                let is_missing = self.list("owner".to_owned()).await?.is_empty();
                is_missing.then(Owner::default).ok_or(error)
            }
            owner => owner,
        }
    }

    pub(crate) async fn set_owner(&self, owner: &Owner) -> Result<()> {
        let json = serde_json::to_vec(owner).map_err(io::Error::from)?;
        self.put(OWNER.to_owned(), json).await
    }

    /// Lets the next cluster that takes a backup own the place, on any hosts. Returns false if none did.
    ///
    /// # Errors
    /// If the storage fails, or the key is wrong.
    pub async fn release(&self) -> Result<bool> {
        let is_owned = match self.owner().await {
            Err(Error::Corrupt(_)) => true,
            owner => owner? != Owner::default(),
        };
        let hosts = self.list("hosts".to_owned()).await?;
        let was_owned = is_owned || !hosts.is_empty();
        self.delete_all("hosts", hosts).await?;
        self.delete_locks().await?;
        self.delete(OWNER.to_owned()).await?;
        Ok(was_owned)
    }

    /// Fences the cluster that has stored its backups here, and frees the place for any other.
    pub(crate) async fn take_over(&self) -> Result<()> {
        let mut owner = match self.owner().await {
            Err(Error::Corrupt(_)) => Owner::default(),
            owner => owner?,
        };
        let previous = [std::mem::take(&mut owner.id), self.log_owner().await?];
        for id in previous {
            if !id.is_empty() && !owner.replaced.contains(&id) {
                owner.replaced.push(id);
            }
        }
        let forgotten = owner.replaced.len().saturating_sub(REPLACED_MAX);
        owner.replaced.drain(..forgotten);
        owner.is_requested = false;
        self.set_owner(&owner).await?;
        self.delete_locks().await
    }

    /// Asks for a bucket's prefix, whose owner may only be between two backups.
    pub(crate) async fn request(&self) -> Result<()> {
        let mut owner = match self.owner().await {
            Err(Error::Corrupt(_)) => return self.take_over().await,
            owner => owner?,
        };
        if owner.id.is_empty() {
            return Ok(());
        }
        owner.is_requested = true;
        self.set_owner(&owner).await
    }

    /// A lost host's lock would delay its successor's first backup.
    async fn delete_locks(&self) -> Result<()> {
        let locks = self.list("locks".to_owned()).await?;
        self.delete_all("locks", locks).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::tests::storage;

    #[tokio::test]
    async fn a_replaced_cluster_never_regains_the_place_unless_it_is_released() {
        let (_directory, storage) = storage("key");
        let titles = async || {
            let owner = storage.owner().await.unwrap();
            ["old", "new"].map(|id| owner.title(&[id.to_owned()]))
        };
        let claim = async |id: &str| {
            let mut owner = storage.owner().await.unwrap();
            owner.id = id.to_owned();
            storage.set_owner(&owner).await.unwrap();
        };
        claim("old").await;
        assert_eq!(titles().await, [Title::Own, Title::Foreign]);
        storage.request().await.unwrap();
        assert_eq!(titles().await, [Title::Own, Title::Requested]);
        storage.put("locks/n1-old".into(), vec![]).await.unwrap();
        storage.take_over().await.unwrap();
        assert_eq!(titles().await, [Title::Replaced, Title::Free]);
        assert!(storage.list("locks".into()).await.unwrap().is_empty());
        claim("new").await;
        assert_eq!(titles().await, [Title::Replaced, Title::Own]);
        assert!(storage.release().await.unwrap());
        assert_eq!(titles().await, [Title::Free, Title::Free]);
    }
}
