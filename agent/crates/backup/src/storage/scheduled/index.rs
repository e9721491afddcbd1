//! The list of a backup's frames.

use basic_sync::backup::Kind;

use super::{Error, Id, Result, Storage, Summary};

pub(super) const ENTRY_BYTES: usize = 36;
/// A kind's tag is its position here.
const KINDS: [Kind; 4] = [Kind::Manifest, Kind::Writes, Kind::Claim, Kind::End];

/// How a chunk becomes a frame: the kind of a whole frame, or the magic number that marks an attachment's.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Tag(pub(super) [u8; 4]);

impl Tag {
    pub(super) fn of(kind: Kind) -> Self {
        let number = (0_u32..).zip(KINDS).find(|(_, it)| *it == kind);
        Self(number.map_or(0, |(number, _)| number).to_le_bytes())
    }

    /// The frame's kind and body.
    pub(super) fn frame(self, chunk: Vec<u8>) -> (Kind, Vec<u8>) {
        let length = u32::try_from(chunk.len()).unwrap_or(u32::MAX).to_le_bytes();
        match KINDS.get(u32::from_le_bytes(self.0) as usize) {
            Some(kind) => (*kind, chunk),
            None => (Kind::Writes, [&self.0[..], &length, &chunk].concat()),
        }
    }
}

impl Storage {
    pub(super) async fn index(&self, summary: &Summary) -> Result<Vec<(Tag, Id)>> {
        let mut entries = Vec::new();
        for id in &summary.index {
            for entry in self.get(id.object()).await?.chunks(ENTRY_BYTES) {
                let parts = entry
                    .split_first_chunk()
                    .and_then(|(tag, id)| Some((Tag(*tag), Id(id.try_into().ok()?))));
                entries.push(parts.ok_or_else(|| Error::Corrupt(id.object()))?);
            }
        }
        Ok(entries)
    }
}
