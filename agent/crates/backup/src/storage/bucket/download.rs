//! Joins a stored backup into a file.

use std::io::{self, Write};

use basic_sync::backup::{Frame, Sealer};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::index::Tag;
use super::{CONCURRENCY, Repository, Result, Summary};

impl Repository {
    /// Writes a backup file that is encrypted with the same key. `progress` gets the bytes so far, and their total.
    ///
    /// # Errors
    /// If the storage fails, or an object is missing or corrupt.
    pub async fn download(
        &self,
        name: &str,
        file: impl Write,
        progress: impl FnMut(u64, u64),
    ) -> Result<()> {
        self.download_frames(name, |_| true, file, progress).await
    }

    /// Like [`Self::download`], without the database and the files.
    ///
    /// # Errors
    /// If the storage fails, or an object is missing or corrupt.
    pub async fn download_documents(&self, name: &str, file: impl Write) -> Result<()> {
        let is_wanted = |tag: Tag| !Frame::is_app_data(&tag.0);
        self.download_frames(name, is_wanted, file, |_, _| {}).await
    }

    async fn download_frames(
        &self,
        name: &str,
        is_wanted: fn(Tag) -> bool,
        mut file: impl Write,
        mut progress: impl FnMut(u64, u64),
    ) -> Result<()> {
        let summary: Summary = self.get_json(&format!("backups/{name}")).await?;
        let mut index = self.index(&summary).await?;
        index.retain(|(tag, _)| is_wanted(*tag));
        let mut frames =
            stream::iter(index)
                .map(|(tag, id)| async move {
                    self.get(&id.object()).await.map(|chunk| tag.frame(chunk))
                })
                .buffered(CONCURRENCY);
        let sealer = Sealer::sealed(&self.login.given.file_key);
        let mut sealer = sealer.map_err(|error| io::Error::other(error.to_string()))?;
        let mut bytes = 0;
        file.write_all(&sealer.header())?;
        while let Some((kind, body)) = frames.try_next().await? {
            file.write_all(&sealer.frame(kind, &body).map_err(io::Error::other)?)?;
            bytes += body.len() as u64;
            progress(bytes.min(summary.bytes), summary.bytes);
        }
        Ok(())
    }
}
