//! The relay's decisions: where commands end, which replies wait, and how a client moves.

use std::mem::take;
use std::time::{Duration, Instant};

use super::conversation::Conversation;
use super::ledger::Ledger;
use super::resp::{COMMAND_BYTES_MAX, Part, Piece, Splitter};
use super::state::Blocking;
use super::unconfirmed::Unconfirmed;
use crate::scripts::Scripts;
use crate::session::encode;
use crate::view::handover::{Role, Stage};

const UNBLOCKED: &str = "-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n";

/// Encodes commands that are separated by semicolons.
fn commands(text: &str) -> Vec<u8> {
    let command = |line: &str| encode(&Vec::from_iter(line.split(' ')));
    text.split("; ").flat_map(command).collect()
}

fn split(splitter: &mut Splitter, bytes: &[u8]) -> Vec<(Part, Vec<u8>)> {
    splitter.push(bytes);
    std::iter::from_fn(|| {
        splitter
            .next_piece()
            .map(|piece| (piece.part, piece.bytes.to_vec()))
    })
    .collect()
}

fn confirmation(kind: char, name: &str, channel: &str, count: usize) -> String {
    format!(
        "{kind}3\r\n${}\r\n{name}\r\n${}\r\n{channel}\r\n:{count}\r\n",
        name.len(),
        channel.len()
    )
}

#[test]
fn replies_are_found_wherever_the_stream_is_cut() {
    let long = format!("$100\r\n{}\r\n", "\r\n".repeat(50));
    let replies = [
        "+OK\r\n",
        "$-1\r\n",
        "*0\r\n",
        "*2\r\n*1\r\n:1\r\n$0\r\n\r\n",
        &long,
        "%1\r\n+a\r\n~1\r\n_\r\n",
        "|1\r\n+a\r\n#t\r\n,1.5\r\n",
    ];
    let stream = replies.concat().into_bytes();
    for size in 1..stream.len() {
        let mut splitter = Splitter::default();
        let mut found = Vec::<Vec<u8>>::new();
        for (part, bytes) in stream
            .chunks(size)
            .flat_map(|chunk| split(&mut splitter, chunk))
        {
            match part {
                Part::Rest => found.last_mut().unwrap().extend(bytes),
                _ => found.push(bytes),
            }
        }
        assert_eq!(found, replies.map(str::as_bytes), "in chunks of {size}");
    }
}

#[test]
fn a_command_that_the_server_may_read_differently_is_unknown() {
    let large = format!(
        "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${}\r\n",
        COMMAND_BYTES_MAX + 1
    );
    let table = [
        ("PING\r\n", Some(Part::Whole)),
        ("*1\r\n$4\r\nPI", None),
        (" \r\n", Some(Part::Rest)),
        ("*0\r\n", Some(Part::Rest)),
        ("*-1\r\n", Some(Part::Rest)),
        (&large, Some(Part::Head)),
        ("\"SET\" k v\n", Some(Part::Unknown)),
        (">1\r\n", Some(Part::Unknown)),
        ("*1\r\n:1\r\n", Some(Part::Unknown)),
        ("*1\r\n$-1\r\n", Some(Part::Unknown)),
        ("*x\r\n", Some(Part::Unknown)),
        ("*9223372036854775807\r\n", Some(Part::Unknown)),
    ];
    for (text, part) in table {
        let pieces = split(&mut Splitter::of_commands(), text.as_bytes());
        assert_eq!(pieces.first().map(|piece| piece.0), part, "{text:?}");
    }
}

/// The writer's relay with several connections. The next observation is always `next`.
struct Writer {
    keys: Unconfirmed,
    scripts: Scripts,
    ledgers: [Ledger; 2],
    next: u64,
}

impl Writer {
    /// The keys `a` and `b` have different slots.
    fn new() -> Self {
        let effect = |keys: &Unconfirmed, text| {
            keys.effect(Piece {
                part: Part::Whole,
                bytes: &commands(text),
            })
        };
        let mut tables = std::iter::repeat_with(Unconfirmed::new);
        Self {
            keys: tables
                .find(|table| effect(table, "GET a") != effect(table, "GET b"))
                .unwrap(),
            scripts: Scripts::default(),
            ledgers: Default::default(),
            next: 7,
        }
    }

