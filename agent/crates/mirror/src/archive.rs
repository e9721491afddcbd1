//! A blueprint in a backup place, so that a recovery can begin with an empty host.
//!
//! A version is the blueprint and a list of volumes, in JSON. A volume is stored in compressed parts, `CHAIN.VOLUME.NUMBER`.
//! A volume is objects in a row: each a digest (32 bytes), a size (8) and the content. A version adds one volume with what
//! its predecessor lacks. The first version of a chain has everything, so older chains can be deleted whole. Code has
//! many small files, and the chunk store would cost a request for each.

use std::collections::BTreeSet;
use std::io::{self, BufRead, Read, Write};
use std::time::{Duration, SystemTime};

use basic_agent_cluster::backups::archive::{Archive, ArchiveError};
use basic_agent_cluster::console::Console;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tracing::info;

use crate::blueprint::Blueprint;
use crate::snapshot::{Batch, Blob, Digest, Index, Store};

type Result<T> = std::result::Result<T, ArchiveError>;

const PART_BYTES: usize = 4 << 20;
const VOLUMES_MAX: usize = 2000;
/// A chain may grow by as much as its first volume has, or by this much.
const GROWTH_MIN: u64 = 64 << 20;

#[derive(Serialize, Deserialize)]
struct Version {
    blueprint: Blueprint,
    /// Later chains have greater numbers.
    chain: u64,
    volumes: Vec<Volume>,
}

#[derive(Serialize, Deserialize)]
struct Volume {
    /// It is random, so that a writer that is cut off overwrites nothing.
    id: u64,
    parts: u32,
    bytes: u64,
}

/// Cuts a volume into parts.
struct Cutter {
    part: Vec<u8>,
    parts: mpsc::Sender<Vec<u8>>,
}

/// Joins them again.
struct Joiner {
    part: io::Cursor<Vec<u8>>,
    parts: mpsc::Receiver<Vec<u8>>,
}

/// Copies the files of the wanted blueprint into a store. `None` if there is none.
pub async fn fetch(
    archive: &dyn Archive,
    store: &Store,
    output: &mut dyn Console,
) -> Result<Option<Blueprint>> {
    let mut stored = archive.version().await?;
    if stored.is_none() {
        stored = archive.oldest_version().await?;
        if stored.is_some() {
            output.remark("warning: the backup has no code and settings from before the time of its data, so the oldest ones are used");
        }
    }
    let Some(version) = parse(stored)? else {
        return Ok(None);
    };
    complete(archive, store, version, output).await.map(Some)
}

/// A standby site lacks only the newest volumes, so they are read from the end, in growing groups.
async fn complete(
    archive: &dyn Archive,
    store: &Store,
    version: Version,
    output: &mut dyn Console,
) -> Result<Blueprint> {
    let mut unread = &version.volumes[..];
    while contents(store, &version.blueprint).await?.is_none() {
        if unread.is_empty() {
            return Err(io::Error::other("the backup lacks files of the mirror").into());
        }
        let count = (version.volumes.len() - unread.len()).max(1);
        let (older, newer) = unread.split_at(unread.len().saturating_sub(count));
        fetch_volumes(archive, store, version.chain, newer, output).await?;
        unread = older;
    }
    Ok(version.blueprint)
}

async fn fetch_volumes(
    archive: &dyn Archive,
    store: &Store,
    chain: u64,
    volumes: &[Volume],
    output: &mut dyn Console,
) -> Result<()> {
    let (sender, parts) = mpsc::channel(1);
    let target = store.clone();
    let unpacking = spawn_blocking(move || {
        unpack(
            Joiner {
                part: io::Cursor::default(),
                parts,
            },
            &target,
        )
    });
    let total = volumes.iter().map(|volume| volume.bytes).sum();
    let mut done = 0;
    for name in Vec::from_iter(
        volumes
            .iter()
            .flat_map(|volume| (0..volume.parts).map(|number| part_name(chain, volume.id, number))),
    ) {
        let part = archive.get(&name).await?;
        done += part.len() as u64;
        output.progress("copying", done, Some(total));
        // The unpacking has failed then, and says why.
        if sender.send(part).await.is_err() {
            break;
        }
    }
    drop(sender);
    output.end_progress();
    Ok(unpacking.await.map_err(io::Error::from)??)
}

