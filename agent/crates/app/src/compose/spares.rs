//! Keeps a standby able to start the project's containers after a clean-up.
//!
//! A standby has no container that uses the app's volumes and images, so `docker system prune --all --volumes` deletes
//! them. The replication copies a volume's files again, but knows neither the volume nor the owner of its top directory.
//! An image cannot simply be pulled again: it may have been built here, and its tag may name another version by now.
//! The exception is an image that is named by its digest. A pull gives the same one, and an archive would lose its name.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use basic_os::atomic;
use basic_os::paths::{self, Intent};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::timeout;
use tracing::{info, warn};

use crate::compose::Compose;
use crate::compose::engine::{DatedVolume, ImageDetails, PROJECT_LABEL};

/// In the data directory.
const OWNERS_FILE: &str = "volume-owners.json";
const ARCHIVES_DIRECTORY: &str = "spare-images";
/// How long the engine may take to save or load one image.
pub(crate) const TRANSFER_TIMEOUT: Duration = Duration::from_secs(1800);
/// How long to wait after a pull has failed. Registries limit the rate of requests.
const PULL_BACKOFF: Duration = Duration::from_secs(300);
/// An archive must leave this much free space for the node's data.
const RESERVE_BYTES: u64 = 1 << 30;

/// The top directory of a volume, as it was last seen.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Ownership {
    /// A volume with another time has been created anew.
    created_at: String,
    user: u32,
    group: u32,
    mode: u32,
}

impl Compose {
    /// Notes the owners of the services' volumes, and gives a volume that was deleted its former owner again.
    pub async fn keep_volumes(&self) -> io::Result<()> {
        let _turn = self.volumes_turn.lock().await;
        let project = self.project().await?;
        let file = self.data_dir.join(OWNERS_FILE);
        let known: BTreeMap<String, Ownership> = match paths::if_present(paths::read(&file))? {
            Some(text) => serde_json::from_slice(&text).map_err(|error| {
                io::Error::other(format!(
                    "{} is corrupt, so delete it: {error}",
                    file.display()
                ))
            })?,
            None => BTreeMap::new(),
        };
        let services = self
            .managed
            .iter()
            .filter_map(|name| project.services.get(name));
        let keys = BTreeSet::from_iter(
            services
                .flat_map(|service| &service.volumes)
                .map(|mount| &mount.source),
        );
        let mut seen = BTreeMap::new();
        for (key, definition) in project.volumes.iter().filter(|(key, _)| keys.contains(key)) {
            let name = &definition.name;
            let former = known.get(name);
            let dated = match self.engine.dated_volume(name).await? {
                Some(dated) => dated,
                None if former.is_some() && definition.is_plain() => {
                    let labels =
                        json!({ PROJECT_LABEL: project.name, "com.docker.compose.volume": key });
                    self.engine.create_volume(name, labels).await?
                }
                None => continue,
            };
            if !dated.volume.is_plain() {
                continue;
            }
            if let Some(former) = former.filter(|former| former.created_at != dated.created_at) {
                warn!(volume = name, "restoring the owner of a deleted volume");
                former.apply(&dated.volume.mountpoint)?;
            }
            seen.insert(name.clone(), Ownership::of(dated)?);
        }
        if seen != known {
            atomic::replace(&file, &serde_json::to_vec(&seen)?)?;
        }
        Ok(())
    }

    /// Saves the images of the services that do not run here, loads those that were deleted, and drops outdated archives.
    pub async fn keep_images(&self) -> io::Result<()> {
        self.check_deployed()?;
        let project = self.project().await?;
        let mut current = BTreeSet::new();
        let mut outcome = Ok(());
        for (name, service) in &project.services {
            if !self.managed.contains(name) {
                continue;
            }
            let image = self.image_of(&project, service);
            if is_pinned(&image) {
                self.pull_if_missing(name, &image).await?;
                continue;
            }
            let Some(details) = self.restore_image(&image).await? else {
                continue;
            };
            let archive = self.archive_of(&image, &details);
            let is_idle = !self.placed.lock().contains(name);
            if current.insert(archive.clone()) && is_idle && !is_complete(&archive)? {
                // The outdated archives below may be what fills the disk.
                outcome = outcome.and(self.save_image(&image, &archive).await);
            }
        }
        let _turn = self.images_turn.lock().await;
        for archive in self
            .archives()?
            .iter()
            .filter(|archive| !current.contains(*archive))
        {
            fs::remove_file(archive)?;
        }
        outcome
    }

