//! Copies an image from one host's engine to another's.

use std::io;

use http::Method;
use http_body_util::BodyExt as _;
use serde_json::Value;
use tokio::fs::File;
use tokio::io::AsyncWriteExt as _;
use tokio::time::timeout;
use tracing::debug;

use crate::compose::engine::{Engine, optional};
use crate::compose::spares::TRANSFER_TIMEOUT;

/// What makes an image. Its id is left out, because that depends on how the engine stores images.
const IDENTITY: [&str; 5] = [
    "/RootFS/Layers",
    "/Created",
    "/Config/Entrypoint",
    "/Config/Cmd",
    "/Config/Env",
];

impl Engine {
    /// A hash that is the same on every host that has the image. `None` if this host lacks it.
    pub async fn image_version(&self, name: &str) -> io::Result<Option<String>> {
        Ok(self.describe_image(name).await?.map(|image| {
            let parts = IDENTITY.map(|pointer| image.pointer(pointer));
            blake3::hash(serde_json::json!(parts).to_string().as_bytes()).to_string()
        }))
    }

    /// Writes an image as a tar archive.
    pub async fn export_image(&self, name: &str, file: &mut File) -> io::Result<()> {
        let copying = async {
            let mut body = self.stream(&format!("/images/{name}/get")).await?;
            while let Some(frame) = body.frame().await {
                if let Some(data) = frame.map_err(io::Error::other)?.data_ref() {
                    file.write_all(data).await?;
                }
            }
            file.flush().await
        };
        timeout(TRANSFER_TIMEOUT, copying).await?
    }

    /// Loads such an archive. The image that had the name is deleted, unless it has another name or a container.
    pub async fn replace_image(&self, name: &str, archive: File) -> io::Result<()> {
        let former = self.image(name).await?;
        timeout(TRANSFER_TIMEOUT, self.load_images(archive)).await??;
        if let Some(former) = former
            && let Some(image) = self.describe_image(&former.id).await?
            && image["RepoTags"].get(0).is_none()
        {
            let path = format!("/images/{}", former.id);
            if let Err(error) = self.change(Method::DELETE, &path, TRANSFER_TIMEOUT).await {
                debug!(%error, name, "the replaced image stays");
            }
        }
        Ok(())
    }

    async fn describe_image(&self, name: &str) -> io::Result<Option<Value>> {
        optional(self.get(&format!("/images/{name}/json")).await)
    }
}