    fn send(&mut self, client: usize, text: &str) {
        for (part, bytes) in split(&mut Splitter::of_commands(), &commands(text)) {
            self.ledgers[client].send(
                Piece {
                    part,
                    bytes: &bytes,
                },
                &self.keys,
                &self.scripts,
            );
        }
    }

    /// The observation for which each piece waits.
    fn reply(&mut self, client: usize, text: &str) -> Vec<u64> {
        let pieces = split(&mut Splitter::default(), text.as_bytes());
        let receive = |(part, bytes): (Part, Vec<u8>)| {
            self.ledgers[client].receive(
                Piece {
                    part,
                    bytes: &bytes,
                },
                self.next,
                &self.keys,
                &self.scripts,
            )
        };
        pieces.into_iter().map(receive).collect()
    }

    /// What reads of `a` and `b` on the second connection wait for.
    fn reads(&mut self) -> Vec<u64> {
        self.send(1, "GET a; GET b");
        self.reply(1, "$-1\r\n$-1\r\n")
    }
}

#[test]
fn a_read_waits_only_for_writes_to_its_own_keys() {
    let mut writer = Writer::new();
    assert_eq!(writer.reads(), [0, 0]);
    writer.send(0, "set a 1");
    assert_eq!(writer.reads(), [7, 0], "the write may have run");
    assert_eq!(writer.reply(0, "+OK\r\n"), [7]);
    writer.next = 9;
    assert_eq!(writer.reads(), [7, 0], "no later observation is needed");
    writer.send(1, "MGET b a; DBSIZE; PING");
    assert_eq!(writer.reply(1, "*0\r\n:1\r\n+PONG\r\n"), [7, 9, 0]);
}

#[test]
fn a_script_or_an_unknown_command_may_write_any_key() {
    for command in ["EVALSHA 0 0", "FLUSHALL", "BF.ADD c 1", "SORT c STORE d"] {
        let mut writer = Writer::new();
        writer.send(0, command);
        assert_eq!(writer.reads(), [7, 7], "{command}");
    }
}

#[test]
fn a_transaction_marks_its_keys_until_it_has_run() {
    let mut writer = Writer::new();
    writer.send(0, "MULTI; INCR a; GET b; EXEC");
    assert_eq!(writer.reply(0, "+OK\r\n+QUEUED\r\n+QUEUED\r\n"), [0, 0, 0]);
    writer.next = 8;
    assert_eq!(writer.reads(), [8, 0]);
    assert_eq!(writer.ledgers[0].marks().len(), 1);
    assert_eq!(writer.reply(0, "*2\r\n:1\r\n$-1\r\n"), [8]);
    writer.next = 9;
    assert_eq!(writer.reads(), [8, 0]);
    writer.send(0, "MULTI; INCR a");
    assert_eq!(
        writer.reply(0, "-NOPERM\r\n:2\r\n"),
        [0, 9],
        "the write was not queued"
    );
}

#[test]
fn a_write_without_a_reply_marks_all_keys_until_its_connection_ends() {
    let mut writer = Writer::new();
    writer.send(0, "CLIENT REPLY OFF");
    assert_eq!(writer.reads(), [0, 0]);
    writer.send(0, "SET a 1; SET a 2");
    assert_eq!(writer.reads(), [7, 7]);
    writer.keys.end(&writer.ledgers[0].marks(), 7);
    writer.next = 8;
    assert_eq!(writer.reads(), [7, 7]);
}

#[test]
fn a_large_reply_waits_once_and_a_busy_servers_refusal_not_at_all() {
    let mut writer = Writer::new();
    writer.send(0, "GETDEL a; SET b 1");
    let mut splitter = Splitter::default();
    let reply = format!("$300\r\n{}\r\n", "x".repeat(300));
    let mut waits = Vec::new();
    for (part, bytes) in reply
        .as_bytes()
        .chunks(100)
        .flat_map(|chunk| split(&mut splitter, chunk))
    {
        waits.push(writer.ledgers[0].receive(
            Piece {
                part,
                bytes: &bytes,
            },
            7,
            &writer.keys,
            &writer.scripts,
        ));
    }
    assert_eq!(waits, [7, 0, 0, 0]);
    assert_eq!(
        writer.reply(0, "-BUSY Redis is busy running a script.\r\n"),
        [0]
    );
}

