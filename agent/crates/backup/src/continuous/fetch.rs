//! Downloads the streams of the database and the files, up to a moment.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read as _, Seek as _, SeekFrom, Write};
use std::path::Path;

use basic_database::LogCursor;
use basic_directories::{StreamPart, plan_expansion};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use jiff::Timestamp;

use super::capture::{self, DATABASE, FILES, MARK, Mark};
use super::pieces::{self, Chain, MARK_DISTANCE_MAX, Piece};
use super::{Storage, other};
use crate::storage::{CONCURRENCY, Error, Id, Result};

/// The spans that a refusal names.
const SPANS_LISTED: usize = 5;
/// Most chunks are one small file, so the time for a request decides.
const CHUNKS_IN_FLIGHT: usize = 32;

/// A continuous backup up to one moment. Its files have no names, so they vanish with the process.
#[derive(Debug)]
pub struct Fetched<W = File> {
    /// The download has all that was acknowledged before this moment, and nothing from after the one asked for.
    pub moment: Timestamp,
    /// The input of [`basic_database::Replay`].
    pub database: W,
    /// Where that ends.
    pub end: LogCursor,
    /// The input of [`basic_directories::ReplayedFiles::read`], if the cluster had directories.
    pub files: Option<File>,
    /// What it lacks, in words.
    pub omitted: Vec<String>,
}

/// Consecutive pieces of a chain, up to a mark.
pub(crate) struct Run {
    pub(super) chain: String,
    pub(super) pieces: Vec<Piece>,
    /// The number of the last piece's frames before the mark.
    pub(super) frames: usize,
    pub(super) mark: Mark,
}

impl Run {
    /// Where the database's stream ends.
    pub(crate) fn end(&self) -> &LogCursor {
        &self.mark.database
    }
}

impl Storage {
    /// The run from a base copy up to `time`.
    pub(crate) async fn run_to(&self, time: Timestamp) -> Result<Run> {
        let chains = self.chains().await?;
        let time = time.as_millisecond();
        let (chain, last) = choose(&chains, time).map_err(other)?;
        self.run_of(&chain.name, chain.path_to(last), time).await
    }

    /// The run of these pieces that ends at the last one's last mark up to `time`.
    pub(super) async fn run_of(&self, chain: &str, pieces: Vec<Piece>, time: i64) -> Result<Run> {
        let last = pieces.last().copied().unwrap_or_default();
        let content = self.read_piece(chain, last).await?;
        let found = capture::frames(&content).and_then(|frames| last_mark(&frames, time));
        let (frames, mark) = found.ok_or_else(|| Error::Corrupt(format!("log/{chain}/{last}")))?;
        Ok(Run {
            chain: chain.to_owned(),
            pieces,
            frames,
            mark,
        })
    }

    /// Downloads a run. Its files still need [`Self::expand_files`].
    pub(crate) async fn fetch_run<W: Write>(
        &self,
        run: &Run,
        mut database: W,
        scratch: &Path,
        mut progress: impl FnMut(u64),
    ) -> Result<Fetched<W>> {
        let mut files = tempfile::tempfile_in(scratch)?;
        let mut bytes = 0;
        let read = |piece| async move {
            Ok::<_, Error>((piece, self.read_piece(&run.chain, piece).await?))
        };
        let mut pieces = (stream::iter(run.pieces.clone()).map(read)).buffered(CONCURRENCY);
        while let Some((piece, content)) = pieces.try_next().await? {
            let corrupt = || Error::Corrupt(format!("log/{}/{piece}", run.chain));
            let mut frames = capture::frames(&content).ok_or_else(corrupt)?;
            if run.pieces.last() == Some(&piece) {
                frames.truncate(run.frames);
            }
            for (kind, content) in frames {
                match kind {
                    DATABASE => database.write_all(content)?,
                    FILES => files.write_all(content)?,
                    MARK => {}
                    _ => return Err(other("a newer agent wrote this backup")),
                }
                bytes += content.len() as u64;
            }
            progress(bytes);
        }
        files.rewind()?;
        let mark = run.mark.clone();
        let behind = mark.files_at.map(Timestamp::from_millisecond).transpose();
        let behind = behind.map_err(other)?.map(|time| {
            format!("changes to files after {time:.0}, which were still being uploaded; the database is newer and may refer to them")
        });
        Ok(Fetched {
            moment: Timestamp::from_millisecond(mark.began.unwrap_or(mark.time)).map_err(other)?,
            database,
            end: mark.database,
            files: mark.files.is_some().then_some(files),
            omitted: (mark.files.into_iter().flat_map(|files| files.omitted))
                .chain(mark.omits_redis.then(|| {
                    format!(
                        "{} as of this moment; a recovery uses its newest snapshot",
                        crate::schedule::REDIS
                    )
                }))
                .chain(behind)
                .collect(),
        })
    }

