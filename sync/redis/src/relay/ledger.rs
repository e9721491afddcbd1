//! Decides for which observation each reply of one connection to the writer's server waits. No IO.

use super::dialogue::{Dialogue, Reply};
use super::resp::{Part, Piece};
use super::unconfirmed::{ALL_KEYS, Effect, Unconfirmed};
use crate::scripts::{Origin, Script, Scripts};

/// The number of an observation that is always confirmed.
const NO_WAIT: u64 = 0;

#[derive(Default)]
pub(super) struct Ledger {
    dialogue: Dialogue<Claim>,
    /// The slots of the open transaction.
    queued: Vec<usize>,
    /// An opaque connection has written, so all keys stay marked until it ends.
    has_marked_all: bool,
}

struct Claim {
    effect: Effect,
    /// A script that the standbys should get, if the server accepts it.
    script: Option<Script>,
}

impl Ledger {
    /// Marks what the piece may write.
    pub(super) fn send(&mut self, piece: Piece<'_>, keys: &Unconfirmed, scripts: &Scripts) {
        let is_untracked_write = match piece.part {
            Part::Rest => false,
            Part::Unknown => {
                self.dialogue.give_up();
                true
            }
            Part::Whole | Part::Head => {
                let claim = Claim {
                    effect: keys.effect(piece),
                    script: new_script(piece, scripts),
                };
                let slots = claim.written().to_vec();
                let is_tracked = self.dialogue.send(piece, claim).is_none();
                if is_tracked {
                    keys.begin(&slots);
                }
                !is_tracked && !slots.is_empty()
            }
        };
        if is_untracked_write && !std::mem::replace(&mut self.has_marked_all, true) {
            keys.begin(&[ALL_KEYS]);
        }
    }

    /// The observation that must be confirmed before the piece is sent. `next` begins after the piece was read.
    pub(super) fn receive(
        &mut self,
        piece: Piece<'_>,
        next: u64,
        keys: &Unconfirmed,
        scripts: &Scripts,
    ) -> u64 {
        match piece.part {
            Part::Rest => return NO_WAIT,
            Part::Unknown => self.dialogue.give_up(),
            Part::Whole | Part::Head => {}
        }
        let Reply::To(claim) = self.dialogue.receive(piece) else {
            return next;
        };
        if let Some(script) = claim.script.filter(|_| !piece.is_error()) {
            scripts.add(script);
        }
        let is_queued = self.dialogue.is_in_transaction();
        let needed = match claim.effect {
            Effect::Writes(slots) if is_queued => {
                self.queued.extend(slots);
                NO_WAIT
            }
            Effect::Writes(slots) => {
                keys.end(&slots, next);
                next
            }
            _ if is_queued => NO_WAIT,
            Effect::Nothing => NO_WAIT,
            Effect::Reads(slots) => keys.needed(&slots, next),
            Effect::ReadsAll => next,
        };
        if !is_queued {
            keys.end(&std::mem::take(&mut self.queued), next);
        }
        // A server that runs a long script cannot be observed, and refuses the command without reading a key.
        let is_refused =
            piece.bytes.starts_with(b"-BUSY ") && piece.words().any(|word| word == b"busy");
        if is_refused { NO_WAIT } else { needed }
    }

    pub(super) fn is_opaque(&self) -> bool {
        self.dialogue.is_opaque()
    }

    /// The marks that must be ended once the server has closed the connection.
    pub(super) fn marks(&self) -> Vec<usize> {
        let pending = self.dialogue.pending().flat_map(Claim::written);
        let marks = pending.chain(&self.queued).copied();
        marks
            .chain(self.has_marked_all.then_some(ALL_KEYS))
            .collect()
    }
}

impl Claim {
    fn written(&self) -> &[usize] {
        match &self.effect {
            Effect::Writes(slots) => slots,
            _ => &[],
        }
    }
}

fn new_script(command: Piece<'_>, scripts: &Scripts) -> Option<Script> {
    let (index, origin) = match command.name(0).bytes() {
        b"EVAL" | b"EVAL_RO" => (1, Origin::Evaluated),
        b"SCRIPT" if command.name(1).bytes() == b"LOAD" => (2, Origin::Loaded),
        _ => return None,
    };
    let text = str::from_utf8(command.words().nth(index)?).ok()?;
    scripts.wanted(text, origin)
}
