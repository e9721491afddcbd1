//! Copies objects from another node's store.
//!
//! A request is a frame with a JSON list of pieces. Its response is a frame with their bytes in a row.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::net::SocketAddr;
use std::time::Duration;

use basic_peer::framing::{read_frame, write_frame};
use basic_peer::{Connector, Incoming, PeerStream, Protocol};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::blocking;
use crate::error::{Error, Result, about};
use crate::snapshot::{Batch, Blob, Index, Store};

pub(super) const METHOD: &str = "mirror.objects.1";
const FRAME_BYTES: u32 = 4 << 20;
const PIECES_MAX: usize = 2000;
const FRAME_TIMEOUT: Duration = Duration::from_secs(300);
const CLIENTS_MAX: usize = 8;

/// A connection to a node that has the objects.
pub struct Source {
    pub(super) node: String,
    pub(super) stream: PeerStream,
}

#[derive(Debug, Serialize, Deserialize)]
struct Piece {
    blob: Blob,
    offset: u64,
    length: u32,
}

impl Source {
    /// For a host that is no member.
    pub async fn at(connector: &Connector, address: SocketAddr) -> Result<Self> {
        let connecting = async {
            let (mut stream, name) = connector
                .connect(address, Protocol::Control)
                .await
                .map_err(io::Error::other)?;
            write_frame(&mut stream, &serde_json::to_vec(METHOD)?).await?;
            Ok(Self {
                node: name.into_string(),
                stream,
            })
        };
        connecting
            .await
            .map_err(|error| Error::Peer(address.to_string(), error))
    }

    /// Fetches an index and the contents of its files. `progress` gets the bytes so far, and those in all.
    pub async fn fetch_all(
        &mut self,
        store: &Store,
        index: Blob,
        progress: impl FnMut(u64, u64),
    ) -> Result<()> {
        self.fetch(store, vec![index], |_, _| {}).await?;
        let own = store.clone();
        let blobs = blocking(move || Index::blobs_of(&own, index)).await?;
        self.fetch(store, Vec::from_iter(blobs), progress).await
    }

    /// Fetches those of the objects that the store lacks.
    pub async fn fetch(
        &mut self,
        store: &Store,
        blobs: Vec<Blob>,
        mut progress: impl FnMut(u64, u64),
    ) -> Result<()> {
        let store = store.clone();
        let (mut batch, missing) =
            blocking(move || Ok((Batch::new(&store)?, store.missing(blobs)?))).await?;
        let total = missing.iter().map(|blob| blob.size).sum();
        let mut done = 0;
        let mut arrived = (Vec::new(), Vec::new());
        // The other node reads each response while this one stores the one before. An empty request ends that.
        for pieces in requests(missing).into_iter().chain([Vec::new()]) {
            done += arrived.1.len() as u64;
            let storing =
                blocking(move || receive(&mut batch, &arrived.0, &arrived.1).map(|()| batch));
            let (stored, bytes) = tokio::join!(storing, ask(&mut self.stream, &pieces));
            batch = stored?;
            let bytes = bytes.map_err(|error| Error::Peer(self.node.clone(), error))?;
            arrived = (pieces, bytes);
            progress(done, total);
        }
        blocking(move || batch.commit()).await
    }
}

async fn ask(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    pieces: &[Piece],
) -> io::Result<Vec<u8>> {
    // A frame cannot be empty, and an empty file needs no response.
    if pieces.iter().all(|piece| piece.length == 0) {
        return Ok(Vec::new());
    }
    let asking = async {
        write_frame(stream, &serde_json::to_vec(pieces)?).await?;
        read_frame(stream, FRAME_BYTES as usize).await
    };
    Ok(timeout(FRAME_TIMEOUT, asking).await??.to_vec())
}

/// Serves other hosts until the peer port closes.
pub(super) async fn serve(store: Store, mut incoming: mpsc::Receiver<Incoming>) {
    let mut clients = JoinSet::new();
    while let Some(opened) = incoming.recv().await {
        if clients.len() >= CLIENTS_MAX {
            clients.join_next().await;
        }
        clients.spawn(respond(store.clone(), opened.stream));
    }
}

