//! Completes a listing that lags.
//!
//! Some providers, such as Tencent's COS, list an object only some time after its upload, although a GET finds it at
//! once. A deletion that took such a listing for complete would remove the chunks of a backup that it has not seen. So
//! before such an object is stored, its name is added to `recent/FOLDER`, which readers get by its name.
//!
//! One node at a time writes to each of these folders: the holder of the lock, or the writer.

use super::Bucket;
use crate::storage::{Error, Result};

/// The names that are kept for each folder. An older object is listed by then.
const NAMES_MAX: usize = 16;

impl Bucket {
    /// Call it before the object is stored.
    pub(in crate::storage) async fn announce(&self, folder: &str, name: &str) -> Result<()> {
        let mut names = self.announced(folder).await?;
        if names.iter().any(|known| known == name) {
            return Ok(());
        }
        names.insert(0, name.to_owned());
        names.truncate(NAMES_MAX);
        self.put_json(&format!("recent/{folder}"), &names).await
    }

    /// The names in a folder, with the announced objects that its listing lacks. They are sorted.
    pub(in crate::storage) async fn list_with_announced(
        &self,
        folder: &str,
    ) -> Result<Vec<String>> {
        let mut names = Vec::from_iter(self.list(folder).await?.into_keys());
        for name in self.announced(folder).await? {
            if !names.contains(&name) && self.find(&format!("{folder}/{name}")).await?.is_some() {
                names.push(name);
            }
        }
        names.sort();
        Ok(names)
    }

    async fn announced(&self, folder: &str) -> Result<Vec<String>> {
        let name = format!("recent/{folder}");
        let Some(object) = self.find(&name).await? else {
            return Ok(Vec::new());
        };
        // A corrupt list must not stop the backups for good. A wrong key is noticed at the listed objects.
        match self.keys().await?.objects.open(&name, &object.sealed) {
            Ok(json) => Ok(serde_json::from_slice(&json).unwrap_or_default()),
            Err(Error::Corrupt(_) | Error::WrongKey) => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }
}