    /// Loads an image from its archive if the engine lacks it. `None` if this host has neither.
    pub async fn restore_image(&self, image: &str) -> io::Result<Option<ImageDetails>> {
        if let Some(details) = self.engine.image(image).await? {
            return Ok(Some(details));
        }
        let _turn = self.images_turn.lock().await;
        let prefix = digest(image);
        let is_its = |path: &PathBuf| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            name.starts_with(&prefix) && name.ends_with(".tar")
        };
        // Another task may have loaded it meanwhile.
        if !is_pinned(image)
            && self.engine.image(image).await?.is_none()
            && let Some(archive) = self.archives()?.into_iter().find(is_its)
            && is_complete(&archive)?
        {
            warn!(image, "loading an image that was deleted");
            let archive = tokio::fs::File::open(archive).await?;
            timeout(TRANSFER_TIMEOUT, self.engine.load_images(archive)).await??;
            let failed =
                || io::Error::other(format!("the engine has not loaded the image {image}"));
            return self.engine.image(image).await?.ok_or_else(failed).map(Some);
        }
        self.engine.image(image).await
    }

    /// An image that stays missing has a finding of its own, so a failed pull is only logged.
    async fn pull_if_missing(&self, service: &str, image: &str) -> io::Result<()> {
        let failed_at = self.failed_pulls.lock().get(service).copied();
        if failed_at.is_some_and(|time| time.elapsed() < PULL_BACKOFF)
            || self.engine.image(image).await?.is_some()
        {
            return Ok(());
        }
        info!(image, "pulling an image that this host lacks");
        if let Err(error) = self.run(false, &["pull", "--quiet", service]).await {
            warn!(%error, image, "cannot pull an image");
            self.failed_pulls
                .lock()
                .insert(service.to_owned(), Instant::now());
        }
        Ok(())
    }

    async fn save_image(&self, image: &str, archive: &Path) -> io::Result<()> {
        let bytes = self.engine.image_size(image).await?;
        let directory = atomic::directory_of(archive);
        paths::create_dir_all(directory, 0o700)?;
        let space = rustix::fs::statvfs(directory)?;
        if space.f_bavail.saturating_mul(space.f_frsize) < bytes.saturating_add(RESERVE_BYTES) {
            let place = directory.display();
            let message = format!("{place} lacks the free space for a copy of the image {image}");
            return Err(io::Error::new(io::ErrorKind::StorageFull, message));
        }
        info!(image, "saving a copy of an image");
        let draft = atomic::draft(&archive.with_added_extension("new"))?;
        let mut file = tokio::fs::File::from_std(draft.as_file().try_clone()?);
        self.engine.export_image(image, &mut file).await?;
        file.sync_all().await?;
        atomic::persist(draft, archive)
    }

    /// The name tells both the image's name and its content, because a tag can move.
    fn archive_of(&self, image: &str, details: &ImageDetails) -> PathBuf {
        let name = format!("{}-{}.tar", digest(image), digest(&details.id));
        self.data_dir.join(ARCHIVES_DIRECTORY).join(name)
    }

    fn archives(&self) -> io::Result<Vec<PathBuf>> {
        let directory = self.data_dir.join(ARCHIVES_DIRECTORY);
        let names = paths::if_present(paths::names(&directory))?;
        let names = names.into_iter().flatten();
        Ok(names.map(|name| directory.join(name)).collect())
    }
}

impl Ownership {
    fn of(dated: DatedVolume) -> io::Result<Self> {
        let metadata = paths::metadata(&dated.volume.mountpoint)?;
        Ok(Self {
            created_at: dated.created_at,
            user: metadata.uid(),
            group: metadata.gid(),
            mode: metadata.mode() & 0o7777,
        })
    }

    fn apply(&self, path: &Path) -> io::Result<()> {
        let directory = paths::directory(path, Intent::Write)?;
        chown(directory.pinned(), Some(self.user), Some(self.group))?;
        fs::set_permissions(directory.pinned(), Permissions::from_mode(self.mode))
    }
}

fn digest(text: &str) -> String {
    blake3::hash(text.as_bytes()).to_hex()[..16].to_owned()
}

/// Whether an image is named by its digest.
fn is_pinned(image: &str) -> bool {
    image.contains('@')
}

/// Whether an archive exists, and ends with the two empty blocks of a tar file. Earlier releases wrote it under its final
/// name, so a crash may have left a part of one.
fn is_complete(archive: &Path) -> io::Result<bool> {
    const BLOCK_BYTES: u64 = 512;

    let Some(file) = paths::if_present(paths::open(archive))? else {
        return Ok(false);
    };
    let length = file.metadata()?.len();
    if length <= 2 * BLOCK_BYTES || !length.is_multiple_of(BLOCK_BYTES) {
        return Ok(false);
    }
    let mut end = [0; 1024];
    file.read_exact_at(&mut end, length - 2 * BLOCK_BYTES)?;
    Ok(end.iter().all(|byte| *byte == 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_archive_that_was_cut_short_counts_as_missing() {
        let directory = tempfile::tempdir().unwrap();
        let archive = directory.path().join("image.tar");
        assert!(!is_complete(&archive).unwrap());
        let whole = [[1; 1024], [1; 1024], [0; 1024]].concat();
        for length in [0, 700, 2048, 2560, whole.len()] {
            fs::write(&archive, &whole[..length]).unwrap();
            assert_eq!(is_complete(&archive).unwrap(), length == whole.len());
        }
    }
}
