//! One client's commands and replies, across the stages of a handover. No IO.
//!
//! A handover never waits for a client's next command. An open transaction is repeated on the next server, where it
//! fails if it watched keys. A blocked command is cancelled by the writer's agent, and repeated too.

use std::borrow::Cow;
use std::io;
use std::mem::take;
use std::time::Instant;

use super::buffers::{BUFFERED_MAX, Outbox};
use super::cursors::Cursors;
use super::dialogue::{Dialogue, Reply};
use super::resp::{Part, Piece, Splitter};
use super::state::{Blocking, Change, State};
use crate::view::handover::{Role, Stage};

const PING: &[u8] = b"*1\r\n$4\r\nPING\r\n";
const DISCARD: &[u8] = b"*1\r\n$7\r\nDISCARD\r\n";

#[derive(Default)]
pub(super) struct Conversation {
    pub(super) commands: Splitter,
    pub(super) replies: Splitter,
    pub(super) to_server: Outbox,
    pub(super) to_client: Outbox,
    /// The client has closed its side.
    pub(super) has_ended: bool,
    /// The client has ended while a handover or a failover held its commands.
    has_ended_while_held: bool,
    dialogue: Dialogue<Tag>,
    state: State,
    cursors: Cursors,
    /// The server runs no later command before it has replied to this one, so those stay in `commands`.
    blocked: Option<Blocked>,
    /// How many of the relay's own commands lack a reply. The client's commands wait for them.
    own_commands: usize,
    /// The subscriptions are being repeated.
    is_resubscribing: bool,
    /// Every message that was published before the handover has arrived.
    has_all_messages: bool,
    /// The current reply is not for the client.
    is_discarding: bool,
    /// `commands` had no further piece when it was last asked.
    is_starved: bool,
}

enum Tag {
    Plain,
    Change(Change),
    Blocking,
    Scan,
    /// A `DISCARD` in the place of the client's `EXEC`.
    Abort,
    /// A command that repeats the state.
    Transfer,
    /// A `PING` whose reply follows the last message.
    LastMessage,
    /// A `PING` whose reply shows that the server has the blocking command behind it.
    Arrival,
}

struct Blocked {
    command: Blocking,
    phase: Phase,
}

#[derive(Clone, Copy, PartialEq)]
enum Phase {
    Sent,
    /// A handover has begun since, so an `UNBLOCKED` error is the agent's doing.
    Cancellable,
    Cancelled,
}

impl Conversation {
    pub(super) fn new() -> Self {
        Self {
            commands: Splitter::of_commands(),
            ..Self::default()
        }
    }

    /// Moves what the stage allows from the splitters to the outboxes. After an error, the connection must be closed.
    pub(super) fn advance(&mut self, stage: Stage, now: fn() -> Instant) -> io::Result<()> {
        if stage == Stage::Open && self.is_resubscribing {
            return Err(io::Error::other("a subscriber may have missed messages"));
        }
        if let Some(blocked) = &mut self.blocked
            && blocked.phase == Phase::Sent
            && stage.is_draining()
        {
            blocked.phase = Phase::Cancellable;
        }
        self.has_all_messages &= stage.is_draining();
        self.has_ended_while_held |=
            self.has_ended && (stage != Stage::Open || self.own_commands > 0);
        self.pass_replies()?;
        self.send_own_commands(stage, now)?;
        self.pass_commands(stage, now)
    }

    /// Notes a read from the client into `commands`.
    pub(super) fn note_input(&mut self, is_open: bool) {
        self.has_ended = !is_open;
        self.is_starved = false;
    }

    /// What a handover must know about the connection.
    pub(super) fn role(&self, stage: Stage) -> Option<Role> {
        let is_transferring = self.own_commands > 0 || self.is_cancelled();
        if stage == Stage::Resuming && is_transferring && self.is_listener() {
            return Some(Role::Resuming);
        } else if !stage.is_draining() {
            return Some(Role::Sending);
        } else if self.dialogue.is_opaque() {
            return None;
        }
        let is_passive = |tag: &Tag| matches!(tag, Tag::Blocking | Tag::LastMessage);
        let is_sending = self.commands.is_streaming()
            || self.replies.is_streaming() && !self.dialogue.is_subscribed()
            || self.state.must_finish()
            || !self.dialogue.pending().all(is_passive);
        if is_sending {
            Some(Role::Sending)
        } else {
            let is_subscriber = self.dialogue.is_subscribed() && self.is_movable();
            (is_subscriber || !self.is_idle()).then_some(Role::Listening)
        }
    }

