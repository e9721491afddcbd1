//! The pieces of a chain, and the spans of time that they cover. Times are milliseconds since 1970. No IO.

use std::collections::HashMap;
use std::fmt;

use basic_agent_types::autopilot::RestorableSpan;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// Marks that are further apart have a gap between them.
pub(super) const MARK_DISTANCE_MAX: i64 = 5000;

/// The name of a piece: `NUMBER-ID-PREVIOUS-FROM-UNTIL`.
///
/// A deposed writer's last upload may arrive after its successor has continued the chain. Both branches hold only
/// acknowledged commits, and the ids keep them apart.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Piece {
    pub(super) number: u64,
    pub(super) id: u64,
    /// The id of its predecessor, or zero for the first.
    pub(super) previous: u64,
    /// The piece's first and last mark. A piece that has any ends with one.
    pub(super) marks: Option<Span>,
}

/// Includes both ends.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Span {
    pub(super) from: i64,
    pub(super) until: i64,
}

#[derive(Clone, Debug)]
pub(super) struct Chain {
    /// The time at which it was begun, in 13 digits, or a later one if an earlier chain has that.
    pub(super) name: String,
    /// The id of its cluster.
    pub(super) owner: String,
    /// The pieces whose predecessors all exist, by id.
    pub(super) pieces: HashMap<u64, Piece>,
    /// The marks of the others.
    pub(super) lost: Vec<Span>,
    /// It has failed a drill, or lacks chunks.
    pub(super) is_withdrawn: bool,
}

impl Piece {
    pub(super) fn parse(name: &str) -> Option<Self> {
        let [number, id, previous, from, until] = *Vec::from_iter(name.split('-')) else {
            return None;
        };
        let from = from.parse().ok()?;
        let until = until.parse().ok()?;
        Some(Self {
            number: number.parse().ok()?,
            id: u64::from_str_radix(id, 16).ok().filter(|id| *id != 0)?,
            previous: u64::from_str_radix(previous, 16).ok()?,
            marks: (from > 0).then_some(Span { from, until }),
        })
    }
}

impl fmt::Display for Piece {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Span { from, until } = self.marks.unwrap_or(Span { from: 0, until: 0 });
        let number = self.number;
        let id = self.id;
        let previous = self.previous;
        write!(f, "{number:010}-{id:x}-{previous:x}-{from}-{until}")
    }
}

impl Span {
    pub(super) fn contains(self, time: i64) -> bool {
        (self.from..=self.until).contains(&time)
    }
}

/// The times that are in both lists.
pub(super) fn intersect(one: &[Span], other: &[Span]) -> Vec<Span> {
    let pairs = one
        .iter()
        .flat_map(|own| other.iter().map(move |theirs| (own, theirs)));
    let common = pairs.map(|(own, theirs)| Span {
        from: own.from.max(theirs.from),
        until: own.until.min(theirs.until),
    });
    common.filter(|span| span.from <= span.until).collect()
}

impl Chain {
    pub(super) fn new(name: String, owner: String, objects: &[String]) -> Self {
        let mut all = Vec::from_iter(objects.iter().filter_map(|name| Piece::parse(name)));
        all.sort_by_key(|piece| piece.number);
        let mut pieces = HashMap::new();
        let mut lost = Vec::new();
        for piece in all {
            let is_linked = piece.previous == 0 || pieces.contains_key(&piece.previous);
            if is_linked && !pieces.contains_key(&piece.id) {
                pieces.insert(piece.id, piece);
            } else {
                lost.extend(piece.marks);
            }
        }
        Self {
            name,
            owner,
            pieces,
            lost,
            is_withdrawn: false,
        }
    }

    pub(super) fn marks(&self) -> impl Iterator<Item = Span> {
        self.pieces.values().filter_map(|piece| piece.marks)
    }

    /// The marks that are listed as restorable.
    pub(super) fn claimed_marks(&self) -> impl Iterator<Item = Span> {
        self.marks().filter(|_| !self.is_withdrawn)
    }

    pub(super) fn is_whole(&self) -> bool {
        self.lost.is_empty() && !self.is_withdrawn
    }

    /// The piece with the mark that was written last, whatever the clock has said.
    pub(super) fn tip(&self) -> Option<Piece> {
        let marked = self.pieces.values().filter(|piece| piece.marks.is_some());
        marked.max_by_key(|piece| piece.number).copied()
    }

