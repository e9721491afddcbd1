//! Downloads the streams of the database and the files, up to a moment.

use std::fs::File;
use std::io::{self, BufWriter, Seek as _, Write as _};
use std::path::Path;

use basic_primary::LogCursor;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use jiff::Timestamp;

use super::capture::{self, DATABASE, FILES, MARK, Mark};
use super::pieces::{self, Chain, MARK_DISTANCE_MAX, Piece};
use super::{Storage, other};
use crate::offsite::{CONCURRENCY, Error, Result};

/// The spans that a refusal names.
const SPANS_LISTED: usize = 5;

/// A continuous backup up to one moment. Its files have no names, so they vanish with the process.
#[derive(Debug)]
#[non_exhaustive]
pub struct Fetched {
    /// The last moment that was recorded up to the one asked for.
    pub moment: Timestamp,
    /// The input of [`basic_primary::replay`].
    pub database: File,
    /// Where that ends.
    pub end: LogCursor,
    /// The input of [`basic_directories::ReplayedFiles::read`], if the cluster had directories.
    pub files: Option<File>,
    /// What it lacks, in words.
    pub omitted: Vec<String>,
}

impl Storage {
    /// Stores the streams in the directory `scratch`. `progress` gets their bytes so far.
    ///
    /// # Errors
    /// If that time cannot be restored, the storage fails, or an object is missing or corrupt.
    pub async fn fetch(
        &self,
        time: Timestamp,
        scratch: &Path,
        mut progress: impl FnMut(u64),
    ) -> Result<Fetched> {
        let (chains, time) = (self.chains().await?, time.as_millisecond());
        let (chain, last) = choose(&chains, time).map_err(other)?;
        let create = || tempfile::tempfile_in(scratch).map(BufWriter::new);
        let (mut streams, mut lengths, mut found) = ([create()?, create()?], [0; 2], None);
        let read = |piece| async move {
            Ok::<_, Error>((piece, self.read_piece(&chain.name, piece).await?))
        };
        let mut pieces = (stream::iter(chain.path_to(last)).map(read)).buffered(CONCURRENCY);
        while let Some((piece, content)) = pieces.try_next().await? {
            let corrupt = || Error::Corrupt(format!("log/{}/{piece}", chain.name));
            for (kind, content) in capture::frames(&content).ok_or_else(corrupt)? {
                match kind {
                    DATABASE | FILES => {
                        let index = usize::from(kind == FILES);
                        streams[index].write_all(content)?;
                        lengths[index] += content.len() as u64;
                    }
                    MARK if piece == last => {
                        let mark: Mark = serde_json::from_slice(content).map_err(|_| corrupt())?;
                        if mark.time <= time {
                            found = Some((mark, lengths));
                        }
                    }
                    MARK => {}
                    _ => return Err(other("a newer agent wrote this backup")),
                }
            }
            progress(lengths.iter().sum());
        }
        let (mark, lengths) = found.ok_or_else(|| Error::Corrupt(last.to_string()))?;
        let cut = |stream: BufWriter<File>, length| {
            let mut file = stream.into_inner()?;
            file.set_len(length)?;
            file.rewind()?;
            io::Result::Ok(file)
        };
        let ([database, files], has_files) = (streams, mark.files.is_some());
        Ok(Fetched {
            moment: Timestamp::from_millisecond(mark.time).map_err(other)?,
            database: cut(database, lengths[0])?,
            end: mark.database,
            files: Some(cut(files, lengths[1])?).filter(|_| has_files),
            omitted: (mark.files.into_iter().flat_map(|files| files.omitted))
                .chain(mark.omits_redis.then(|| crate::backups::REDIS.to_owned()))
                .collect(),
        })
    }
}

/// The piece with the last mark up to `time`, or why that time cannot be restored.
fn choose(chains: &[Chain], time: i64) -> Result<(&Chain, Piece), String> {
    let spans = pieces::join(chains.iter().flat_map(Chain::marks));
    let near = chains.iter().filter_map(|chain| {
        let (reach, piece) = chain.piece_at(time)?;
        (time - reach <= MARK_DISTANCE_MAX).then_some((reach, chain, piece))
    });
    let near = Vec::from_iter(near);
    let best = near.iter().max_by_key(|(reach, ..)| *reach);
    if let Some((_, chain, piece)) = best.filter(|_| spans.iter().any(|it| it.contains(time))) {
        return match near.iter().all(|(_, other, _)| other.owner == chain.owner) {
            true => Ok((chain, *piece)),
            false => Err(
                "two clusters have stored that time there; each needs a directory of its own"
                    .to_owned(),
            ),
        };
    }
    let lost = pieces::join(chains.iter().flat_map(|chain| chain.lost.iter().copied()));
    let cause = match spans.first().zip(spans.last()) {
        _ if lost.iter().any(|span| span.contains(time)) => {
            "a piece of the log before that time is missing from the storage"
        }
        None => return Err("there is no continuous backup yet".to_owned()),
        Some((first, last)) if time < first.from || time > last.until => {
            "that time is outside the backup"
        }
        Some(_) => "the backup has a gap at that time",
    };
    let mut nearest = spans;
    nearest.sort_by_key(|span| span.from.abs_diff(time).min(span.until.abs_diff(time)));
    nearest.truncate(SPANS_LISTED);
    let nearest = pieces::describe(&pieces::join(nearest)).into_iter();
    let nearest = nearest.map(|span| format!("; {} to {} can be restored", span.from, span.until));
    Err(cause.to_owned() + &String::from_iter(nearest))
}
