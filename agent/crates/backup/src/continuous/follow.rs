//! Finds what the log has gained since a reader's last look.

use std::collections::HashMap;
use std::time::Duration;

use super::chains::Tip;
use super::fetch::Run;
use super::pieces::{Chain, Piece};
use crate::storage::{Result, Storage};

/// The last piece that a reader has.
#[derive(Clone, Debug)]
pub(crate) struct Position {
    chain: String,
    piece: Piece,
}

/// What follows a piece.
#[derive(Debug, PartialEq)]
enum Sequel {
    Nothing,
    /// Its successors, up to the last that has a mark.
    Pieces(Vec<Piece>),
    /// Later marks that do not descend from it: a piece is still being uploaded, or the log has branched before it.
    Unlinked,
}

impl Run {
    /// Whether it begins with a base copy, and so replaces what the reader has.
    pub(crate) fn has_base(&self) -> bool {
        self.pieces.first().is_some_and(|piece| piece.previous == 0)
    }

    pub(crate) fn position(&self) -> Position {
        Position {
            chain: self.chain.clone(),
            piece: self.pieces.last().copied().unwrap_or_default(),
        }
    }

    /// The age of its mark, by this host's clock.
    pub(crate) fn age(&self) -> Duration {
        let age = super::now().saturating_sub(self.mark.time);
        Duration::from_millis(age.try_into().unwrap_or_default())
    }
}

impl Storage {
    /// The run from `position` to the end of the log, or `None` if there is nothing new. Only with `lists_chains` does
    /// it notice another chain or branch, which costs more requests.
    pub(crate) async fn run_after(
        &self,
        position: Option<&Position>,
        lists_chains: bool,
    ) -> Result<Option<Run>> {
        let Some(position) = position else {
            return self.run_to_tip(self.tip().await?).await;
        };
        if lists_chains && let Some(tip) = self.later_tip(&position.chain).await? {
            return self.run_to_tip(Some(tip)).await;
        }
        let folder = format!("log/{}", position.chain);
        let objects = self
            .list_after(folder.clone(), position.piece.to_string())
            .await?;
        let pieces = match sequel(position.piece, &objects) {
            Sequel::Pieces(pieces) => pieces,
            Sequel::Unlinked if lists_chains => {
                let objects = self.list(folder).await?;
                let chain = Chain::new(position.chain.clone(), String::new(), &objects);
                let tip = chain.tip().filter(|tip| tip.number > position.piece.number);
                let mut path = tip.map(|tip| chain.path_to(tip)).unwrap_or_default();
                if let Some(own) = path.iter().position(|piece| *piece == position.piece) {
                    path.drain(..=own);
                }
                path
            }
            Sequel::Unlinked | Sequel::Nothing => Vec::new(),
        };
        if pieces.is_empty() {
            return Ok(None);
        }
        self.run_of(&position.chain, pieces, i64::MAX)
            .await
            .map(Some)
    }

    /// The end of the last chain after this one that has a mark.
    async fn later_tip(&self, chain: &str) -> Result<Option<Tip>> {
        let later = self.list_after("chains".to_owned(), chain.to_owned());
        if later.await?.is_empty() {
            return Ok(None);
        }
        let mut headers = self.headers().await?;
        headers.retain(|header| header.name.as_str() > chain);
        self.last_tip(&mut headers).await
    }

    async fn run_to_tip(&self, tip: Option<Tip>) -> Result<Option<Run>> {
        let Some(Tip { chain, piece, .. }) = tip else {
            return Ok(None);
        };
        self.run_of(&chain.name, chain.path_to(piece), i64::MAX)
            .await
            .map(Some)
    }
}

/// `objects` are the names of the pieces after `own`.
fn sequel(own: Piece, objects: &[String]) -> Sequel {
    let mut later = Vec::from_iter(objects.iter().filter_map(|name| Piece::parse(name)));
    later.retain(|piece| piece.number > own.number);
    later.sort_by_key(|piece| piece.number);
    let mut descendants = HashMap::new();
    let mut last = None;
    for piece in &later {
        if piece.previous == own.id || descendants.contains_key(&piece.previous) {
            descendants.entry(piece.id).or_insert(*piece);
            last = piece.marks.map(|_| *piece).or(last);
        }
    }
    let before = |piece: &Piece| {
        descendants
            .get(&piece.previous)
            .copied()
            .filter(|it| it.number < piece.number)
    };
    let mut path = Vec::from_iter(std::iter::successors(last, before));
    path.reverse();
    if !path.is_empty() {
        Sequel::Pieces(path)
    } else if later.iter().any(|piece| piece.marks.is_some()) {
        Sequel::Unlinked
    } else {
        Sequel::Nothing
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The ids of the pieces that follow the one with the number 5 and the id a.
    fn ids(objects: &[&str]) -> std::result::Result<Vec<u64>, Sequel> {
        let objects = Vec::from_iter(objects.iter().map(|it| (*it).to_owned()));
        match sequel(Piece::parse("5-a-9-1-2").unwrap(), &objects) {
            Sequel::Pieces(pieces) => Ok(pieces.iter().map(|piece| piece.id).collect()),
            other => Err(other),
        }
    }

    #[test]
    fn a_run_ends_at_the_last_mark_before_a_missing_piece() {
        assert_eq!(ids(&["6-b-a-0-0"]), Err(Sequel::Nothing));
        let objects = ["6-b-a-0-0", "7-c-b-3-4", "8-d-c-0-0", "10-f-e-5-6"];
        assert_eq!(ids(&objects), Ok(vec![0xb, 0xc]));
    }

    #[test]
    fn the_new_writers_branch_wins_over_the_deposed_writers() {
        assert_eq!(ids(&["6-b-a-3-4", "900-c-a-5-6"]), Ok(vec![0xc]));
        assert_eq!(ids(&["900-c-9-5-6"]), Err(Sequel::Unlinked));
    }
}
