//! What the server remembers about a connection, and the commands that give another server the same. No IO.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::resp::{Part, Piece};
use crate::session::encode;

/// A larger transaction must end before the handover.
const TRANSACTION_BYTES_MAX: usize = 1 << 20;

#[derive(Default)]
pub(super) struct State {
    options: BTreeMap<Setting, Vec<u8>>,
    pub(super) is_resp3: bool,
    /// The connection has state that no command can repeat, such as the keys that it caches.
    pub(super) is_pinned: bool,
    /// The commands since `MULTI`.
    transaction: Option<Transaction>,
    watch: Watch,
}

/// The options of a connection, in the order in which they are repeated.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Setting {
    Login,
    Name,
    Protocol,
    Database,
    LibraryName,
    LibraryVersion,
    Capabilities,
    NoEvict,
    NoTouch,
    ReadOnly,
}

/// What a command changes if it succeeds.
pub(super) enum Change {
    Options(Vec<(Setting, Vec<u8>)>),
    Pin,
    Reset,
}

/// A command that may wait in the server.
pub(super) struct Blocking {
    words: Vec<Vec<u8>>,
    /// The index of the timeout.
    timeout: usize,
    is_in_seconds: bool,
    since: Instant,
}

enum Transaction {
    Recorded(Vec<u8>),
    /// The transaction is too large, or the server has refused one of its commands.
    Unrepeatable,
}

#[derive(Clone, Copy, Default, PartialEq)]
enum Watch {
    #[default]
    None,
    Active,
    /// The keys were watched on another server, so they may have changed unnoticed.
    Broken,
}

impl State {
    /// Follows transactions. Returns true for an `EXEC` that must fail as if a watched key had changed.
    pub(super) fn send(&mut self, command: Piece<'_>) -> bool {
        let name = command.name(0);
        match (name.bytes(), &mut self.transaction) {
            (b"EXEC" | b"DISCARD", Some(_)) | (b"RESET", _) => {
                self.transaction = None;
                return std::mem::take(&mut self.watch) == Watch::Broken && name.bytes() == b"EXEC";
            }
            (_, Some(Transaction::Recorded(bytes)))
                if command.part == Part::Whole && bytes.len() < TRANSACTION_BYTES_MAX =>
            {
                bytes.extend_from_slice(command.bytes);
            }
            (_, Some(transaction)) => *transaction = Transaction::Unrepeatable,
            (b"MULTI", None) => {
                self.transaction = Some(Transaction::Recorded(command.bytes.to_vec()));
            }
            (b"WATCH", None) if self.watch == Watch::None => self.watch = Watch::Active,
            (b"UNWATCH", None) => self.watch = Watch::None,
            _ => {}
        }
        false
    }

    /// Notes an error reply within a transaction.
    pub(super) fn fail_transaction(&mut self) {
        if let Some(transaction) = &mut self.transaction {
            *transaction = Transaction::Unrepeatable;
        }
    }

    pub(super) fn apply(&mut self, change: Change, reply: Piece<'_>) {
        match change {
            Change::Options(options) => {
                if options
                    .iter()
                    .any(|(setting, _)| *setting == Setting::Protocol)
                {
                    self.is_resp3 = reply.bytes.starts_with(b"%");
                }
                self.options.extend(options);
            }
            Change::Pin => self.is_pinned = true,
            Change::Reset => {
                self.options.clear();
                self.is_resp3 = false;
            }
        }
    }

    /// Whether a transaction is open that cannot be repeated.
    pub(super) fn must_finish(&self) -> bool {
        matches!(self.transaction, Some(Transaction::Unrepeatable))
    }

    pub(super) fn has_transaction(&self) -> bool {
        self.transaction.is_some()
    }

    pub(super) fn is_watch_broken(&self) -> bool {
        self.watch == Watch::Broken
    }

    /// The commands for the next server.
    pub(super) fn transfer<'a>(
        &mut self,
        subscriptions: impl Iterator<Item = [&'a [u8]; 2]>,
    ) -> Vec<u8> {
        if self.watch == Watch::Active {
            self.watch = Watch::Broken;
        }
        let mut commands = Vec::from_iter(self.options.values().flatten().copied());
        commands.extend(subscriptions.flat_map(|words| encode(&words)));
        if let Some(Transaction::Recorded(bytes)) = &self.transaction {
            commands.extend(bytes);
        }
        commands
    }
}

