//! The images of a Compose project in a snapshot.
//!
//! Pulled images are copied like built ones, because their tags may name other versions by now. Each is the engine's own
//! archive, cut so that every large layer is an object by itself. A new build therefore costs only its changed layers.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, Read, Seek as _};
use std::path::{Path, PathBuf};

use basic_agent_app::compose::Compose;
use basic_agent_app::compose::engine::Engine;
use serde::{Deserialize, Serialize};

use super::{Batch, Blob, Store, disk};
use crate::error::{Error, Result, about};

const BLOCK_BYTES: u64 = 512;
const LARGE_BYTES: u64 = 1 << 20;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Images {
    /// The engine's socket.
    pub engine: PathBuf,
    by_name: BTreeMap<String, Image>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Image {
    version: String,
    /// Joined, they are its archive.
    pieces: Vec<Blob>,
}

/// The version of each image that the project names. It is `None` if this host lacks the image.
pub(crate) async fn image_versions(
    compose: &Compose,
) -> io::Result<BTreeMap<String, Option<String>>> {
    let project = compose.project().await?;
    let mut versions = BTreeMap::new();
    for service in project.services.values() {
        for name in [service.image.clone(), compose.image_of(&project, service)] {
            // An archive would lose a digest in the name, and a pull gives every host the same image.
            if !name.contains('@') && !versions.contains_key(&name) {
                let version = compose.engine.image_version(&name).await?;
                versions.insert(name, version);
            }
        }
    }
    Ok(versions)
}

impl Images {
    /// Stores the images that have changed since `previous`. One that was deleted here stays as it was.
    pub(super) fn capture(
        store: &Store,
        compose: &Compose,
        previous: Option<&Self>,
    ) -> Result<Self> {
        let mut by_name = BTreeMap::new();
        for (name, version) in ask_engine(image_versions(compose))? {
            let known = previous.and_then(|images| images.by_name.get(&name));
            let known =
                known.filter(|image| version.as_ref().is_none_or(|own| *own == image.version));
            let image = match (known, version) {
                (Some(known), _) if store.missing(known.pieces.clone())?.is_empty() => {
                    known.clone()
                }
                (_, Some(version)) => Image::save(store, &compose.engine, &name, version)?,
                (_, None) => continue,
            };
            by_name.insert(name, image);
        }
        let engine = compose.engine.socket().to_owned();
        Ok(Self { engine, by_name })
    }

    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.by_name.keys().map(String::as_str)
    }

    /// The names under which this host has another image, or none.
    pub(crate) fn differing(&self) -> Result<Vec<&str>> {
        let engine = Engine::at(&self.engine);
        let mut names = Vec::new();
        for (name, image) in &self.by_name {
            if ask_engine(engine.image_version(name))?.as_ref() != Some(&image.version) {
                names.push(name.as_str());
            }
        }
        Ok(names)
    }

    /// Gives this host's engine the images. Running containers keep theirs.
    pub fn load(&self, store: &Store) -> Result<()> {
        let engine = Engine::at(&self.engine);
        for name in self.differing()? {
            let image = &self.by_name[name];
            let mut archive =
                scratch_file(store, image.pieces.iter().map(|piece| piece.size).sum())?;
            for piece in &image.pieces {
                store.copy_to(*piece, &mut archive)?;
            }
            archive.rewind().map_err(about(store.directory()))?;
            ask_engine(engine.replace_image(name, archive.into()))?;
            image.confirm(&engine, name)?;
        }
        Ok(())
    }

    pub(super) fn blobs(&self) -> impl Iterator<Item = Blob> {
        self.by_name
            .values()
            .flat_map(|image| &image.pieces)
            .copied()
    }
}

impl Image {
    fn save(store: &Store, engine: &Engine, name: &str, version: String) -> Result<Self> {
        let mut archive = scratch_file(store, ask_engine(engine.image_size(name))?)?;
        ask_engine(async {
            engine
                .export_image(name, &mut archive.try_clone()?.into())
                .await?;
            archive.rewind()
        })?;
        let pieces = cut(BufReader::new(archive), store)?;
        let image = Self { version, pieces };
        image.confirm(engine, name)?;
        Ok(image)
    }

    /// A build may have replaced the image meanwhile, and the engine reports a failed load with the status 200.
    fn confirm(&self, engine: &Engine, name: &str) -> Result<()> {
        if ask_engine(engine.image_version(name))?.as_ref() != Some(&self.version) {
            return Err(Error::ImageDiffers(name.to_owned()));
        }
        Ok(())
    }
}

/// Stores a tar archive. A header that is misread only moves a cut, and the pieces still join to the same bytes.
fn cut(mut archive: impl Read, store: &Store) -> Result<Vec<Blob>> {
    let mut batch = Batch::new(store)?;
    let mut pieces = Vec::new();
    let mut copy = |batch: &mut Batch, size: u64| {
        let mut bytes = Vec::new();
        (&mut archive)
            .take(size)
            .read_to_end(&mut bytes)
            .map_err(about(store.directory()))?;
        batch.write(&bytes).map(|()| bytes)
    };
    while let header @ [_, ..] = &copy(&mut batch, BLOCK_BYTES)?[..] {
        let mut rest = member_size(header)
            .unwrap_or(0)
            .next_multiple_of(BLOCK_BYTES);
        let is_large = rest >= LARGE_BYTES;
        if is_large {
            pieces.push(batch.finish()?);
        }
        while let copied @ 1.. = copy(&mut batch, rest.min(LARGE_BYTES))?.len() {
            rest -= copied as u64;
        }
        if is_large {
            pieces.push(batch.finish()?);
        }
    }
    pieces.push(batch.finish()?);
    batch.commit()?;
    Ok(pieces)
}

/// A header has the size in eleven octal digits.
fn member_size(header: &[u8]) -> Option<u64> {
    u64::from_str_radix(str::from_utf8(header.get(124..135)?).ok()?, 8).ok()
}

/// The engine or the store needs as much space again.
fn scratch_file(store: &Store, bytes: u64) -> Result<File> {
    let directory: &Path = store.directory();
    disk::require_space(store.create()?, directory, 2 * bytes)?;
    tempfile::tempfile_in(directory).map_err(about(directory))
}

/// The engine's client is asynchronous, and the helper has no runtime.
pub(super) fn ask_engine<T>(request: impl Future<Output = io::Result<T>>) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime
        .and_then(|runtime| runtime.block_on(request))
        .map_err(Error::Engine)
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    fn member(size: usize) -> Vec<u8> {
        let mut bytes = vec![7; 512 + size.next_multiple_of(512)];
        bytes[124..135].copy_from_slice(format!("{size:011o}").as_bytes());
        bytes
    }

    #[test]
    fn two_builds_share_a_large_layer_and_any_archive_joins_again() {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::at(directory.path().to_owned());
        let round_trip = |archive: &[u8]| {
            let pieces = cut(archive, &store).unwrap();
            let mut joined = Vec::new();
            for piece in &pieces {
                store.copy_to(*piece, &mut joined).unwrap();
            }
            assert!(joined == archive);
            pieces
        };
        let build = |small| [member(small), member(1_500_000), member(0)].concat();
        let (first, second) = (round_trip(&build(10)), round_trip(&build(900)));
        assert!(first[0] != second[0] && first[1] == second[1] && first[1].size > LARGE_BYTES);
        let mut rng = StdRng::seed_from_u64(1);
        for _ in 0..30 {
            let mut damaged = build(10);
            damaged[rng.random_range(124..136)] = rng.random_range(b'+'..b'A');
            round_trip(&damaged[..rng.random_range(0..3000)]);
        }
    }
}