pub(crate) async fn put(
    archive: &dyn Archive,
    store: &Store,
    blueprint: Blueprint,
    retention: Duration,
) -> Result<()> {
    let last = match archive.version().await {
        Err(ArchiveError::Undecryptable(_)) => None,
        last => parse(last?)?,
    };
    if last
        .as_ref()
        .is_some_and(|last| last.blueprint == blueprint)
    {
        return Ok(());
    }
    let mut blobs = contents(store, &blueprint)
        .await?
        .ok_or_else(|| io::Error::other("this host lacks files of its snapshot"))?;
    let chain = basic_agent_types::millis(SystemTime::now())
        .max(last.as_ref().map_or(0, |last| last.chain + 1));
    let mut version = Version {
        blueprint,
        chain,
        volumes: Vec::new(),
    };
    if let Some(last) = last.filter(Version::may_grow)
        && let Some(stored) = contents_of(store, vec![last.blueprint.trees]).await?
    {
        blobs.retain(|blob| !stored.contains(blob));
        version.chain = last.chain;
        version.volumes = last.volumes;
    }
    version
        .volumes
        .push(put_volume(archive, version.chain, store.clone(), blobs).await?);
    archive
        .add_version(
            serde_json::to_vec(&version).map_err(io::Error::from)?,
            retention,
        )
        .await?;
    info!(snapshot = %version.blueprint.trees.digest, "the mirror is stored with the backups");
    if let Err(error) = delete_expired_chains(archive, version.chain).await {
        // Credentials that cannot delete are reported for the backups.
        tracing::debug!(%error, "the mirror's expired parts are not deleted");
    }
    Ok(())
}

async fn put_volume(
    archive: &dyn Archive,
    chain: u64,
    store: Store,
    blobs: BTreeSet<Blob>,
) -> Result<Volume> {
    let (parts, mut receiver) = mpsc::channel(1);
    let packing = spawn_blocking(move || {
        let mut cutter = Cutter {
            part: Vec::new(),
            parts,
        };
        for blob in blobs {
            cutter.write_all(&blob.digest.0)?;
            cutter.write_all(&blob.size.to_be_bytes())?;
            store.copy_to(blob, &mut cutter).map_err(io::Error::other)?;
        }
        cutter.flush()
    });
    let mut volume = Volume {
        id: rand::random(),
        parts: 0,
        bytes: 0,
    };
    while let Some(part) = receiver.recv().await {
        volume.bytes += part.len() as u64;
        archive
            .put(&part_name(chain, volume.id, volume.parts), part)
            .await?;
        volume.parts += 1;
    }
    packing.await.map_err(io::Error::from)??;
    Ok(volume)
}

async fn delete_expired_chains(archive: &dyn Archive, current: u64) -> Result<()> {
    let Some(oldest) = parse(archive.oldest_version().await?)? else {
        return Ok(());
    };
    for name in archive.parts().await? {
        if name
            .split('.')
            .next()
            .and_then(|chain| chain.parse::<u64>().ok())
            .is_some_and(|chain| chain < oldest.chain.min(current))
        {
            archive.delete(&name).await?;
        }
    }
    Ok(())
}

impl Version {
    fn may_grow(&self) -> bool {
        self.volumes.split_first().is_some_and(|(first, later)| {
            later.len() < VOLUMES_MAX
                && later.iter().map(|volume| volume.bytes).sum::<u64>()
                    < first.bytes.max(GROWTH_MIN)
        })
    }
}

impl Write for Cutter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.part.len() == PART_BYTES {
            self.flush()?;
        }
        self.part
            .write(&bytes[..bytes.len().min(PART_BYTES - self.part.len())])
    }

    fn flush(&mut self) -> io::Result<()> {
        let part = zstd::bulk::compress(
            &std::mem::take(&mut self.part),
            zstd::DEFAULT_COMPRESSION_LEVEL,
        )?;
        self.parts
            .blocking_send(part)
            .map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

impl Read for Joiner {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.part.fill_buf()?.is_empty()
            && let Some(part) = self.parts.blocking_recv()
        {
            self.part = io::Cursor::new(zstd::bulk::decompress(&part, PART_BYTES)?);
        }
        self.part.read(buffer)
    }
}

