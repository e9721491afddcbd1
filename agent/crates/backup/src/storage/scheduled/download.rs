//! Joins a stored backup into a file.

use std::io::{self, Write};

use basic_sync::backup::{Frame, Sealer};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::{CONCURRENCY, Error, Result, Storage, Summary};
use crate::storage::Parts;

impl Storage {
    /// Writes a backup file that is encrypted with the same key. `progress` gets the bytes so far, and their total.
    pub(in crate::storage) async fn download(
        &self,
        name: &str,
        parts: Parts,
        mut file: impl Write,
        mut progress: impl FnMut(u64, u64),
    ) -> Result<()> {
        let summary: Summary = self.get_json(format!("backups/{name}")).await?;
        let mut index = self.index(&summary).await?;
        if let Parts::Documents = parts {
            index.retain(|(tag, _)| !Frame::is_app_data(&tag.0));
        }
        let mut frames =
            stream::iter(index)
                .map(|(tag, id)| async move {
                    self.get(id.object()).await.map(|chunk| tag.frame(chunk))
                })
                .buffered(CONCURRENCY);
        let keys = self.keys().await?.ok_or(Error::Unset("key_file"))?;
        let sealer = Sealer::sealed(&keys.given.file_key);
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