#[test]
fn only_the_scripts_that_the_server_accepts_go_to_the_standbys() {
    let mut writer = Writer::new();
    writer.send(0, "SCRIPT LOAD first; EVAL refused 0; EVAL second 0");
    writer.reply(0, "+sha\r\n-NOAUTH\r\n:1\r\n");
    assert_eq!(writer.scripts.texts(), ["first", "second"]);
}

/// A client's side of the relay.
struct Client {
    conversation: Conversation,
    stage: Stage,
    term: u64,
}

impl Client {
    /// A client that has exchanged these commands and replies.
    fn after(text: &str, replies: &str) -> Self {
        let mut client = Self {
            conversation: Conversation::new(),
            stage: Stage::Open,
            term: 0,
        };
        assert_eq!(client.send(text), text);
        assert_eq!(client.reply(replies), replies);
        client
    }

    /// Returns the commands that the server gets.
    fn enter(&mut self, stage: Stage) -> String {
        self.stage = stage;
        self.conversation.advance(stage, Instant::now).unwrap();
        let pieces = split(
            &mut Splitter::of_commands(),
            &take(&mut self.conversation.to_server.bytes),
        );
        let text = |(part, bytes): (Part, Vec<u8>)| {
            let words = Piece {
                part,
                bytes: &bytes,
            }
            .words();
            Vec::from_iter(words.map(String::from_utf8_lossy)).join(" ")
        };
        Vec::from_iter(pieces.into_iter().map(text)).join("; ")
    }

    fn send(&mut self, text: &str) -> String {
        self.conversation.commands.push(&commands(text));
        self.enter(self.stage)
    }

    /// Returns what the client gets.
    fn reply(&mut self, text: &str) -> String {
        self.conversation.replies.push(text.as_bytes());
        self.conversation.advance(self.stage, Instant::now).unwrap();
        String::from_utf8(take(&mut self.conversation.to_client.bytes)).unwrap()
    }

    fn role(&self) -> Option<Role> {
        self.conversation.role(self.stage)
    }

    fn may_detach(&self) -> bool {
        self.conversation.may_detach(self.stage)
    }

    /// Returns the commands that the next server gets first.
    fn hand_over(&mut self) -> String {
        assert_eq!(self.enter(Stage::Quiet), "");
        assert!(self.may_detach());
        self.term += 1;
        self.conversation.attach(self.term);
        self.enter(Stage::Resuming)
    }
}

#[test]
fn a_handover_waits_for_replies_and_holds_new_commands() {
    let mut client = Client::after("INCR a", "");
    client.enter(Stage::Draining);
    assert_eq!(client.send("INCR b"), "");
    assert_eq!(client.role(), Some(Role::Sending));
    assert!(!client.may_detach());
    assert_eq!(client.reply(":1\r\n"), ":1\r\n");
    assert_eq!(client.hand_over(), "");
    assert_eq!(client.enter(Stage::Open), "INCR b");
}

#[test]
fn a_scan_continues_on_any_connection_and_restarts_on_another_server() {
    let keys = format!("*1\r\n$99\r\n{}\r\n", "k".repeat(99));
    let page = |cursor: &str| format!("*2\r\n${}\r\n{cursor}\r\n{keys}", cursor.len());
    let cursor = ((1u64 << 40) + 17).to_string();
    for scan in ["SCAN", "hscan h", "SSCAN s", "ZSCAN z"] {
        let command = |cursor: &str| format!("{scan} {cursor} COUNT 5");
        let mut client = Client::after(&command("0"), "");
        let reply = page("17");
        let (head, rest) = reply.split_at(70);
        assert_eq!(
            [head, rest].map(|part| client.reply(part)).concat(),
            page(&cursor)
        );

        // The last page, and a cursor that a script has returned, stay as they are.
        let mut client = Client::after(&command("17"), &page("0"));
        assert_eq!(client.send(&command(&cursor)), command("17"));
        assert_eq!(client.reply("-NOPERM 1\r\n"), "-NOPERM 1\r\n");
        client.send(&format!("MULTI; {}", command(&cursor)));
        client.reply("+OK\r\n+QUEUED\r\n");
        assert_eq!(client.hand_over(), format!("MULTI; {}", command("0")));
        client.reply("+OK\r\n+QUEUED\r\n");
        client.enter(Stage::Open);
        assert_eq!(client.send(&command(&cursor)), command("0"));
    }
}