async fn respond(store: Store, mut stream: PeerStream) -> io::Result<()> {
    loop {
        let request =
            timeout(FRAME_TIMEOUT, read_frame(&mut stream, FRAME_BYTES as usize)).await??;
        let pieces: Vec<Piece> = serde_json::from_slice(&request)?;
        if pieces
            .iter()
            .map(|piece| u64::from(piece.length))
            .sum::<u64>()
            > FRAME_BYTES.into()
        {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let store = store.clone();
        let bytes = blocking(move || read(&store, &pieces))
            .await
            .inspect_err(|error| tracing::warn!(%error, "cannot send a file of the mirror"));
        timeout(
            FRAME_TIMEOUT,
            write_frame(&mut stream, &bytes.map_err(io::Error::other)?),
        )
        .await??;
    }
}

fn requests(blobs: Vec<Blob>) -> Vec<Vec<Piece>> {
    let mut requests: Vec<Vec<Piece>> = Vec::new();
    let mut bytes = 0;
    for blob in blobs {
        for offset in (0..blob.size.max(1)).step_by(FRAME_BYTES as usize) {
            let length =
                u32::try_from(blob.size - offset).map_or(FRAME_BYTES, |rest| rest.min(FRAME_BYTES));
            let piece = Piece {
                blob,
                offset,
                length,
            };
            bytes += length;
            match requests.last_mut() {
                Some(last) if bytes <= FRAME_BYTES && last.len() < PIECES_MAX => last.push(piece),
                _ => {
                    requests.push(vec![piece]);
                    bytes = length;
                }
            }
        }
    }
    requests
}

fn read(store: &Store, pieces: &[Piece]) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    for piece in pieces {
        if u64::from(piece.length) == piece.blob.size {
            store.copy_to(piece.blob, &mut bytes)?;
            continue;
        } else if piece.offset == 0 {
            // Only this node can replace a corrupt object, so it must notice one too.
            store.copy_to(piece.blob, &mut io::sink())?;
        }
        let path = store.path(piece.blob.digest);
        let mut file = File::open(&path).map_err(about(&path))?;
        file.seek(io::SeekFrom::Start(piece.offset))
            .map_err(about(&path))?;
        file.take(piece.length.into())
            .read_to_end(&mut bytes)
            .map_err(about(&path))?;
    }
    Ok(bytes)
}

fn receive(batch: &mut Batch, pieces: &[Piece], mut bytes: &[u8]) -> Result<()> {
    for piece in pieces {
        batch.write(
            bytes
                .split_off(..piece.length as usize)
                .ok_or_else(|| Error::Corrupt(piece.blob.digest.to_string()))?,
        )?;
        if piece.offset + u64::from(piece.length) == piece.blob.size {
            batch.finish_as(piece.blob)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_empty_file_arrives_without_a_request() {
        let top = tempfile::tempdir().unwrap();
        let [from, to] = ["from", "to"].map(|name| Store::at(top.path().join(name)));
        let empty = Batch::new(&from).unwrap().add_bytes(&[]).unwrap();
        let pieces = requests(vec![empty]).remove(0);
        let (mut closed, _) = tokio::io::duplex(64);
        let bytes = ask(&mut closed, &pieces).await.unwrap();
        let mut batch = Batch::new(&to).unwrap();
        receive(&mut batch, &pieces, &bytes).unwrap();
        batch.commit().unwrap();
        assert_eq!(to.missing([empty]).unwrap(), []);
    }

    #[test]
    fn objects_of_any_size_arrive_whole_and_wrong_bytes_are_refused() {
        let top = tempfile::tempdir().unwrap();
        let [from, to] = ["from", "to"].map(|name| Store::at(top.path().join(name)));
        let mut batch = Batch::new(&from).unwrap();
        let blobs = [0, 3, FRAME_BYTES, 2 * FRAME_BYTES + 1]
            .map(|size| batch.add_bytes(&vec![7; size as usize]).unwrap());
        batch.commit().unwrap();
        for wrong in [&b"abc"[..], b""] {
            assert!(matches!(
                receive(
                    &mut Batch::new(&to).unwrap(),
                    &requests(vec![blobs[1]])[0],
                    wrong
                ),
                Err(Error::Corrupt(_))
            ));
        }
        let mut batch = Batch::new(&to).unwrap();
        for pieces in requests(blobs.to_vec()) {
            let bytes = read(&from, &pieces).unwrap();
            assert!(bytes.len() <= FRAME_BYTES as usize);
            receive(&mut batch, &pieces, &bytes).unwrap();
        }
        batch.commit().unwrap();
        assert_eq!(to.missing(blobs).unwrap(), []);
    }
}
