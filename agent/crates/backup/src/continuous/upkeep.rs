//! On the writer: checks the stored chains, publishes what they can restore, and deletes the expired ones.

use std::collections::HashSet;
use std::sync::atomic::Ordering;

use tracing::warn;

use super::chains::{is_growing, require_alone};
use super::fetch::choose;
use super::pieces::{self, Chain, MARK_DISTANCE_MAX};
use super::{Continuous, Storage, now};
use crate::storage::{Error, Result};

/// A chain without marks is spared for this long in a bucket.
const LISTING_LAG_MAX_MS: i64 = 3_600_000;

/// The chain that is being shipped.
#[derive(Clone, Copy)]
pub(super) struct Current<'a> {
    pub(super) name: &'a str,
    /// Since when it is the only one.
    pub(super) since: i64,
}

/// What is to become of the current chain.
pub(super) enum Verdict {
    Continue,
    /// It goes on until it has a successor, which is due now.
    Renew,
    /// It must end now, for this reason.
    End(String),
}

impl Continuous {
    /// `lineage` has the ids of the clusters whose chains may be deleted.
    pub(super) async fn check(
        &self,
        lineage: &[String],
        current: Option<Current<'_>>,
    ) -> Result<Verdict> {
        let storage = self.storage().await?;
        let failed = self.claims().failed_moment();
        self.unlisted.send_replace(Vec::new());
        let mut chains = storage.chains().await?;
        let is_current = |chain: &Chain| current.is_some_and(|it| it.name == chain.name);
        let mut unsound = Vec::new();
        if let Some((chain, _)) = failed.and_then(|moment| choose(&chains, moment).ok()) {
            unsound.push(chain.name.clone());
        }
        if let Some(current) = current {
            if self.directories.is_some() && lacks_chunks(&storage, current.name).await? {
                unsound.push(current.name.to_owned());
            }
            let has_twin = has_twin(&chains, current);
            self.has_twin.store(has_twin, Ordering::Relaxed);
        }
        self.withdraw(&storage, &mut chains, &unsound).await?;

        let rival = require_alone(&chains, lineage).err();
        let retention = self.place.access.config.retention;
        let limit = now().saturating_sub(retention.as_millis().try_into().unwrap_or(i64::MAX));
        let own = chains.iter().filter(|it| lineage.contains(&it.owner));
        let own = Vec::from_iter(own.cloned());
        let mut expired = Vec::from_iter(expired(&own, limit).into_iter().cloned());
        expired.retain(|name| current.is_none_or(|it| it.name != name.as_str()));
        if storage.bucket().is_some() {
            expired.retain(|name| !may_be_unlisted(name, &chains, now()));
        }
        chains.retain(|chain| !expired.contains(&chain.name));
        let own = chains.iter().find(|chain| is_current(chain));
        let is_withdrawn = own.is_some_and(|chain| chain.is_withdrawn);
        let mut spans = Vec::from_iter(chains.iter().flat_map(Chain::claimed_marks));
        if !is_withdrawn {
            spans.extend(self.unlisted.borrow().iter().copied());
        }
        self.spans.send_replace(pieces::join(spans));
        self.publish_spans().await;
        if failed.is_some() {
            self.claims().note_drill(None).await;
        }
        if current.is_some() && own.is_none_or(|chain| !chain.lost.is_empty()) {
            let fault =
                "a part of the log is missing from the storage, so a new base copy is needed";
            return Ok(Verdict::End(fault.to_owned()));
        } else if is_withdrawn {
            return Ok(Verdict::Renew);
        }

        for name in &expired {
            storage.delete_chain(name).await?;
        }
        // In a bucket, the scheduled backups do that, because they use chunks too.
        if storage.bucket().is_none() && !expired.is_empty() {
            let used = HashSet::new();
            storage.delete_unused_chunks(used, retention).await?;
        }
        if let Some(current) = current {
            storage.merge_uses(current.name).await?;
        }
        Ok(rival.map_or(Verdict::Continue, |error| Verdict::End(error.to_string())))
    }

    async fn withdraw(
        &self,
        storage: &Storage,
        chains: &mut [Chain],
        unsound: &[String],
    ) -> Result<()> {
        let mut withdrawn = Vec::new();
        for chain in chains {
            if unsound.contains(&chain.name) && !chain.is_withdrawn {
                warn!(
                    chain = chain.name,
                    "a base copy and its log cannot be restored"
                );
                storage.withdraw_chain(&chain.name).await?;
                chain.is_withdrawn = true;
            }
            withdrawn.extend(chain.is_withdrawn.then(|| chain.name.clone()));
        }
        self.withdrawn.send_replace(withdrawn);
        Ok(())
    }
}