#[test]
fn half_a_command_waits_for_the_next_server() {
    let mut client = Client::after("PING", "+PONG\r\n");
    let command = commands("SET a 1");
    client.conversation.commands.push(&command[..9]);
    assert_eq!(client.enter(Stage::Open), "");
    client.hand_over();
    client.conversation.commands.push(&command[9..]);
    assert_eq!(client.enter(Stage::Open), "SET a 1");
}

#[test]
fn the_accepted_options_move_and_the_login_comes_first() {
    let sent =
        "HELLO 3 AUTH old word SETNAME web; SELECT 2; SELECT 99; AUTH new word; AUTH wrong word";
    let mut client = Client::after(sent, "%0\r\n+OK\r\n-ERR\r\n+OK\r\n-WRONGPASS\r\n");
    assert_eq!(
        client.hand_over(),
        "AUTH new word; HELLO 3 SETNAME web; HELLO 3; SELECT 2"
    );
    client.enter(Stage::Open);
    assert_eq!(client.send("GET a"), "", "the database is not selected yet");
    assert_eq!(client.reply("+OK\r\n%0\r\n%0\r\n+OK\r\n"), "");
    assert_eq!(client.enter(Stage::Open), "GET a");
    assert_eq!(
        Client::after("SELECT 2; RESET", "+OK\r\n+RESET\r\n").hand_over(),
        ""
    );
}

#[test]
fn a_client_whose_options_the_next_server_refuses_is_closed() {
    let mut client = Client::after("SELECT 20", "+OK\r\n");
    client.hand_over();
    client
        .conversation
        .replies
        .push(b"-ERR DB index is out of range\r\n");
    assert!(
        client
            .conversation
            .advance(Stage::Open, Instant::now)
            .is_err()
    );
}

#[test]
fn a_transaction_moves_and_fails_if_it_watched_keys() {
    let mut client = Client::after("MULTI; INCR a", "+OK\r\n+QUEUED\r\n");
    assert_eq!(client.hand_over(), "MULTI; INCR a");
    client.reply("+OK\r\n+QUEUED\r\n");
    client.enter(Stage::Open);
    assert_eq!(client.send("EXEC"), "EXEC");

    let mut client = Client::after("WATCH a", "+OK\r\n");
    client.hand_over();
    client.enter(Stage::Open);
    assert_eq!(
        client.send("WATCH b; MULTI; EXEC; WATCH a; MULTI; EXEC"),
        "WATCH b; MULTI; DISCARD"
    );
    assert_eq!(
        client.reply("+OK\r\n+OK\r\n+OK\r\n"),
        "+OK\r\n+OK\r\n*-1\r\n"
    );
    assert_eq!(client.enter(Stage::Open), "WATCH a; MULTI; EXEC");
}

#[test]
fn a_transaction_with_an_error_ends_on_the_old_server() {
    let mut client = Client::after("MULTI; INCR a", "+OK\r\n-OOM\r\n");
    client.enter(Stage::Draining);
    assert_eq!(client.role(), Some(Role::Sending));
    assert_eq!(client.send("EXEC; GET a"), "EXEC");
    client.reply("-EXECABORT\r\n");
    assert!(client.may_detach());
}

