//! The chunk store, which the scheduled and the continuous backup share.
//!
//! ```text
//! chunks/ID           compressed content. The id is a keyed hash of it
//! uses/CHAIN-RANDOM   files that a chain refers to: each a hash (32 bytes), a count (4) and the ids of its chunks
//! ```
//!
//! A chain stores a file's chunks, then its use, and then the piece that refers to them. So the unused chunks are found
//! without reading the log, and another chain or writer finds a stored file without reading that.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::io;
use std::time::Duration;

use fastcdc::v2020::FastCDC;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{CONCURRENCY, Error, Result, Storage};

/// Gives a chunk its id.
pub(crate) type ChunkNamer = Box<dyn Fn(&[u8]) -> Id + Send + Sync>;

const CHUNK_MIN: usize = 128 << 10;
const CHUNK_AVERAGE: usize = 512 << 10;
pub(super) const CHUNK_MAX: usize = 2 << 20;
const LEVEL: i32 = 3;
/// An object in `uses/` is complete at this size.
const USES_BYTES: usize = 1 << 20;
/// A chain's smaller objects in `uses/` are merged once there are this many.
const SMALL_USES_MAX: usize = 32;
/// A chain takes no lock, so its newest chunks have no use yet. They are spared for the retention, within these bounds.
const GRACE_MIN: Duration = Duration::from_secs(60);
const GRACE_MAX: Duration = Duration::from_secs(86_400);

/// Names a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Id(pub(crate) [u8; 32]);

/// The chunks of files, by the hash of the file.
pub(crate) type Uses = HashMap<[u8; 32], Vec<Id>>;

/// Cuts content where it says (FastCDC). The chunks do not depend on the portions in which it arrives.
#[derive(Default)]
pub(crate) struct Chunker(Vec<u8>);

impl Id {
    pub(crate) fn parse(name: &str) -> Option<Self> {
        Some(Self(*blake3::Hash::from_hex(name).ok()?.as_bytes()))
    }

    pub(crate) fn object(self) -> String {
        format!("chunks/{}", blake3::Hash::from(self.0))
    }
}

impl Chunker {
    pub(crate) fn push(&mut self, content: &[u8]) {
        self.0.extend_from_slice(content);
    }

    /// The next chunk, compressed. With `is_end`, no content is left for a later one.
    pub(crate) fn next_chunk(&mut self, is_end: bool) -> io::Result<Option<Vec<u8>>> {
        if self.0.len() < if is_end { 1 } else { CHUNK_MAX } {
            return Ok(None);
        }
        let chunker = FastCDC::new(&self.0, CHUNK_MIN, CHUNK_AVERAGE, CHUNK_MAX);
        let (_, end) = chunker.cut(0, self.0.len());
        let chunk = zstd::bulk::compress(&self.0[..end], LEVEL)?;
        self.0.drain(..end);
        Ok(Some(chunk))
    }
}

impl Storage {
    /// The function that names a chunk.
    pub(crate) async fn chunk_namer(&self) -> Result<ChunkNamer> {
        Ok(match self.keys().await? {
            Some(keys) => Box::new(move |chunk: &[u8]| keys.objects.id(chunk)),
            None => Box::new(|chunk: &[u8]| Id(blake3::hash(chunk).into())),
        })
    }

    pub(crate) async fn chunk_ids(&self) -> Result<HashSet<Id>> {
        let names = self.list("chunks".to_owned()).await?;
        Ok(names.iter().filter_map(|name| Id::parse(name)).collect())
    }

    /// Fails unless the storage has all of these chunks.
    pub(crate) async fn require_chunks(&self, ids: HashSet<Id>) -> Result<()> {
        let listed = self.chunk_ids().await?;
        for id in ids.difference(&listed) {
            // The listing may lag.
            self.get(id.object()).await?;
        }
        Ok(())
    }

    /// The content of a chunk that a [`Chunker`] has made.
    pub(crate) async fn read_chunk(&self, id: Id) -> Result<Vec<u8>> {
        let chunk = self.get(id.object()).await?;
        zstd::bulk::decompress(&chunk, CHUNK_MAX).map_err(|_| Error::Corrupt(id.object()))
    }

    pub(crate) async fn put_uses(&self, chain: &str, uses: &Uses) -> Result<()> {
        for object in encode(uses) {
            self.put(format!("uses/{}", new_name(chain)?), object)
                .await?;
        }
        Ok(())
    }

    /// The files that these chains refer to.
    pub(crate) async fn uses(&self, chains: &[String]) -> Result<Uses> {
        let mut uses = Uses::new();
        let mut read = BTreeSet::new();
        // The writer may merge objects meanwhile. It stores the new one first, so the next listing has that.
        loop {
            let mut names = self.list_with_announced("uses").await?;
            names.retain(|name| chains.iter().any(|chain| is_of(name, chain)));
            names.retain(|name| read.insert(name.clone()));
            if names.is_empty() {
                return Ok(uses);
            }
            uses.extend(self.read_uses(names).await?);
        }
    }