    /// Whether the connection to the server may end now without the client noticing.
    pub(super) fn may_detach(&self, stage: Stage) -> bool {
        stage.is_draining()
            && self.is_movable()
            && self.is_idle()
            && (self.has_all_messages || !self.dialogue.is_subscribed())
    }

    /// Whether the client waits for what others write or publish.
    pub(super) fn is_listener(&self) -> bool {
        self.blocked.is_some() || self.is_resubscribing || self.dialogue.is_subscribed()
    }

    /// Whether the client has ended, and nothing remains to be run for it.
    pub(super) fn is_exhausted(&self) -> bool {
        self.has_ended && (self.commands.buffered() == 0 || self.is_starved || self.is_cancelled())
    }

    /// Begins with the server of that term, after [`Conversation::may_detach`].
    pub(super) fn attach(&mut self, term: u64) {
        self.cursors = Cursors::of(term);
        let previous = take(&mut self.dialogue);
        self.replies = Splitter::default();
        self.is_resubscribing = previous.is_subscribed();
        self.has_all_messages = false;
        self.has_ended_while_held |= self.has_ended;
        let mut commands = Splitter::of_commands();
        commands.push(&self.state.transfer(previous.subscriptions()));
        while let Some(command) = commands.next_piece() {
            let scan = self.cursors.unmark(command);
            self.send_own(scan.as_deref().unwrap_or(command.bytes), Tag::Transfer);
        }
    }

    fn is_cancelled(&self) -> bool {
        (self.blocked.as_ref()).is_some_and(|blocked| blocked.phase == Phase::Cancelled)
    }

    fn is_idle(&self) -> bool {
        self.dialogue.pending().len() == 0
            && self.to_server.is_empty()
            && !self.commands.is_streaming()
            && !self.replies.is_streaming()
    }

    fn is_movable(&self) -> bool {
        !self.dialogue.is_opaque()
            && !self.state.is_pinned
            && !self.state.must_finish()
            && self.state.has_transaction() == self.dialogue.is_in_transaction()
    }

    fn pass_replies(&mut self) -> io::Result<()> {
        let mut replies = take(&mut self.replies);
        loop {
            if self.dialogue.is_opaque() {
                replies.give_up();
            }
            let Some(piece) = replies.next_piece() else {
                break;
            };
            let mut bytes = Cow::Borrowed(piece.bytes);
            match piece.part {
                Part::Rest => {}
                Part::Unknown => self.give_up()?,
                Part::Whole | Part::Head => {
                    self.is_discarding = !self.receive(piece, &mut bytes)?;
                }
            }
            if !self.is_discarding {
                self.to_client.bytes.extend_from_slice(&bytes);
            }
        }
        self.replies = replies;
        Ok(())
    }

    /// Returns whether the reply is for the client, which gets it as `bytes`.
    fn receive(&mut self, reply: Piece<'_>, bytes: &mut Cow<'_, [u8]>) -> io::Result<bool> {
        let Reply::To(tag) = self.dialogue.receive(reply) else {
            return Ok(true);
        };
        let is_queued = self.dialogue.is_in_transaction();
        if is_queued && reply.is_error() {
            self.state.fail_transaction();
        }
        match tag {
            Tag::Plain => return Ok(true),
            Tag::Scan => {
                if let Some(marked) = self.cursors.mark(reply) {
                    *bytes = Cow::Owned(marked);
                }
                return Ok(true);
            }
            Tag::Change(_) if reply.is_error() => return Ok(true),
            Tag::Change(change) => {
                let change = if is_queued { Change::Pin } else { change };
                self.state.apply(change, reply);
                return Ok(true);
            }
            Tag::Blocking => {
                let is_unblocked = reply.bytes.starts_with(b"-UNBLOCKED client unblocked");
                self.blocked
                    .take_if(|blocked| !is_unblocked || blocked.phase == Phase::Sent);
                if let Some(blocked) = &mut self.blocked {
                    blocked.phase = Phase::Cancelled;
                }
                return Ok(self.blocked.is_none());
            }
            Tag::Abort | Tag::Transfer if reply.is_error() => {
                return Err(io::Error::other(
                    "the new writer refuses the connection's state",
                ));
            }
            Tag::Abort if self.state.is_resp3 => self.to_client.bytes.extend(b"_\r\n"),
            Tag::Abort => self.to_client.bytes.extend(b"*-1\r\n"),
            Tag::LastMessage => self.has_all_messages = true,
            Tag::Transfer | Tag::Arrival => {}
        }
        self.own_commands -= 1;
        self.is_resubscribing &= self.own_commands > 0;
        Ok(false)
    }