#[test]
fn a_blocked_command_is_repeated_unless_it_has_popped() {
    let mut client = Client::after("BLPOP queue 0", "");
    assert_eq!(client.send("GET a"), "");
    client.enter(Stage::Quiet);
    assert_eq!(client.role(), Some(Role::Listening));
    assert_eq!(client.reply(UNBLOCKED), "");
    assert_eq!(client.hand_over(), "PING; BLPOP queue 0");
    assert_eq!(client.role(), Some(Role::Resuming));
    assert_eq!(client.reply("+PONG\r\n"), "");
    assert_eq!(client.role(), Some(Role::Sending));
    client.enter(Stage::Draining);
    assert_eq!(client.reply("*1\r\n+job\r\n"), "*1\r\n+job\r\n");
    assert_eq!(client.hand_over(), "");
    assert_eq!(client.enter(Stage::Open), "GET a");
    // Outside a handover, another client has asked for it.
    Client::after("BLPOP queue 0", UNBLOCKED);
}

#[test]
fn a_held_blocking_command_is_dropped_once_its_client_has_left() {
    let table = [
        ("INCR a; BRPOP queue 0; INCR b", "INCR a"),
        ("MULTI; BRPOP queue 0", "MULTI; BRPOP queue 0"),
    ];
    for (held, sent) in table {
        let mut client = Client::after("PING", "+PONG\r\n");
        client.enter(Stage::Draining);
        assert_eq!(client.send(held), "");
        client.conversation.note_input(false);
        assert_eq!(client.hand_over(), "");
        assert_eq!(client.enter(Stage::Open), sent);
        assert_eq!(client.enter(Stage::Open), "");
        assert!(client.conversation.is_exhausted());
    }
}

#[test]
fn a_repeated_command_gets_the_rest_of_its_timeout() {
    let table = [
        ("BRPOP a b 5", Some("BRPOP a b 3.000")),
        ("BLMPOP 1 1 a LEFT", Some("BLMPOP 0.002 1 a LEFT")),
        (
            "XREADGROUP GROUP block c BLOCK 2500 STREAMS s >",
            Some("XREADGROUP GROUP block c BLOCK 500 STREAMS s >"),
        ),
        ("XREAD STREAMS block 0", None),
    ];
    let began = Instant::now();
    for (command, repeated) in table {
        let blocking = Blocking::of(
            Piece {
                part: Part::Whole,
                bytes: &commands(command),
            },
            || began,
        );
        let later = began + Duration::from_secs(2);
        assert_eq!(
            blocking.map(|blocking| blocking.repeat(later)),
            repeated.map(commands),
            "{command}"
        );
    }
}

#[test]
fn a_subscriber_leaves_after_the_last_message_and_must_return_in_time() {
    for kind in ['*', '>'] {
        let replies = [
            ("subscribe", "a", 1),
            ("subscribe", "b", 2),
            ("psubscribe", "p*", 3),
            ("unsubscribe", "a", 2),
        ];
        let replies =
            replies.map(|(name, channel, count)| confirmation(kind, name, channel, count));
        let mut client = Client::after(
            "SUBSCRIBE a b; PSUBSCRIBE p*; UNSUBSCRIBE a",
            &replies.concat(),
        );
        assert_eq!(client.enter(Stage::Draining), "");
        assert_eq!(client.role(), Some(Role::Listening));
        assert_eq!(client.enter(Stage::Quiet), "PING");
        let message = confirmation(kind, "message", "b", 0);
        assert_eq!(client.reply(&message), message);
        assert!(!client.may_detach());
        assert_eq!(client.reply("*2\r\n$4\r\npong\r\n$0\r\n\r\n"), "");
        assert_eq!(client.hand_over(), "SUBSCRIBE b; PSUBSCRIBE p*");
        assert_eq!(client.role(), Some(Role::Resuming));
        assert!(
            client
                .conversation
                .advance(Stage::Open, Instant::now)
                .is_err()
        );
    }
}

#[test]
fn state_that_cannot_move_delays_no_handover() {
    let table = [
        ("CLIENT TRACKING ON", "+OK\r\n"),
        ("MONITOR", "+OK\r\n"),
        ("CLIENT REPLY OFF; SET a 1", ""),
        ("MULTI; SELECT 1; EXEC", "+OK\r\n+QUEUED\r\n*1\r\n+OK\r\n"),
    ];
    for (sent, replies) in table {
        let mut client = Client::after(sent, replies);
        client.enter(Stage::Quiet);
        assert_eq!(client.send("GET a"), "", "{sent}");
        assert!(client.role().is_none() && !client.may_detach(), "{sent}");
    }
}