async fn lacks_chunks(storage: &Storage, chain: &str) -> Result<bool> {
    let checking = async {
        // A use is stored after its chunks, so this order finds all of them.
        let uses = storage.uses(&[chain.to_owned()]).await?;
        let ids = uses.into_values().flatten().collect();
        storage.require_chunks(ids).await
    };
    match checking.await {
        Err(Error::Missing(_) | Error::Corrupt(_)) => Ok(true),
        checked => checked.map(|()| false),
    }
}

/// Whether another chain of the same cluster has grown while the current one should have been alone.
fn has_twin(chains: &[Chain], current: Current<'_>) -> bool {
    let own = chains.iter().find(|chain| chain.name == current.name);
    let limit = current.since + MARK_DISTANCE_MAX;
    let is_twin = |chain: &Chain| {
        chain.name != current.name
            && own.is_some_and(|own| own.owner == chain.owner)
            && chain.marks().any(|span| span.until > limit)
            && is_growing(chain)
    };
    chains.iter().any(is_twin)
}

/// Whether a chain may lack marks only because the listing of its pieces lags. Its name is the time at which it began.
fn may_be_unlisted(name: &str, chains: &[Chain], now: i64) -> bool {
    let is_new = name
        .parse::<i64>()
        .is_ok_and(|began| (now - began).abs() < LISTING_LAG_MAX_MS);
    is_new
        && chains
            .iter()
            .any(|chain| chain.name == name && chain.tip().is_none())
}

/// The chains of a cluster that never had a mark, or that precede a whole one which reaches back to `limit`. They are
/// compared by their marks, because a wrong clock may have named one.
fn expired(chains: &[Chain], limit: i64) -> Vec<&String> {
    let first = |chain: &Chain| {
        let marks = chain.marks().chain(chain.lost.iter().copied());
        marks.map(|span| span.from).min()
    };
    let whole = chains.iter().filter(|chain| chain.is_whole());
    let needed = whole.filter_map(first).filter(|from| *from <= limit).max();
    let is_expired = |chain: &&Chain| first(chain).is_none_or(|from| Some(from) < needed);
    (chains.iter().filter(is_expired).map(|chain| &chain.name)).collect()
}

#[cfg(test)]
mod tests {
    use super::super::pieces::Span;
    use super::super::pieces::tests::chain;
    use super::*;

    #[test]
    fn a_chain_expires_only_behind_a_whole_one_that_covers_the_retention() {
        let chains = [chain("a", "x", &[(10, 20)]), chain("b", "x", &[(20, 30)])];
        assert!(expired(&chains, 19).is_empty());
        assert_eq!(expired(&chains, i64::MAX), ["a"]);
        let mut broken = chains.clone();
        broken[1].lost.push(Span {
            from: 40,
            until: 50,
        });
        assert!(expired(&broken, i64::MAX).is_empty());
    }

    #[test]
    fn a_chain_that_has_failed_a_drill_expires_no_other() {
        let mut failed = chain("b", "x", &[(20, 30)]);
        failed.is_withdrawn = true;
        assert!(expired(&[chain("a", "x", &[(10, 20)]), failed], i64::MAX).is_empty());
    }

    #[test]
    fn a_twin_is_told_from_the_chain_that_was_just_succeeded() {
        let now = now();
        let chains = ["a", "b"].map(|name| chain(name, "x", &[(now - 3000, now)]));
        let has_twin = |since| has_twin(&chains, Current { name: "b", since });
        assert!(!has_twin(now));
        assert!(has_twin(now - 60_000));
    }

    #[test]
    fn a_chain_that_a_wrong_clock_has_named_expires_no_newer_one() {
        let future = chain("z", "x", &[(900, 901), (10, 20)]);
        assert!(expired(&[chain("b", "x", &[(20, 30)]), future], 15).is_empty());
    }

    #[test]
    fn a_new_chain_without_listed_marks_is_spared() {
        let chains = [chain("5000", "x", &[]), chain("6000", "x", &[(10, 20)])];
        assert!(may_be_unlisted("5000", &chains, 7000));
        assert!(!may_be_unlisted("5000", &chains, 5000 + LISTING_LAG_MAX_MS));
        assert!(!may_be_unlisted("6000", &chains, 7000));
    }
}
