//! The continuous backup's stream, with the contents in a chunk store.

use std::collections::HashMap;
use std::io::{Cursor, Read as _, Write};

use super::*;
use crate::{ArchiveScanner, ChunkStore, FeedCursor, Growth, ReplayedFiles, StreamPart};

/// Each file is one chunk, named by the file's hash.
#[derive(Default)]
struct Memory {
    pending: Vec<u8>,
    chunks: HashMap<[u8; 32], Vec<u8>>,
}

impl Write for Memory {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.pending.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl ChunkStore for Memory {
    fn find(&mut self, hash: &[u8; 32]) -> io::Result<Option<Vec<[u8; 32]>>> {
        Ok(self.chunks.contains_key(hash).then(|| vec![*hash]))
    }

    fn finish(&mut self, hash: &[u8; 32]) -> io::Result<Vec<[u8; 32]>> {
        self.chunks.insert(*hash, std::mem::take(&mut self.pending));
        Ok(vec![*hash])
    }
}

impl Memory {
    /// The contents of the files at the end of a stream, in the order of their paths.
    fn replay(&self, stream: &[u8]) -> Vec<Vec<u8>> {
        let parts = crate::plan_expansion(Cursor::new(stream)).unwrap();
        let offset = |at| usize::try_from(at).unwrap();
        let expanded = Vec::from_iter(parts.into_iter().flat_map(|part| match part {
            StreamPart::Original(range) => stream[offset(range.start)..offset(range.end)].to_vec(),
            StreamPart::Bytes(bytes) => bytes,
            StreamPart::Chunk(id) => self.chunks[&id].clone(),
        }));
        let scratch = tempfile::tempdir().unwrap();
        let files = ReplayedFiles::read(&expanded[..], BTreeMap::new(), scratch.path()).unwrap();
        let read = |(_, path): (_, &PathBuf)| fs::read(path).unwrap();
        files.contents().map(read).collect()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_version_replays_and_appended_bytes_need_no_chunk() {
    let cluster = Cluster::start(2).await;
    let mut store = Memory::default();
    let mut cursor = FeedCursor::default();
    let mut growth = Growth::default();
    let mut stream = Vec::new();
    let large = vec![1; 200_000];
    // Each version, and the number of chunks after it.
    let versions = [
        (b"first".to_vec(), 0),
        (large.clone(), 1),
        ([&large[..], b"a"].concat(), 1),
        ([&large[..], b"ab"].concat(), 1),
        ([b"x", &large[..], b"ab"].concat(), 2),
        (b"short".to_vec(), 2),
        ([b"x", &large[..], b"abc"].concat(), 3),
    ];
    for (content, chunks) in versions {
        assert_eq!(
            cluster.upload(0, "log", &content).await,
            Outcome::Replicated
        );
        let node = cluster.node(0);
        (node.write_references(&mut cursor, &mut growth, &mut store, &mut stream)).unwrap();
        assert!(store.replay(&stream) == [content]);
        assert_eq!(store.chunks.len(), chunks);
    }
    assert!(stream.len() < 2000);

    // Another writer lists the file without storing it again.
    let before = store.replay(&stream);
    let mut growth = Growth::default();
    let other = cluster.node(1);
    (other.write_references(&mut cursor, &mut growth, &mut store, &mut stream)).unwrap();
    assert!(store.replay(&stream) == before);
    assert_eq!(store.chunks.len(), 3);

    // An archive has the same bytes between two boundaries.
    let mut archive = Vec::new();
    other.archive().unwrap().read_to_end(&mut archive).unwrap();
    let [start, end] = ArchiveScanner::default().boundaries(&archive)[..] else {
        panic!("there is one large file");
    };
    assert!(store.chunks.values().any(|it| *it == archive[start..end]));
}
