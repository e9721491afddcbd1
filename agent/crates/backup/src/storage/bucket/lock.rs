//! Lets one node at a time write and delete, because an upload relies on chunks that retention could remove.
//!
//! A node writes its lock and then reads the others'. Of two nodes, at least one sees the other and withdraws. A listing
//! may lag, so the lock of every member is read by its name. The listing adds only those of nodes that are no members
//! any more. Ages are compared by the storage's clock.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

use super::{Bucket, Error, Result};

const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);
/// The holder stops this long after it began its last successful renewal.
const HELD_MAX: Duration = Duration::from_secs(60);
/// Other nodes ignore an older lock. By then the holder's last request has timed out too.
const STALE_SECONDS: i64 = 150;

impl Bucket {
    /// Runs `work` under the lock. `None` if another node holds it. `rivals` are the names that the members use as
    /// `holder`.
    pub(crate) async fn locked<T>(
        &self,
        holder: &str,
        rivals: &[String],
        work: impl Future<Output = Result<T>>,
    ) -> Result<Option<T>> {
        let name = format!("locks/{holder}");
        let began = Instant::now();
        self.put_json(&name, &holder).await?;
        let holding = async {
            if self.is_alone(holder, rivals).await? {
                work.await.map(Some)
            } else {
                Ok(None)
            }
        };
        let outcome = tokio::select! {
            biased;
            lost = self.renew(&name, began) => Err(lost),
            outcome = holding => outcome,
        };
        // A lock that stays becomes stale.
        let _ = self.delete(&name).await;
        outcome
    }

    async fn is_alone(&self, holder: &str, rivals: &[String]) -> Result<bool> {
        let own = format!("locks/{holder}");
        let lost =
            || Error::Storage("it does not return an object that was just written".to_owned());
        let now = self.find(&own).await?.ok_or_else(lost)?.stored;
        let mut others = BTreeSet::from_iter(self.list("locks").await?.into_keys());
        others.extend(rivals.iter().cloned());
        others.remove(holder);
        for other in others {
            let name = format!("locks/{other}");
            match self.find(&name).await? {
                Some(lock) if now - lock.stored < STALE_SECONDS => return Ok(false),
                Some(_) => self.delete(&name).await?,
                None => {}
            }
        }
        Ok(true)
    }

    /// Returns once the lock may be lost.
    async fn renew(&self, name: &str, mut renewed: Instant) -> Error {
        loop {
            sleep(RENEWAL_INTERVAL).await;
            let began = Instant::now();
            match timeout_at(renewed + HELD_MAX, self.put_json(name, &())).await {
                Ok(Ok(())) => renewed = began,
                Ok(Err(error)) => return error,
                Err(_) => return Error::Storage("it is too slow to renew the lock".to_owned()),
            }
        }
    }
}