fn unpack(volumes: Joiner, store: &Store) -> io::Result<()> {
    let mut input = io::BufReader::with_capacity(1 << 18, volumes);
    let mut batch = Batch::new(store).map_err(io::Error::other)?;
    while !input.fill_buf()?.is_empty() {
        let mut digest = [0; 32];
        let mut size = [0; 8];
        input.read_exact(&mut digest)?;
        input.read_exact(&mut size)?;
        let blob = Blob {
            digest: Digest(digest),
            size: u64::from_be_bytes(size),
        };
        let mut content = (&mut input).take(blob.size);
        while let bytes @ [_, ..] = content.fill_buf()? {
            let length = bytes.len();
            batch.write(bytes).map_err(io::Error::other)?;
            content.consume(length);
        }
        batch.finish_as(blob).map_err(io::Error::other)?;
    }
    batch.commit().map_err(io::Error::other)
}

/// All objects of a blueprint. `None` unless the store has every one.
async fn contents(store: &Store, blueprint: &Blueprint) -> io::Result<Option<BTreeSet<Blob>>> {
    contents_of(store, blueprint.indexes().into()).await
}

async fn contents_of(store: &Store, indexes: Vec<Blob>) -> io::Result<Option<BTreeSet<Blob>>> {
    let store = store.clone();
    let reading = spawn_blocking(move || {
        let mut blobs = BTreeSet::from_iter(indexes.iter().copied());
        for index in indexes {
            if store.has(index)? {
                blobs.append(&mut Index::blobs_of(&store, index)?);
            }
        }
        store
            .missing(blobs.iter().copied())
            .map(|missing| missing.is_empty().then_some(blobs))
    });
    reading.await?.map_err(io::Error::other)
}

fn parse(json: Option<Vec<u8>>) -> io::Result<Option<Version>> {
    Ok(json.map(|json| serde_json::from_slice(&json)).transpose()?)
}

fn part_name(chain: u64, volume: u64, number: u32) -> String {
    format!("{chain:013}.{volume:016x}.{number}")
}

#[cfg(test)]
mod tests {
    use basic_agent_backup::mirror::StoredArchive;
    use basic_agent_backup::storage::{Location, Storage};
    use basic_agent_cluster::console::Unwatched;
    use serde_json::json;

    use super::*;

    fn blueprint(store: &Store, files: &[&[u8]]) -> Blueprint {
        let mut batch = Batch::new(store).unwrap();
        let mut index = |files: &[&[u8]]| {
            let entry = |content: &&[u8]| {
                json!(["/a", {"content": {"file": {"blob": batch.add_bytes(content).unwrap(), "modified": 0}}, "owner": {"user": "a", "group": "a"}, "mode": 0}]).to_string() + "\n"
            };
            let text = format!("{{}}\n{}", String::from_iter(files.iter().map(entry)));
            batch
                .add_bytes(&zstd::bulk::compress(text.as_bytes(), 1).unwrap())
                .unwrap()
        };
        let blueprint = json!({"description": {}, "users": {}, "groups": {}, "enabled": [], "trees": index(files), "package_sources": index(&[]), "server_settings": index(&[]), "directories": index(&[])});
        batch.commit().unwrap();
        serde_json::from_value(blueprint).unwrap()
    }

    #[tokio::test]
    async fn a_version_adds_only_its_new_files_and_comes_back_whole_or_fails() {
        let top = tempfile::tempdir().unwrap();
        std::fs::write(top.path().join(".basic-agent"), "").unwrap();
        let archive = StoredArchive::of_writer(
            Storage::open(
                &Location::Directory(top.path().to_owned()),
                &Default::default(),
            )
            .unwrap(),
        );
        let [own, new, other] =
            ["own", "new", "other"].map(|name| Store::at(top.path().join(name)));
        let large = vec![1; 2 * PART_BYTES];
        let first = blueprint(&own, &[&large, b"", b"one"]);
        let second = blueprint(&own, &[&large, b"", b"two"]);
        for blueprint in [&first, &second, &second] {
            put(&archive, &own, blueprint.clone(), Duration::ZERO)
                .await
                .unwrap();
        }
        let parts = archive.parts().await.unwrap();
        assert_eq!(parts.len(), 3 + 1);
        assert_eq!(
            fetch(&archive, &new, &mut Unwatched).await.unwrap(),
            Some(second)
        );
        archive.delete(&parts[0]).await.unwrap();
        assert!(matches!(
            fetch(&archive, &other, &mut Unwatched).await,
            Err(ArchiveError::Missing(_))
        ));
    }
}