    /// The piece with the last mark up to `time`, and an upper bound of that mark.
    fn piece_at(&self, time: i64) -> Option<(i64, Piece)> {
        let reach = |piece: &Piece| {
            let marks = piece.marks.filter(|marks| marks.from <= time)?;
            Some((marks.until.min(time), *piece))
        };
        let pieces = self.pieces.values().filter_map(reach);
        pieces.max_by_key(|(time, _)| *time)
    }

    /// Like [`Chain::piece_at`]. If a clock that was set back has shown `time` twice, it takes the first.
    pub(super) fn first_piece_at(&self, time: i64) -> Option<(i64, Piece)> {
        let found = self.piece_at(time)?;
        let path = self.path_to(found.1).into_iter();
        let marked = path.filter_map(|piece| Some((piece.marks?, piece)));
        let mut before = None;
        for (marks, piece) in marked {
            if marks.from <= time {
                before = Some((marks.until.min(time), piece));
            }
            if marks.until >= time && before.is_some_and(|(it, _)| time - it <= MARK_DISTANCE_MAX) {
                return before;
            }
        }
        Some(found)
    }

    /// The pieces from the first up to `last`.
    pub(super) fn path_to(&self, last: Piece) -> Vec<Piece> {
        let before = |piece: &Piece| self.pieces.get(&piece.previous).copied();
        let mut path = Vec::from_iter(std::iter::successors(Some(last), before));
        path.reverse();
        path
    }
}

/// Sorts spans, and joins those without a gap between them.
pub(super) fn join(spans: impl IntoIterator<Item = Span>) -> Vec<Span> {
    let mut spans = Vec::from_iter(spans);
    spans.sort_by_key(|span| span.from);
    spans.dedup_by(|next, span| {
        let is_joined = next.from.saturating_sub(span.until) <= MARK_DISTANCE_MAX;
        if is_joined {
            span.until = span.until.max(next.until);
        }
        is_joined
    });
    spans
}

/// Shortens the span of the log's last mark to the time up to which that mark has every commit.
pub(super) fn end_at(spans: &mut [Span], complete_at: i64) {
    for span in spans {
        // A span that ends much later has the marks of a clock that was set back since.
        if (0..=MARK_DISTANCE_MAX).contains(&(span.until - complete_at)) {
            span.until = complete_at.max(span.from);
        }
    }
}

/// The whole seconds in each span.
pub(super) fn describe(spans: &[Span]) -> Vec<RestorableSpan> {
    let seconds = |span: &Span| {
        let from = Timestamp::from_second(span.from.saturating_add(999) / 1000).ok()?;
        let until = Timestamp::from_second(span.until / 1000).ok()?;
        let described = RestorableSpan {
            from: from.to_string(),
            until: until.to_string(),
        };
        (from <= until).then_some(described)
    };
    spans.iter().filter_map(seconds).collect()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// A chain with one piece for each span.
    pub(in super::super) fn chain(name: &str, owner: &str, spans: &[(i64, i64)]) -> Chain {
        let piece = |(id, (from, until)): (u64, &(i64, i64))| {
            format!("{id}-{id:x}-{:x}-{from}-{until}", id - 1)
        };
        let objects = Vec::from_iter((1..).zip(spans).map(piece));
        Chain::new(name.to_owned(), owner.to_owned(), &objects)
    }

    #[test]
    fn a_time_is_restorable_only_if_every_log_has_it() {
        let span = |from, until| Span { from, until };
        let first = [span(10, 20), span(30, 60)];
        let further = [span(15, 35), span(50, 70)];
        assert_eq!(
            intersect(&first, &further),
            [span(15, 20), span(30, 35), span(50, 60)]
        );
        assert_eq!(intersect(&first, &[]), []);
    }

    #[test]
    fn the_time_that_the_last_round_has_taken_is_not_claimed() {
        let marks = [(1000, 9000), (20_000, 32_700), (600_000, 608_000)];
        let mut spans = marks.map(|(from, until)| Span { from, until });
        end_at(&mut spans, 29_800);
        assert_eq!(spans.map(|it| it.until), [9000, 29_800, 608_000]);
    }
}
