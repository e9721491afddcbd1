//! The chains of a continuous backup in the storage.

use basic_agent_api_types::autopilot::RestorableSpan;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::pieces::{self, Chain, Piece};
use crate::storage::{CONCURRENCY, Error, Result, Storage};

/// A cluster whose newest mark is older than this has stopped writing.
const IDLE_MS: u64 = 15_000;

pub(super) struct Header {
    name: String,
    /// The id of the cluster. It is empty if the header is corrupt.
    pub(super) owner: String,
}

impl Storage {
    /// The spans of time that can be restored, oldest first.
    ///
    /// # Errors
    /// If the storage fails, or the key is wrong.
    pub async fn restorable(&self) -> Result<Vec<RestorableSpan>> {
        let chains = self.chains().await?;
        let spans = pieces::join(chains.iter().flat_map(Chain::marks));
        Ok(pieces::describe(&spans))
    }

    /// Fails if the prefix is not one of `ids`'. The scheduled backups claim it. A directory belongs to the cluster
    /// that is writing there.
    pub(super) async fn require_owner(&self, ids: &[String]) -> Result<()> {
        let Some(repository) = self.bucket() else {
            return require_alone(&self.chains().await?, ids);
        };
        match repository.owner().await? {
            Some(owner) if ids.contains(&owner.id) => Ok(()),
            Some(owner) => Err(Error::Foreign(owner.cluster)),
            None => Err(super::other("no scheduled backup has claimed the prefix")),
        }
    }

    /// The header of each chain, oldest first.
    pub(super) async fn headers(&self) -> Result<Vec<Header>> {
        let mut headers = Vec::new();
        for name in self.list("chains".to_owned()).await? {
            let owner = match self.get(format!("chains/{name}")).await {
                Ok(owner) => String::from_utf8_lossy(&owner).into_owned(),
                Err(Error::Corrupt(_)) => String::new(),
                // The chain has just expired.
                Err(Error::Missing(_)) => continue,
                Err(error) => return Err(error),
            };
            headers.push(Header { name, owner });
        }
        Ok(headers)
    }

    pub(super) async fn chain(&self, header: Header) -> Result<Chain> {
        let objects = self.list(format!("log/{}", header.name)).await?;
        Ok(Chain::new(header.name, header.owner, &objects))
    }

    /// All chains, oldest first.
    pub(super) async fn chains(&self) -> Result<Vec<Chain>> {
        let chains = stream::iter(self.headers().await?).map(|header| self.chain(header));
        chains.buffered(CONCURRENCY).try_collect().await
    }

    pub(super) async fn begin_chain(&self, name: &str, owner: &str) -> Result<()> {
        self.put(format!("chains/{name}"), owner.into()).await
    }

    /// The header goes last, so that an interrupted deletion is found again.
    pub(super) async fn delete_chain(&self, name: &str) -> Result<()> {
        let pieces = self.list(format!("log/{name}")).await?.into_iter().rev();
        let deletions =
            stream::iter(pieces).map(|piece| self.delete(format!("log/{name}/{piece}")));
        (deletions.buffered(CONCURRENCY).try_collect::<()>()).await?;
        self.delete_folder(&format!("log/{name}")).await;
        self.delete(format!("chains/{name}")).await
    }

    /// The piece's frames.
    pub(super) async fn read_piece(&self, chain: &str, piece: Piece) -> Result<Vec<u8>> {
        let name = format!("log/{chain}/{piece}");
        let packed = self.get(name.clone()).await?;
        zstd::bulk::decompress(&packed, 4 * super::capture::PIECE_BYTES)
            .map_err(|_| Error::Corrupt(name))
    }

    pub(super) async fn put_piece(&self, chain: &str, piece: Piece, packed: Vec<u8>) -> Result<()> {
        self.put(format!("log/{chain}/{piece}"), packed).await
    }
}

/// Fails while another cluster than that of `ids` stores its log, because no time of either could be restored.
pub(super) fn require_alone(chains: &[Chain], ids: &[String]) -> Result<()> {
    let is_foreign = |chain: &&Chain| !chain.owner.is_empty() && !ids.contains(&chain.owner);
    let mut marks = chains.iter().filter(is_foreign).flat_map(Chain::marks);
    if marks.any(|span| span.until.abs_diff(super::now()) < IDLE_MS) {
        Err(super::other(
            "another cluster stores its log there; each needs a place of its own",
        ))
    } else {
        Ok(())
    }
}
