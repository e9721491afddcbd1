//! The chains of a continuous backup in the storage.

use basic_agent_types::autopilot::RestorableSpan;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use jiff::Timestamp;

use super::capture::{self, IDLE_INTERVAL, MARK, Mark};
use super::pieces::{self, Chain, Piece};
use crate::storage::{CONCURRENCY, Error, Result, Storage};

/// A cluster whose newest mark is older than this has stopped writing.
const IDLE_MS: u64 = IDLE_INTERVAL.as_secs() * 1000 + 10_000;

/// The end of the log.
pub(super) struct Tip {
    pub(super) chain: Chain,
    pub(super) piece: Piece,
    pub(super) mark: Mark,
}

/// The moment that was stored last.
#[derive(Debug, PartialEq)]
pub(crate) struct Newest {
    /// A fetch of exactly this time selects it, even if a clock has shown the time twice.
    pub(crate) time: Timestamp,
    /// The site has stopped cleanly at this time, and stored everything.
    pub(crate) is_end: bool,
    /// The scheduled backups that precede it, although they are dated later.
    misdated: Vec<Timestamp>,
}

impl Newest {
    /// Whether it is later than the scheduled backup that began at `taken`.
    pub(crate) fn follows(&self, taken: Timestamp) -> bool {
        self.time >= taken || self.misdated.contains(&taken)
    }
}

pub(super) struct Header {
    pub(super) name: String,
    /// The id of the cluster. It is empty if the header is corrupt.
    pub(super) owner: String,
    pub(super) is_withdrawn: bool,
}

impl Storage {
    /// The spans of time that can be restored, oldest first. The log of every further database has them too.
    ///
    /// # Errors
    /// If the storage fails, or the key is wrong.
    pub async fn restorable_together(&self) -> Result<Vec<RestorableSpan>> {
        let mut spans = self.claimed_spans().await?;
        for name in self.further_databases().await? {
            let further = self.of_database(Some(&name)).claimed_spans().await?;
            spans = pieces::intersect(&spans, &further);
        }
        Ok(pieces::describe(&spans))
    }

    /// Whether there is a log, and it begins after `time`.
    pub(crate) async fn begins_after(&self, time: Timestamp) -> Result<bool> {
        let spans = pieces::join(self.chains().await?.iter().flat_map(Chain::marks));
        Ok(spans
            .first()
            .is_some_and(|first| first.from > time.as_millisecond()))
    }

    async fn claimed_spans(&self) -> Result<Vec<pieces::Span>> {
        let chains = self.chains().await?;
        Ok(pieces::join(chains.iter().flat_map(Chain::claimed_marks)))
    }

    /// The spans of this log, with the chains that have failed a drill. Their earlier moments may be sound.
    pub(crate) async fn stored_spans(&self) -> Result<Vec<RestorableSpan>> {
        let chains = self.chains().await?;
        let spans = pieces::join(chains.iter().flat_map(Chain::marks));
        Ok(pieces::describe(&spans))
    }

    pub(crate) async fn newest_moment(&self) -> Result<Option<Newest>> {
        let Some(Tip { mark, .. }) = self.tip().await? else {
            return Ok(None);
        };
        Ok(Some(Newest {
            time: Timestamp::from_millisecond(mark.time).map_err(super::other)?,
            is_end: mark.is_end,
            misdated: mark.misdated_backups,
        }))
    }

    pub(super) async fn tip(&self) -> Result<Option<Tip>> {
        let mut headers = self.headers().await?;
        let Some(last) = self.last_tip(&mut headers).await? else {
            return Ok(None);
        };
        // A chain goes on until its successor's first mark is stored, so for a moment it is ahead.
        let before = match self.last_tip(&mut headers).await {
            Err(Error::Corrupt(_) | Error::Missing(_)) => None,
            before => before?,
        };
        let ahead = before.filter(|it| !it.chain.is_withdrawn && it.mark.follows(&last.mark));
        Ok(ahead.or(Some(last)))
    }

    /// Takes headers from the end, up to the first whose chain has a mark.
    pub(super) async fn last_tip(&self, headers: &mut Vec<Header>) -> Result<Option<Tip>> {
        while let Some(header) = headers.pop() {
            let chain = self.chain(header).await?;
            let Some(piece) = chain.tip() else {
                continue;
            };
            let content = self.read_piece(&chain.name, piece).await?;
            let last = capture::frames(&content).and_then(|mut frames| frames.pop());
            let mark = last.filter(|(kind, _)| *kind == MARK);
            let mark = mark.and_then(|(_, json)| serde_json::from_slice(json).ok());
            let mark = mark.ok_or_else(|| Error::Corrupt(format!("log/{}/{piece}", chain.name)))?;
            return Ok(Some(Tip { chain, piece, mark }));
        }
        Ok(None)
    }

