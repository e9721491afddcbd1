//! Pairs a connection's replies with its commands. No IO.

use std::collections::{BTreeSet, VecDeque};

use super::resp::{Part, Piece};

/// A client may send any number of commands before it reads a reply, so a longer pipeline is not followed.
const PENDING_MAX: usize = 1 << 18;
/// The commands that subscribe to each kind of channel.
const SUBSCRIBE: [&[u8]; 3] = [b"SUBSCRIBE", b"PSUBSCRIBE", b"SSUBSCRIBE"];

/// `T` is what the caller remembers about a command until its reply.
pub(super) struct Dialogue<T> {
    pending: VecDeque<Pending<T>>,
    channels: [BTreeSet<Vec<u8>>; 3],
    /// RESP2 has no type for a message.
    are_messages_arrays: bool,
    is_in_transaction: bool,
    is_opaque: bool,
}

pub(super) enum Reply<T> {
    /// The last reply to that command.
    To(T),
    /// A message, an earlier one of several replies, or anything on an opaque connection.
    Other,
}

struct Pending<T> {
    tag: T,
    kind: Kind,
}

enum Kind {
    Plain,
    Multi,
    Exec,
    Discard,
    Reset,
    Subscription(Box<Subscription>),
}

/// A command that gets a reply for each channel.
struct Subscription {
    /// An index of [`SUBSCRIBE`].
    kind: usize,
    is_added: bool,
    /// Without any, the command removes all.
    channels: VecDeque<Vec<u8>>,
}

impl<T> Default for Dialogue<T> {
    fn default() -> Self {
        Self {
            pending: VecDeque::new(),
            channels: Default::default(),
            are_messages_arrays: false,
            is_in_transaction: false,
            is_opaque: false,
        }
    }
}

impl<T> Dialogue<T> {
    /// Notes the start of a command. Returns the tag if the connection is opaque.
    pub(super) fn send(&mut self, command: Piece<'_>, tag: T) -> Option<T> {
        let is_followed = !self.is_opaque && self.pending.len() < PENDING_MAX;
        let Some(kind) = is_followed.then(|| self.kind_of(command)).flatten() else {
            self.is_opaque = true;
            return Some(tag);
        };
        self.pending.push_back(Pending { tag, kind });
        None
    }

    /// Notes the start of a reply.
    pub(super) fn receive(&mut self, reply: Piece<'_>) -> Reply<T> {
        if self.is_opaque || self.is_message(reply) {
            return Reply::Other;
        }
        let Some(pending) = self.pending.front_mut() else {
            // The server refuses the connection.
            self.is_opaque = true;
            return Reply::Other;
        };
        match &mut pending.kind {
            Kind::Exec => self.is_in_transaction = false,
            _ if reply.is_error() => {}
            Kind::Plain => {}
            Kind::Multi => self.is_in_transaction = true,
            Kind::Discard => self.is_in_transaction = false,
            Kind::Reset => {
                self.is_in_transaction = false;
                self.channels = Default::default();
            }
            Kind::Subscription(_) if self.is_in_transaction => {
                self.is_opaque = true;
                return Reply::Other;
            }
            Kind::Subscription(subscription) => {
                self.are_messages_arrays = reply.bytes.starts_with(b"*");
                if !subscription.confirm(&mut self.channels[subscription.kind]) {
                    return Reply::Other;
                }
            }
        }
        (self.pending.pop_front()).map_or(Reply::Other, |pending| Reply::To(pending.tag))
    }

    /// Whether replies can no longer be paired with commands.
    pub(super) fn is_opaque(&self) -> bool {
        self.is_opaque
    }

    pub(super) fn give_up(&mut self) {
        self.is_opaque = true;
    }

    /// Whether the server has accepted a `MULTI`, and not yet ended it.
    pub(super) fn is_in_transaction(&self) -> bool {
        self.is_in_transaction
    }

    pub(super) fn is_subscribed(&self) -> bool {
        self.channels.iter().any(|channels| !channels.is_empty())
    }

    /// The commands that would repeat the subscriptions.
    pub(super) fn subscriptions(&self) -> impl Iterator<Item = [&[u8]; 2]> {
        let kinds = SUBSCRIBE.into_iter().zip(&self.channels);
        kinds.flat_map(|(name, channels)| {
            channels
                .iter()
                .map(move |channel| [name, channel.as_slice()])
        })
    }

    /// The commands without a reply.
    pub(super) fn pending(&self) -> impl ExactSizeIterator<Item = &T> {
        self.pending.iter().map(|pending| &pending.tag)
    }

    /// `None` for a command after which the server replies in other ways.
    fn kind_of(&self, command: Piece<'_>) -> Option<Kind> {
        let subscription = |kind, is_added| {
            let subscription = Subscription {
                kind,
                is_added,
                channels: command.words().skip(1).map(<[u8]>::to_vec).collect(),
            };
            (command.part == Part::Whole).then(|| Kind::Subscription(Box::new(subscription)))
        };
        let is_subscription = |pending: &Pending<T>| matches!(pending.kind, Kind::Subscription(_));
        match command.name(0).bytes() {
            b"MULTI" => Some(Kind::Multi),
            b"EXEC" => Some(Kind::Exec),
            b"DISCARD" => Some(Kind::Discard),
            b"RESET" => Some(Kind::Reset),
            b"SUBSCRIBE" => subscription(0, true),
            b"PSUBSCRIBE" => subscription(1, true),
            b"SSUBSCRIBE" => subscription(2, true),
            b"UNSUBSCRIBE" => subscription(0, false),
            b"PUNSUBSCRIBE" => subscription(1, false),
            b"SUNSUBSCRIBE" => subscription(2, false),
            b"MONITOR" | b"SYNC" | b"PSYNC" | b"REPLCONF" => None,
            b"CLIENT" if command.name(1).bytes() == b"REPLY" => None,
            b"SCRIPT" if command.name(1).bytes() == b"DEBUG" => None,
            b"HELLO" if self.is_subscribed() || self.pending.iter().any(is_subscription) => None,
            _ => Some(Kind::Plain),
        }
    }

    fn is_message(&self, reply: Piece<'_>) -> bool {
        match reply.bytes.first() {
            Some(b'>') => !reply.name(0).bytes().ends_with(b"SUBSCRIBE"),
            Some(b'*') if self.are_messages_arrays && self.is_subscribed() => {
                reply.name(0).bytes().ends_with(b"MESSAGE")
            }
            _ => false,
        }
    }
}

impl Subscription {
    /// Applies one reply, and returns whether it was the last.
    fn confirm(&mut self, subscribed: &mut BTreeSet<Vec<u8>>) -> bool {
        let Some(channel) = self.channels.pop_front() else {
            subscribed.pop_first();
            return subscribed.is_empty();
        };
        if self.is_added {
            subscribed.insert(channel);
        } else {
            subscribed.remove(&channel);
        }
        self.channels.is_empty()
    }
}
