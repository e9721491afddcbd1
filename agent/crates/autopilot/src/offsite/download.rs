//! Joins a stored backup into a file.

use std::io::{self, Write};

use basic_sync::backup::Sealer;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::{CONCURRENCY, Repository, Result, Summary};

impl Repository {
    /// Writes a backup file that is encrypted with the same key. `progress` gets the bytes so far, and their total.
    ///
    /// # Errors
    /// If the storage fails, or an object is missing or corrupt.
    pub async fn download(
        &self,
        name: &str,
        mut file: impl Write,
        mut progress: impl FnMut(u64, u64),
    ) -> Result<()> {
        let summary: Summary = self.get_json(&format!("backups/{name}")).await?;
        let mut frames =
            stream::iter(self.index(&summary).await?)
                .map(|(tag, id)| async move {
                    self.get(&id.object()).await.map(|chunk| tag.frame(chunk))
                })
                .buffered(CONCURRENCY);
        let sealer = Sealer::sealed(&self.cipher.file_key);
        let (mut sealer, mut bytes) = (
            sealer.map_err(|error| io::Error::other(error.to_string()))?,
            0,
        );
        file.write_all(&sealer.header())?;
        while let Some((kind, body)) = frames.try_next().await? {
            file.write_all(&sealer.frame(kind, &body).map_err(io::Error::other)?)?;
            bytes += body.len() as u64;
            progress(bytes.min(summary.bytes), summary.bytes);
        }
        Ok(())
    }
}