    /// The id of the cluster that has begun the last chain. It is empty if there is none.
    pub(crate) async fn log_owner(&self) -> Result<String> {
        let last = self.headers().await?.pop();
        Ok(last.map(|header| header.owner).unwrap_or_default())
    }

    /// The header of each chain, oldest first.
    pub(super) async fn headers(&self) -> Result<Vec<Header>> {
        let mut headers = Vec::new();
        let withdrawn = self.list_with_announced("failed").await?;
        for name in self.list_with_announced("chains").await? {
            let owner = match self.get(format!("chains/{name}")).await {
                Ok(owner) => String::from_utf8_lossy(&owner).into_owned(),
                Err(Error::Corrupt(_)) => String::new(),
                // The chain has just expired.
                Err(Error::Missing(_)) => continue,
                Err(error) => return Err(error),
            };
            headers.push(Header {
                is_withdrawn: withdrawn.contains(&name),
                name,
                owner,
            });
        }
        Ok(headers)
    }

    pub(super) async fn chain(&self, header: Header) -> Result<Chain> {
        let objects = self.list(format!("log/{}", header.name)).await?;
        let mut chain = Chain::new(header.name, header.owner, &objects);
        chain.is_withdrawn = header.is_withdrawn;
        Ok(chain)
    }

    /// All chains, oldest first.
    pub(super) async fn chains(&self) -> Result<Vec<Chain>> {
        let chains = stream::iter(self.headers().await?).map(|header| self.chain(header));
        chains.buffered(CONCURRENCY).try_collect().await
    }

    /// Returns the new chain's name.
    pub(super) async fn begin_chain(&self, owner: &str) -> Result<String> {
        let names = self.list_with_announced("chains").await?;
        let last = names.iter().filter_map(|it| it.parse::<i64>().ok()).max();
        let name = format!("{:013}", super::now().max(last.map_or(0, |it| it + 1)));
        self.put_announced("chains", &name, owner.into()).await?;
        Ok(name)
    }

    pub(super) async fn withdraw_chain(&self, name: &str) -> Result<()> {
        self.put_announced("failed", name, Vec::new()).await
    }

    /// The header goes last, so that an interrupted deletion is found again.
    pub(super) async fn delete_chain(&self, name: &str) -> Result<()> {
        let pieces = self.list(format!("log/{name}")).await?.into_iter().rev();
        let deletions =
            stream::iter(pieces).map(|piece| self.delete(format!("log/{name}/{piece}")));
        (deletions.buffered(CONCURRENCY).try_collect::<()>()).await?;
        self.delete_folder(&format!("log/{name}")).await;
        self.delete_uses(name).await?;
        self.delete(format!("failed/{name}")).await?;
        self.delete(format!("chains/{name}")).await
    }

    /// The piece's frames.
    pub(super) async fn read_piece(&self, chain: &str, piece: Piece) -> Result<Vec<u8>> {
        let name = format!("log/{chain}/{piece}");
        let packed = self.get(name.clone()).await?;
        zstd::bulk::decompress(&packed, 4 * capture::PIECE_BYTES).map_err(|_| Error::Corrupt(name))
    }

    pub(super) async fn put_piece(&self, chain: &str, piece: Piece, packed: Vec<u8>) -> Result<()> {
        self.put(format!("log/{chain}/{piece}"), packed).await
    }
}

/// Fails while another cluster than that of `ids` stores its log, because no time of either could be restored.
pub(super) fn require_alone(chains: &[Chain], ids: &[String]) -> Result<()> {
    let is_foreign = |chain: &&Chain| !chain.owner.is_empty() && !ids.contains(&chain.owner);
    if chains.iter().filter(is_foreign).any(is_growing) {
        Err(super::other(
            "another cluster stores its log there; each needs a place of its own",
        ))
    } else {
        Ok(())
    }
}

pub(super) fn is_growing(chain: &Chain) -> bool {
    let now = super::now();
    chain.marks().any(|span| span.until.abs_diff(now) < IDLE_MS)
}