impl Change {
    pub(super) fn of(command: Piece<'_>) -> Option<Self> {
        let setting = match command.name(0).bytes() {
            b"AUTH" => Setting::Login,
            b"SELECT" => Setting::Database,
            b"READONLY" | b"READWRITE" => Setting::ReadOnly,
            b"RESET" => return Some(Self::Reset),
            b"HELLO" => return Some(Self::of_hello(command)),
            // Other connections send their invalidations to this one's id.
            b"SUBSCRIBE" if command.words().any(|word| word == b"__redis__:invalidate") => {
                return Some(Self::Pin);
            }
            b"CLIENT" => match command.name(1).bytes() {
                b"SETNAME" => Setting::Name,
                b"SETINFO" if command.name(2).bytes() == b"LIB-NAME" => Setting::LibraryName,
                b"SETINFO" => Setting::LibraryVersion,
                b"CAPA" => Setting::Capabilities,
                b"NO-EVICT" => Setting::NoEvict,
                b"NO-TOUCH" => Setting::NoTouch,
                b"GETNAME" | b"GETREDIR" | b"HELP" | b"ID" | b"INFO" | b"KILL" | b"LIST"
                | b"PAUSE" | b"TRACKINGINFO" | b"UNBLOCK" | b"UNPAUSE" => return None,
                _ => return Some(Self::Pin),
            },
            _ => return None,
        };
        Some(match command.part {
            Part::Whole => Self::Options(vec![(setting, command.bytes.to_vec())]),
            _ => Self::Pin,
        })
    }

    /// Later commands can replace each of its options.
    fn of_hello(command: Piece<'_>) -> Self {
        let words = Vec::from_iter(command.words());
        let mut options = Vec::new();
        let mut rest = words.get(2..).unwrap_or_default();
        if let Some(version) = words.get(1).copied() {
            options.push((Setting::Protocol, encode(&[words[0], version])));
        }
        loop {
            rest = match rest {
                [] if command.part == Part::Whole => return Self::Options(options),
                [option, _, _, after @ ..] if option.eq_ignore_ascii_case(b"AUTH") => {
                    options.push((Setting::Login, encode(&rest[..3])));
                    after
                }
                // The user may be allowed `HELLO`, but not `CLIENT SETNAME`.
                [option, name, after @ ..] if option.eq_ignore_ascii_case(b"SETNAME") => {
                    options.push((Setting::Name, encode(&[words[0], words[1], *option, *name])));
                    after
                }
                _ => return Self::Pin,
            };
        }
    }
}

impl Blocking {
    pub(super) fn of(command: Piece<'_>, now: impl FnOnce() -> Instant) -> Option<Self> {
        let last = || command.words().count() - 1;
        let name = command.name(0);
        let timeout = match name.bytes() {
            b"BLPOP" | b"BRPOP" | b"BRPOPLPUSH" | b"BLMOVE" | b"BZPOPMIN" | b"BZPOPMAX"
            | b"WAIT" | b"WAITAOF" => last(),
            b"BLMPOP" | b"BZMPOP" => 1,
            b"XREAD" | b"XREADGROUP" => {
                // The names of the group and the consumer come first.
                let skipped = if command.name(1).bytes() == b"GROUP" {
                    4
                } else {
                    1
                };
                let options = command.words().enumerate().skip(skipped);
                let mut options =
                    options.take_while(|(_, word)| !word.eq_ignore_ascii_case(b"STREAMS"));
                options
                    .find(|(_, word)| word.eq_ignore_ascii_case(b"BLOCK"))?
                    .0
                    + 1
            }
            _ => return None,
        };
        (command.part == Part::Whole).then(|| Self {
            words: command.words().map(<[u8]>::to_vec).collect(),
            timeout,
            is_in_seconds: name.bytes().starts_with(b"B"),
            since: now(),
        })
    }

    /// The command with what remains of its timeout.
    pub(super) fn repeat(&self, now: Instant) -> Vec<u8> {
        let mut words = self.words.clone();
        if let Some(word) = words.get_mut(self.timeout)
            && let Some(timeout) = self.duration(word).filter(|timeout| !timeout.is_zero())
        {
            // Zero would mean no timeout, and the server rounds down.
            let remaining =
                (timeout.saturating_sub(now - self.since)).max(Duration::from_millis(2));
            *word = match self.is_in_seconds {
                true => format!("{:.3}", remaining.as_secs_f64()).into_bytes(),
                false => remaining.as_millis().to_string().into_bytes(),
            };
        }
        encode(&words)
    }

    fn duration(&self, word: &[u8]) -> Option<Duration> {
        let text = str::from_utf8(word).ok()?;
        match self.is_in_seconds {
            true => Duration::try_from_secs_f64(text.parse().ok()?).ok(),
            false => text.parse().ok().map(Duration::from_millis),
        }
    }
}
