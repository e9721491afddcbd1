//! The peer protocol. Messages are those of [`frame`].
//!
//! A connection carries one [`Request`] at a time. The response is `{"Ok": ...}` or `{"Err": ...}`,
//! and an unknown request gets an error, so later versions can add requests and fields.

use std::io::{self, Read, Seek, SeekFrom, Write};

use basic_database_types::{Code, Error, Stream};
use basic_writer::{Version, frame};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tempfile::SpooledTempFile;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufStream};

use crate::error::Result;
use crate::vector::Vector;

const CHUNK_BYTES: u64 = 64 << 10;

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Request {
    /// The node's status follows whenever it changes, and as a heartbeat, until the connection ends.
    Watch,
    /// The response is the size of the delta from this vector, and the delta's bytes follow it.
    Pull(Vector),
    /// Capture, and respond with whether all serving nodes applied the result in time.
    Flush,
    /// Like `Flush`, but fail unless an in-sync standby has the result in this term.
    Acknowledge(Version),
    /// List the overwritten values, and then delete them if `clear` is set.
    Overwritten {
        clear: bool,
    },
    /// Catch up with a restore. `adopt` allows replacing rows that differ.
    FollowRestore {
        adopt: bool,
    },
    Describe,
    Verify,
    Accept,
    /// Rebuild the changed tables if the node is paused.
    Revert,
}

pub(super) struct Connection(pub(super) BufStream<Box<dyn Stream>>);

pub(super) fn broken(error: io::Error) -> Error {
    Error::new(
        Code::Peer,
        format!("the connection to a peer failed: {error}"),
    )
}

impl Connection {
    pub(super) fn new(stream: Box<dyn Stream>) -> Self {
        Self(BufStream::new(stream))
    }

    pub(super) async fn send(&mut self, message: &impl Serialize) -> Result<()> {
        frame::write(&mut self.0, message).await.map_err(broken)
    }

    pub(super) async fn receive<T: DeserializeOwned>(&mut self) -> Result<T> {
        let json = frame::read_json(&mut self.0).await.map_err(broken)?;
        Ok(serde_json::from_slice(&json)?)
    }

    /// The file was just written, so reading it does not wait for the disk.
    pub(super) async fn send_file(&mut self, mut file: SpooledTempFile) -> Result<()> {
        let size = frame::encode(&Ok::<_, Error>(file.seek(SeekFrom::End(0))?))?;
        self.0.write_all(&size).await.map_err(broken)?;
        file.rewind()?;
        let mut chunk = Vec::new();
        while (&mut file).take(CHUNK_BYTES).read_to_end(&mut chunk)? > 0 {
            self.0.write_all(&chunk).await.map_err(broken)?;
            chunk.clear();
        }
        self.0.flush().await.map_err(broken)
    }

    pub(super) async fn receive_file(
        &mut self,
        mut size: u64,
        file: &mut SpooledTempFile,
    ) -> Result<()> {
        while size > 0 {
            let mut chunk = vec![0; size.min(CHUNK_BYTES) as usize];
            size -= self.0.read_exact(&mut chunk).await.map_err(broken)? as u64;
            file.write_all(&chunk)?;
        }
        Ok(())
    }
}
