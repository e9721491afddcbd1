//! The keys of every `[sinks.NAME]`.

use std::path::PathBuf;
use std::time::Duration;

use basic_agent_types::sinks::{SinkFormat, SinkMode};

use crate::address::HealthPath;
use crate::family::Family;
use crate::hook::WebhookUrl;
use crate::key::{Initial, Key, KeyId};
use crate::sink::{self, SinkSource, Text, TextMap};

pub(crate) static SINKS: Family = Family {
    name: "sinks",
    keys: &[
        &URL,
        &SOURCE,
        &ENTITY,
        &BACKFILL,
        &FILTER,
        &FIELDS,
        &ROLES,
        &SECRET_FIELDS,
        &SOFT_DELETE,
        &RETAIN,
        &FORMAT,
        &METHOD,
        &PATH,
        &BODY,
        &HEADERS,
        &TOKEN_FILE,
        &SECRET_FILE,
        &MODE,
        &INTERVAL,
        &BATCH_SIZE,
        &CONCURRENCY,
        &RATE_LIMIT,
        &TIMEOUT,
        &RETRIES,
        &RETRY_INTERVAL,
        &HEALTH,
        &HEALTH_INTERVAL,
        &READ_BACK,
        &VERIFY_FIELDS,
        &VERIFY_INTERVAL,
    ],
    tables_max: 64,
    check_name: sink::check_name,
    example: "user-service",
    doc: "A service that receives the changes of a table or collection.",
};

const fn id(name: &'static str) -> KeyId {
    KeyId {
        table: "sinks.NAME",
        name,
    }
}

pub(crate) static URL: Key<WebhookUrl> = Key::new(
    id("url"),
    Initial::Unset {
        example: "http://127.0.0.1:8081",
    },
    "The receiver's base URL. A preset defaults to its service's port on 127.0.0.1.",
);

pub(crate) static SOURCE: Key<SinkSource> = Key::new(
    id("source"),
    Initial::Unset {
        example: "collection:users",
    },
    "table:NAME, collection:NAME, or none for submitted tasks only. A preset reads users: the table if a \
     database is configured, otherwise the collection.",
);

pub(crate) static ENTITY: Key<Text> = Key::new(
    id("entity"),
    Initial::Unset { example: "user" },
    "The first part of each event type; by default the singular of the source's last word.",
);

pub(crate) static BACKFILL: Key<bool> = Key::new(
    id("backfill"),
    Initial::Default("true"),
    "Send the existing rows when the sink is new.",
);

pub(crate) static FILTER: Key<Text> = Key::new(
    id("filter"),
    Initial::Unset {
        example: "role != 'guest'",
    },
    "A Jinja expression over a row's fields. A row that stops matching is sent as deleted.",
);

pub(crate) static FIELDS: Key<TextMap<false>> = Key::new(
    id("fields"),
    Initial::Default("{}"),
    "The fields to send, such as { login = \"username\" }; all if empty.",
);

pub(crate) static ROLES: Key<TextMap<false>> = Key::new(
    id("roles"),
    Initial::Default("{}"),
    "Replacements for the field role, such as { admin = \"system_admin\", \"*\" = \"guest\" }.",
);

pub(crate) static SECRET_FIELDS: Key<Vec<Text>> = Key::new(
    id("secret_fields"),
    Initial::Default(""),
    "Fields that are never sent, in addition to passwords, secrets and tokens.",
);

pub(crate) static SOFT_DELETE: Key<Vec<Text>> = Key::new(
    id("soft_delete"),
    Initial::Default("deleted_at"),
    "A row counts as deleted while one of these fields is set.",
);

pub(crate) static RETAIN: Key<Vec<Text>> = Key::new(
    id("retain"),
    Initial::Default("id,uuid,user_id,username"),
    "Fields that are remembered, besides the key and status, so that a deletion can carry them.",
);

pub(crate) static FORMAT: Key<SinkFormat> = Key::new(
    id("format"),
    Initial::Unset {
        example: "template",
    },
    "jobfirst (the default of presets), template (the default with a body) or cloudevents.",
);

