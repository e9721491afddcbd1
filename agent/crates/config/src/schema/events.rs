//! The keys of `[events]`.

use crate::hook::{CommandLine, EventKinds, HooksOn, WebhookUrl};
use crate::key::{AnyKey, Initial, Key, KeyId};

pub(super) static KEYS: &[&dyn AnyKey] = &[&COMMAND, &WEBHOOK, &ON, &HOOKS_ON];

const fn id(name: &'static str) -> KeyId {
    KeyId {
        table: "events",
        name,
    }
}

pub(crate) static COMMAND: Key<CommandLine> = Key::new(
    id("command"),
    Initial::Default(""),
    "Program and arguments to run for each event, without a shell. The event's JSON is on standard input.",
);

pub(crate) static WEBHOOK: Key<WebhookUrl> = Key::new(
    id("webhook"),
    Initial::Unset {
        example: "http://127.0.0.1:9000/events",
    },
    "URL that the JSON of each event is posted to; http or https.",
);

pub(crate) static ON: Key<EventKinds> = Key::new(
    id("on"),
    Initial::Default(
        "failed,left,returned,restarted,removed,identity-conflict,gossip-restarted,operator,app-unhealthy,app-healthy",
    ),
    "Event kinds delivered to the command and webhook; `basic-agent events` shows all events.",
);

pub(crate) static HOOKS_ON: Key<HooksOn> = Key::new(
    id("hooks_on"),
    Initial::Default("one-node"),
    "Which agents deliver an event that all of them observe: one-node or every-node. Must be the same on every node.",
);