    /// Merges a chain's small objects, because each deletion of chunks reads all of them.
    pub(crate) async fn merge_uses(&self, chain: &str) -> Result<()> {
        let mut objects = self.objects("uses").await?;
        objects.retain(|name, object| is_of(name, chain) && object.size < USES_BYTES as u64);
        if objects.len() < SMALL_USES_MAX {
            return Ok(());
        }
        let names = Vec::from_iter(objects.into_keys());
        let uses = self.read_uses(names.clone()).await?;
        // Other new uses are of new chunks, which are spared anyway. These replace the only uses of old ones.
        for object in encode(&uses) {
            self.put_announced("uses", &new_name(chain)?, object)
                .await?;
        }
        self.delete_all("uses", names).await
    }

    pub(crate) async fn delete_uses(&self, chain: &str) -> Result<()> {
        let mut names = self.list("uses".to_owned()).await?;
        names.retain(|name| is_of(name, chain));
        self.delete_all("uses", names).await
    }

    /// Deletes the chunks that are not in `used`, and that no chain refers to.
    pub(crate) async fn delete_unused_chunks(
        &self,
        mut used: HashSet<Id>,
        retention: Duration,
    ) -> Result<()> {
        let mut chunks = self.objects("chunks").await?;
        let chains = self.list_with_announced("chains").await?;
        if !chains.is_empty() {
            let grace = retention.clamp(GRACE_MIN, GRACE_MAX).as_secs();
            let limit = Timestamp::now().as_second() - grace.cast_signed();
            chunks.retain(|_, chunk| chunk.stored < limit);
            used.extend(self.uses(&chains).await?.into_values().flatten());
        }
        chunks.retain(|name, _| Id::parse(name).is_some_and(|id| !used.contains(&id)));
        self.delete_all("chunks", chunks.into_keys().collect())
            .await
    }

    async fn read_uses(&self, names: Vec<String>) -> Result<Uses> {
        let read = |name: String| async move {
            let name = format!("uses/{name}");
            match self.get(name.clone()).await {
                Err(Error::Missing(_)) => Ok(Uses::new()),
                object => decode(&object?).ok_or(Error::Corrupt(name)),
            }
        };
        let mut parts = stream::iter(names).map(read).buffer_unordered(CONCURRENCY);
        let mut uses = Uses::new();
        while let Some(part) = parts.try_next().await? {
            uses.extend(part);
        }
        Ok(uses)
    }
}

fn new_name(chain: &str) -> io::Result<String> {
    let random = getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?;
    Ok(format!("{chain}-{random:016x}"))
}

fn is_of(name: &str, chain: &str) -> bool {
    name.split('-').next() == Some(chain)
}

fn encode(uses: &Uses) -> Vec<Vec<u8>> {
    let mut objects = Vec::new();
    let mut object = Vec::new();
    for (hash, ids) in uses {
        let count = u32::try_from(ids.len()).unwrap_or(u32::MAX);
        object.extend_from_slice(hash);
        object.extend_from_slice(&count.to_be_bytes());
        object.extend(ids.iter().flat_map(|id| id.0));
        if object.len() >= USES_BYTES {
            objects.push(std::mem::take(&mut object));
        }
    }
    objects.extend(Some(object).filter(|object| !object.is_empty()));
    objects
}

fn decode(mut object: &[u8]) -> Option<Uses> {
    let mut uses = Uses::new();
    while !object.is_empty() {
        let (hash, rest) = object.split_first_chunk::<32>()?;
        let (count, rest) = rest.split_first_chunk::<4>()?;
        let (ids, rest) = rest.split_at_checked(u32::from_be_bytes(*count) as usize * 32)?;
        let ids = ids.as_chunks::<32>().0.iter().copied().map(Id);
        uses.insert(*hash, ids.collect());
        object = rest;
    }
    Some(uses)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::tests::storage;

    fn uses(number: u8) -> Uses {
        [([number; 32], vec![Id([number; 32])])].into()
    }

    #[tokio::test]
    async fn a_chunk_stays_while_a_backup_or_a_chain_uses_it_or_it_is_new() {
        let (directory, storage) = storage("key");
        for number in 1..=5 {
            let name = Id([number; 32]).object();
            storage.put(name.clone(), vec![number]).await.unwrap();
            let path = directory.path().join("continuous").join(name);
            if number < 5 {
                let file = std::fs::File::open(path).unwrap();
                file.set_modified(std::time::UNIX_EPOCH).unwrap();
            }
        }
        storage.put("chains/1".into(), vec![]).await.unwrap();
        storage.put_uses("1", &uses(1)).await.unwrap();
        storage.put_uses("11", &uses(2)).await.unwrap();
        let used = [Id([3; 32])].into();
        let deleted = storage.delete_unused_chunks(used, GRACE_MAX).await;
        deleted.unwrap();
        let kept = HashSet::from([1, 3, 5].map(|number| Id([number; 32])));
        assert_eq!(storage.chunk_ids().await.unwrap(), kept);
    }

    #[tokio::test]
    async fn merging_keeps_every_use() {
        let (_directory, storage) = storage("key");
        for number in 0..40 {
            storage.put_uses("1", &uses(number)).await.unwrap();
        }
        storage.merge_uses("1").await.unwrap();
        assert_eq!(storage.list("uses".into()).await.unwrap().len(), 1);
        let all = Uses::from_iter((0..40).flat_map(uses));
        assert_eq!(storage.uses(&["1".into()]).await.unwrap(), all);
    }
}