    fn send_own_commands(&mut self, stage: Stage, now: fn() -> Instant) -> io::Result<()> {
        let is_open = matches!(stage, Stage::Resuming | Stage::Open);
        // The login and the database must have been accepted first.
        if is_open
            && self.own_commands == 0
            && !self.has_ended
            && let Some(blocked) = &mut self.blocked
            && blocked.phase == Phase::Cancelled
        {
            blocked.phase = Phase::Sent;
            let bytes = blocked.command.repeat(now());
            self.send_own(PING, Tag::Arrival);
            self.send(whole(&bytes), Tag::Blocking);
        } else if stage == Stage::Quiet
            && self.dialogue.is_subscribed()
            && !self.dialogue.is_in_transaction()
            && !self.has_all_messages
            && self.is_movable()
            && self.is_idle()
        {
            self.send_own(PING, Tag::LastMessage);
        }
        // A client that reads only after it has sent its whole pipeline must not wait behind its blocking command.
        let buffered = self.commands.buffered();
        let is_stuck = buffered >= BUFFERED_MAX && self.to_client.is_full();
        if self.blocked.is_some()
            && !self.is_cancelled()
            && self.own_commands == 0
            && (is_stuck || self.has_ended && buffered > 0)
        {
            self.give_up()?;
        }
        Ok(())
    }

    fn pass_commands(&mut self, stage: Stage, now: fn() -> Instant) -> io::Result<()> {
        let mut commands = take(&mut self.commands);
        self.is_starved = false;
        while !self.to_server.is_full() && (commands.is_streaming() || self.admits(stage)) {
            let Some(piece) = commands.next_piece() else {
                self.is_starved = true;
                break;
            };
            match piece.part {
                Part::Whole | Part::Head if !self.dialogue.is_opaque() => {
                    self.send_command(piece, now);
                }
                _ => self.to_server.bytes.extend_from_slice(piece.bytes),
            }
            if piece.part == Part::Unknown || self.dialogue.is_opaque() {
                self.give_up()?;
            }
        }
        self.commands = commands;
        Ok(())
    }

    fn admits(&self, stage: Stage) -> bool {
        self.own_commands == 0
            && self.blocked.is_none()
            && (stage == Stage::Open
                || stage.is_draining() && self.state.must_finish() && !self.dialogue.is_opaque())
    }

    fn send_command(&mut self, command: Piece<'_>, now: fn() -> Instant) {
        if self.state.send(command) {
            self.send_own(DISCARD, Tag::Abort);
        } else if let Some(blocking) = Blocking::of(command, now) {
            // The command could pop an element that was pushed after the client had left, and nobody would receive it.
            let phase = if self.has_ended_while_held && !self.state.has_transaction() {
                Phase::Cancelled
            } else {
                self.send(command, Tag::Blocking);
                Phase::Sent
            };
            self.blocked = Some(Blocked {
                command: blocking,
                phase,
            });
        } else if let Some(scan) = self.cursors.unmark(command) {
            self.send(whole(&scan), Tag::Scan);
        } else {
            self.send(command, Change::of(command).map_or(Tag::Plain, Tag::Change));
        }
    }

    fn send_own(&mut self, command: &[u8], tag: Tag) {
        self.own_commands += 1;
        self.send(whole(command), tag);
    }

    fn send(&mut self, command: Piece<'_>, tag: Tag) {
        self.dialogue.send(command, tag);
        self.to_server.bytes.extend_from_slice(command.bytes);
    }

    /// Relays all further bytes as they are, unless the client would then see what the relay has done.
    fn give_up(&mut self) -> io::Result<()> {
        if self.own_commands > 0 || self.state.is_watch_broken() {
            return Err(io::Error::other(
                "a moved connection can no longer be followed",
            ));
        }
        self.dialogue.give_up();
        self.blocked = None;
        self.is_discarding = false;
        Ok(())
    }
}

fn whole(bytes: &[u8]) -> Piece<'_> {
    Piece {
        part: Part::Whole,
        bytes,
    }
}