    /// Replaces the references in a run of the files' frames with the contents. Only the last version of each file is
    /// downloaded. The result is in the directory `scratch`, and positioned at its start.
    pub(crate) async fn expand_files(&self, mut stream: File, scratch: &Path) -> Result<File> {
        stream.rewind()?;
        let parts = plan_expansion(BufReader::new(&stream))?;
        // Even a plan without chunks differs from the stream: it lacks the references to deleted files.
        let download = |part: StreamPart| async move {
            match part {
                StreamPart::Chunk(id) => self.read_chunk(Id(id)).await.map(StreamPart::Bytes),
                part => Ok(part),
            }
        };
        let mut parts = stream::iter(parts).map(download).buffered(CHUNKS_IN_FLIGHT);
        let mut expanded = BufWriter::new(tempfile::tempfile_in(scratch)?);
        while let Some(part) = parts.try_next().await? {
            match part {
                StreamPart::Original(range) => {
                    stream.seek(SeekFrom::Start(range.start))?;
                    io::copy(&mut (&stream).take(range.end - range.start), &mut expanded)?;
                }
                StreamPart::Bytes(bytes) => expanded.write_all(&bytes)?,
                StreamPart::Chunk(_) => unreachable!("it was downloaded"),
            }
        }
        let mut expanded = expanded.into_inner().map_err(io::Error::from)?;
        expanded.rewind()?;
        Ok(expanded)
    }
}

/// The last mark up to `time`, and the number of frames before it. `None` also if a later one is unreadable.
fn last_mark(frames: &[(u8, &[u8])], time: i64) -> Option<(usize, Mark)> {
    let marks = (frames.iter().enumerate().rev()).filter(|(_, (kind, _))| *kind == MARK);
    for (count, (_, json)) in marks {
        let mark: Mark = serde_json::from_slice(json).ok()?;
        if mark.time <= time {
            return Some((count, mark));
        }
    }
    None
}

/// The piece with the last mark up to `time`, or why that time cannot be restored.
pub(super) fn choose(chains: &[Chain], time: i64) -> Result<(&Chain, Piece), String> {
    // The exact time of a chain's end means that end, even if a clock has shown it before.
    let mut tips = chains.iter().filter_map(|it| Some((it, it.tip()?)));
    if let Some(tip) = tips.rfind(|(_, piece)| piece.marks.is_some_and(|it| it.until == time)) {
        return Ok(tip);
    }
    let spans = pieces::join(chains.iter().flat_map(Chain::marks));
    let covers = |chain: &Chain| {
        pieces::join(chain.marks())
            .iter()
            .any(|it| it.contains(time))
    };
    let near = chains.iter().filter_map(|chain| {
        let (reach, piece) = chain.first_piece_at(time)?;
        (time - reach <= MARK_DISTANCE_MAX).then_some((reach, chain, piece))
    });
    // After a clock was set back, two chains have that time. The later one may hold the mistake.
    let mut near = Vec::from_iter(near);
    near.sort_by_key(|(_, chain, _)| chain.is_withdrawn);
    let best = near.iter().find(|(_, chain, _)| covers(chain));
    let best = best.or(near.iter().max_by_key(|(reach, ..)| *reach));
    if let Some((_, chain, piece)) = best.filter(|_| spans.iter().any(|it| it.contains(time))) {
        // The other cluster counts also if it has a gap at that time.
        let mut others = chains
            .iter()
            .filter(|it| it.owner != chain.owner && !it.owner.is_empty());
        let surrounds = |other: &Chain| {
            let own = chains.iter().filter(|it| it.owner == other.owner);
            other.marks().any(|span| span.from <= time)
                && own.flat_map(Chain::marks).any(|span| span.until >= time)
        };
        return if others.any(surrounds) {
            Err(
                "two clusters have stored that time there; each needs a directory of its own"
                    .to_owned(),
            )
        } else {
            Ok((chain, *piece))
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

#[cfg(test)]
mod tests {
    use super::super::pieces::tests::chain;
    use super::*;

    fn chosen(chains: &[Chain], second: i64) -> Result<(&str, u64), String> {
        choose(chains, second * 1000).map(|(chain, piece)| (&*chain.name, piece.number))
    }

    #[test]
    fn a_repeated_time_selects_its_first_occurrence() {
        let before = [(10_000, 12_800), (13_800, 15_800)];
        let after = (11_500, 13_500);
        let one = [chain("a", "x", &[before[0], before[1], after])];
        assert_eq!(chosen(&one, 13), Ok(("a", 1)));
        let two = [chain("a", "x", &before), chain("b", "x", &[after])];
        assert_eq!(chosen(&two, 13), Ok(("a", 1)));
    }

    #[test]
    fn the_times_after_a_jump_into_the_future_can_be_restored() {
        let marks = [(10_000, 12_000), (900_000, 902_000), (20_000, 22_000)];
        assert_eq!(chosen(&[chain("a", "x", &marks)], 21), Ok(("a", 3)));
    }

    #[test]
    fn the_end_of_the_log_is_selected_although_the_clock_has_shown_its_time_before() {
        let chains = [chain("a", "x", &[(10_000, 15_000), (11_000, 13_000)])];
        assert_eq!(chains[0].tip().unwrap().number, 2);
        assert_eq!(chosen(&chains, 13), Ok(("a", 2)));
    }

    #[test]
    fn a_chain_that_has_failed_a_drill_is_the_last_resort() {
        let mut chains = [
            chain("a", "x", &[(10_000, 20_500)]),
            chain("b", "x", &[(15_000, 30_000)]),
        ];
        chains[0].is_withdrawn = true;
        assert_eq!(chosen(&chains, 17), Ok(("b", 1)));
        assert_eq!(chosen(&chains, 12), Ok(("a", 1)));
    }

    #[test]
    fn another_cluster_does_not_fill_a_gap() {
        let own = chain("a", "x", &[(10_000, 20_000), (90_000, 99_000)]);
        let chains = [own, chain("b", "y", &[(40_000, 50_000)])];
        assert!(chosen(&chains, 45).unwrap_err().contains("two clusters"));
        assert_eq!(chosen(&chains, 15), Ok(("a", 1)));
    }
}