pub(crate) static METHOD: Key<Text> = Key::new(
    id("method"),
    Initial::Default("POST"),
    "A template of the HTTP method.",
);

pub(crate) static PATH: Key<Text> = Key::new(
    id("path"),
    Initial::Unset {
        example: "/users/{{ key }}",
    },
    "A template of what is appended to url.",
);

pub(crate) static BODY: Key<Text> = Key::new(
    id("body"),
    Initial::Unset {
        example: "{{ data }}",
    },
    "A template of the JSON body, for the template format.",
);

pub(crate) static HEADERS: Key<TextMap<true>> = Key::new(
    id("headers"),
    Initial::Default("{}"),
    "Templates of extra headers, by name.",
);

pub(crate) static TOKEN_FILE: Key<PathBuf> = Key::new(
    id("token_file"),
    Initial::Unset {
        example: "/etc/basic-agent/sink.token",
    },
    "File with a bearer token, read for each request.",
);

pub(crate) static SECRET_FILE: Key<PathBuf> = Key::new(
    id("secret_file"),
    Initial::Unset {
        example: "/etc/basic-agent/sink.secret",
    },
    "File with Standard Webhooks secrets (whsec_ and base64), one per line, that sign each request.",
);

pub(crate) static MODE: Key<SinkMode> = Key::new(
    id("mode"),
    Initial::Default("realtime"),
    "realtime: at once; near-realtime: once per interval; batch: the same, with many changes per request.",
);

pub(crate) static INTERVAL: Key<Duration> = Key::new(
    id("interval"),
    Initial::Default("5s"),
    "The period of the near-realtime and batch modes.",
)
.within(Duration::from_millis(10), Duration::from_secs(3600));

pub(crate) static BATCH_SIZE: Key<u16> = Key::new(
    id("batch_size"),
    Initial::Default("100"),
    "The most changes in one batch.",
)
.within(1, 1000);

pub(crate) static CONCURRENCY: Key<u16> = Key::new(
    id("concurrency"),
    Initial::Default("5"),
    "Requests in flight, each for different keys.",
)
.within(1, 64);

pub(crate) static RATE_LIMIT: Key<f64> = Key::new(
    id("rate_limit"),
    Initial::Unset { example: "50.0" },
    "The most requests per second.",
)
.within(0.01, 1000.0);

pub(crate) static TIMEOUT: Key<Duration> = Key::new(
    id("timeout"),
    Initial::Default("10s"),
    "Timeout for one request.",
)
.within(Duration::from_millis(10), Duration::from_secs(600));

pub(crate) static RETRIES: Key<u16> = Key::new(
    id("retries"),
    Initial::Default("3"),
    "Retries before a change becomes a dead letter. They are not used up while the receiver is down.",
);

pub(crate) static RETRY_INTERVAL: Key<Duration> = Key::new(
    id("retry_interval"),
    Initial::Default("1s"),
    "The first backoff. It doubles up to 30s.",
)
.within(Duration::from_millis(10), Duration::from_secs(3600));

pub(crate) static HEALTH: Key<HealthPath> = Key::new(
    id("health"),
    Initial::Unset { example: "/health" },
    "The path of the health check; /health for presets. Without it, any response to HEAD counts as healthy.",
);

pub(crate) static HEALTH_INTERVAL: Key<Duration> = Key::new(
    id("health_interval"),
    Initial::Default("5s"),
    "Time between health checks.",
)
.within(Duration::from_millis(100), Duration::from_secs(3600));

pub(crate) static READ_BACK: Key<Text> = Key::new(
    id("read_back"),
    Initial::Unset {
        example: "/users/{{ key }}",
    },
    "A template, appended to url, from which verification reads one row.",
);

pub(crate) static VERIFY_FIELDS: Key<Vec<Text>> = Key::new(
    id("verify_fields"),
    Initial::Unset {
        example: "username,email",
    },
    "The fields that verification compares; by default those of the preset, or all.",
);

pub(crate) static VERIFY_INTERVAL: Key<Duration> = Key::new(
    id("verify_interval"),
    Initial::Default("1h"),
    "Time between verifications of a sink with read_back; 0s for none.",
)
.within(Duration::ZERO, Duration::from_secs(30 * 86_400));
