//! Stores snapshots of Redis beside the log, so that a recovery does not bring back a day-old queue.
//!
//! ```text
//! redis/NUMBER-PART   a compressed part of a snapshot
//! redis/NUMBER        a Snapshot in JSON. It is written last. The numbers only grow
//! ```
//!
//! Only the last two are kept. They are not in the chunk store, because a busy Redis changes most of its chunks.

use std::fs::File;
use std::future::pending;
use std::io::{self, Read as _, Seek as _, SeekFrom, Write};
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::time::Duration;

use basic_redis::Redis;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::{Continuous, Part, other};
use crate::storage::{Error, Result, Storage};

const PART_BYTES: usize = 4 << 20;
const LEVEL: i32 = 1;
/// The pause after a snapshot is this many times as long as it took, within the bounds below.
const PAUSE_FACTOR: u32 = 20;
const PAUSE_MIN: Duration = Duration::from_secs(30);
const PAUSE_MAX: Duration = Duration::from_secs(3600);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// An RDB file begins with its format's name and version, and ends with a checksum.
const MAGIC_BYTES: usize = 9;
const CHECKSUM_BYTES: u64 = 8;
const AUXILIARY_FIELD: u8 = 0xfa;

#[derive(Serialize, Deserialize)]
struct Snapshot {
    number: u64,
    parts: u64,
    /// When Redis was last seen to hold this.
    taken: Timestamp,
    /// The hash of its keys and values.
    hash: [u8; 32],
}

impl Continuous {
    pub(super) async fn keep_redis(&self) -> ! {
        let Some(redis) = &self.redis else {
            pending::<!>().await;
        };
        loop {
            let began = Instant::now();
            let error = self.store_redis(redis).await.err();
            let mut pause = (began.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX);
            if let Some(error) = &error {
                warn!(%error, "the continuous backup cannot store Redis");
                pause = RETRY_INTERVAL.max(began.elapsed());
            }
            self.note_lag(Part::Redis, error.map(|it| it.to_string()));
            sleep(pause).await;
        }
    }

    pub(super) async fn store_redis(&self, redis: &Redis) -> Result<()> {
        let _storing = self.storing_redis.lock().await;
        let taken = Timestamp::now();
        let file = Arc::new(redis.snapshot().await.map_err(other)?);
        let hashed = file.clone();
        let hashing = spawn_blocking(move || hash(&hashed));
        let hash = hashing.await.map_err(io::Error::from)??;
        let storage = self.place.access.open().await?;
        let mut names = storage.list_with_announced("redis").await?;
        let last = match storage.last_snapshot(&names).await {
            Err(Error::Corrupt(_)) => None,
            last => last?,
        };
        let previous = last.as_ref().map_or(0, |last| last.number);
        let is_whole = |it: &Snapshot| {
            let count = names.iter().filter(|name| number_of(name) == it.number);
            count.count() as u64 > it.parts
        };
        if let Some(last) = last.filter(|last| last.hash == hash && is_whole(last)) {
            return storage.put_snapshot(&Snapshot { taken, ..last }).await;
        }
        let number = names.iter().map(|name| number_of(name)).max().unwrap_or(0) + 1;
        let parts = file.metadata()?.len().div_ceil(PART_BYTES as u64);
        for part in 0..parts {
            let file = file.clone();
            let packing = spawn_blocking(move || pack(&file, part));
            let packed = packing.await.map_err(io::Error::from)??;
            storage.put(part_name(number, part), packed).await?;
        }
        let snapshot = Snapshot {
            number,
            parts,
            taken,
            hash,
        };
        storage.put_snapshot(&snapshot).await?;
        // A recovery may be reading the previous one.
        names.retain(|name| number_of(name) != previous);
        storage.delete_all("redis", names).await
    }
}

impl Storage {
    /// Writes the newest snapshot of Redis, and returns its time. `None` if there is none.
    pub(crate) async fn download_redis(&self, mut to: impl Write) -> Result<Option<Timestamp>> {
        let names = self.list_with_announced("redis").await?;
        let Some(snapshot) = self.last_snapshot(&names).await? else {
            return Ok(None);
        };
        for part in 0..snapshot.parts {
            let name = part_name(snapshot.number, part);
            let packed = self.get(name.clone()).await?;
            let content = zstd::bulk::decompress(&packed, PART_BYTES);
            to.write_all(&content.map_err(|_| Error::Corrupt(name))?)?;
        }
        Ok(Some(snapshot.taken))
    }

    async fn last_snapshot(&self, names: &[String]) -> Result<Option<Snapshot>> {
        let Some(name) = names.iter().rfind(|name| !name.contains('-')) else {
            return Ok(None);
        };
        self.get_json(format!("redis/{name}")).await
    }

    async fn put_snapshot(&self, snapshot: &Snapshot) -> Result<()> {
        let json = serde_json::to_vec(snapshot).map_err(io::Error::from)?;
        let name = format!("{:013}", snapshot.number);
        self.put_announced("redis", &name, json).await
    }
}

fn part_name(number: u64, part: u64) -> String {
    format!("redis/{number:013}-{part}")
}

fn number_of(name: &str) -> u64 {
    let number = name.split('-').next().and_then(|it| it.parse().ok());
    number.unwrap_or(0)
}

fn pack(mut file: &File, part: u64) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    file.seek(SeekFrom::Start(part * PART_BYTES as u64))?;
    file.take(PART_BYTES as u64).read_to_end(&mut content)?;
    zstd::bulk::compress(&content, LEVEL)
}

/// It leaves out the first fields and the checksum, which differ in every snapshot.
fn hash(mut file: &File) -> io::Result<[u8; 32]> {
    let mut head = [0; 4096];
    let length = file.read_at(&mut head, 0)?;
    let start = data_start(&head[..length]) as u64;
    let length = (file.metadata()?.len()).saturating_sub(start + CHECKSUM_BYTES);
    file.seek(SeekFrom::Start(start))?;
    let mut hasher = blake3::Hasher::new();
    io::copy(&mut file.take(length), &mut hasher)?;
    Ok(hasher.finalize().into())
}

/// Where the auxiliary fields end, as far as they are understood. Each is a name and a value.
fn data_start(head: &[u8]) -> usize {
    let after_string = |at: usize| match *head.get(at)? {
        length @ 0..0x40 => Some(at + 1 + usize::from(length)),
        // An integer of 1, 2 or 4 bytes.
        width @ 0xc0..=0xc2 => Some(at + 1 + (1 << (width - 0xc0))),
        _ => None,
    };
    let mut at = MAGIC_BYTES;
    while head.get(at) == Some(&AUXILIARY_FIELD)
        && let Some(next) = after_string(at + 1).and_then(after_string)
    {
        at = next;
    }
    at
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash_of(time: u8, value: u8) -> [u8; 32] {
        let mut file = tempfile::tempfile().unwrap();
        let fields = b"REDIS0011\xfa\x09redis-ver\x057.2.0\xfa\x05ctime\xc2";
        let data = [0xfe, 0, 0, 1, b'k', 1, value, 0xff];
        let content = [&fields[..], &[time; 4], &data, &[time; 8]].concat();
        file.write_all(&content).unwrap();
        hash(&file).unwrap()
    }

    #[test]
    fn snapshots_differ_only_if_their_data_does() {
        assert_eq!(hash_of(1, b'a'), hash_of(2, b'a'));
        assert_ne!(hash_of(1, b'a'), hash_of(1, b'b'));
    }
}
