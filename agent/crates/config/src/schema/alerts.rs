//! The keys of `[alerts]`, `[alert_rules.NAME]` and `[alert_receivers.NAME]`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use basic_agent_types::finding::Severity;

use crate::alerts::{MetricName, PrivateUrl};
use crate::family::Family;
use crate::https::Email;
use crate::key::{AnyKey, Initial, Key, KeyId};
use crate::receiver::Format;
use crate::sink::Text;
use crate::value::Setting as _;
use crate::{Fault, HostPort, NodeName};

const DAY: Duration = Duration::from_secs(86_400);
const THRESHOLD_MAX: f64 = 1e18;

pub(super) static KEYS: &[&dyn AnyKey] = &[&INTERVAL, &FOR, &RESOLVE_AFTER];

pub(crate) static RULES: Family = Family {
    name: "alert_rules",
    keys: &[
        &METRIC,
        &LABELS,
        &ABOVE,
        &BELOW,
        &RULE_FOR,
        &RULE_SEVERITY,
        &ENABLED,
    ],
    tables_max: 200,
    check_name,
    example: "many-errors",
    doc: "An alert on a metric's value. A table named after a finding's kind changes that finding's alert instead.",
};

pub(crate) static RECEIVERS: Family = Family {
    name: "alert_receivers",
    keys: &[
        &URL,
        &FORMAT,
        &SECRET_FILE,
        &SEVERITY,
        &SERVER,
        &FROM,
        &TO,
        &USER,
    ],
    tables_max: 16,
    check_name,
    example: "on-call",
    doc: "A destination of alert notifications. Of the nodes that have a receiver of this name, one notifies it.",
};

fn check_name(name: &str) -> Result<(), Fault> {
    Ok(NodeName::from_text(name).map(drop)?)
}

const fn id(name: &'static str) -> KeyId {
    KeyId {
        table: "alerts",
        name,
    }
}

const fn rule(name: &'static str) -> KeyId {
    KeyId {
        table: "alert_rules.NAME",
        name,
    }
}

const fn receiver(name: &'static str) -> KeyId {
    KeyId {
        table: "alert_receivers.NAME",
        name,
    }
}

pub(crate) static INTERVAL: Key<Duration> = Key::new(
    id("interval"),
    Initial::Default("5s"),
    "How often the alert rules are evaluated.",
)
.within(Duration::from_millis(100), Duration::from_secs(60));

pub(crate) static FOR: Key<Duration> = Key::new(
    id("for"),
    Initial::Default("15s"),
    "How long a condition must hold before its alert fires.",
)
.within(Duration::ZERO, DAY);

pub(crate) static RESOLVE_AFTER: Key<Duration> = Key::new(
    id("resolve_after"),
    Initial::Default("15s"),
    "How long a condition must be gone before its alert is reported as resolved.",
)
.within(Duration::ZERO, DAY);

pub(crate) static METRIC: Key<MetricName> = Key::new(
    rule("metric"),
    Initial::Unset {
        example: "traffic_error_ratio",
    },
    "A metric of /metrics; the prefix basic_agent_ is optional. A counter is compared by its increase per second.",
);

pub(crate) static LABELS: Key<BTreeMap<String, String>> = Key::new(
    rule("labels"),
    Initial::Default(""),
    "Only the series that have these labels.",
);

pub(crate) static ABOVE: Key<f64> = Key::new(
    rule("above"),
    Initial::Unset { example: "0.05" },
    "Alert while the value is greater than this.",
)
.within(-THRESHOLD_MAX, THRESHOLD_MAX);

pub(crate) static BELOW: Key<f64> = Key::new(
    rule("below"),
    Initial::Unset { example: "0.0" },
    "Alert while the value is less than this.",
)
.within(-THRESHOLD_MAX, THRESHOLD_MAX);

pub(crate) static RULE_FOR: Key<Duration> = Key::new(
    rule("for"),
    Initial::Unset { example: "5m" },
    "How long the condition must hold; defaults to [alerts] for.",
)
.within(Duration::ZERO, DAY);

pub(crate) static RULE_SEVERITY: Key<Severity> = Key::new(
    rule("severity"),
    Initial::Unset { example: "error" },
    "warning or error; defaults to the finding's severity, or warning for a metric.",
);

pub(crate) static ENABLED: Key<bool> = Key::new(
    rule("enabled"),
    Initial::Default("true"),
    "Whether the rule is evaluated.",
);

pub(crate) static URL: Key<PrivateUrl> = Key::new(
    receiver("url"),
    Initial::Unset {
        example: "http://127.0.0.1:9000/",
    },
    "The webhook's or robot's URL, or Alertmanager's base URL. Required, except for email.",
);

pub(crate) static FORMAT: Key<Format> = Key::new(
    receiver("format"),
    Initial::Default("webhook"),
    "webhook, slack, feishu, dingtalk, wecom, alertmanager or email.",
);

pub(crate) static SECRET_FILE: Key<PathBuf> = Key::new(
    receiver("secret_file"),
    Initial::Unset {
        example: "/etc/basic-agent/robot.secret",
    },
    "File that contains the signing secret of DingTalk or Feishu, the password for email, or a bearer token for the other formats.",
);

pub(crate) static SEVERITY: Key<Severity> = Key::new(
    receiver("severity"),
    Initial::Default("warning"),
    "The lowest severity to send: warning or error.",
);

pub(crate) static SERVER: Key<HostPort> = Key::new(
    receiver("server"),
    Initial::Unset {
        example: "smtp.example.org:587",
    },
    "For email: the SMTP server. Port 465 uses TLS, and any other must offer STARTTLS unless the server is on this host.",
);

pub(crate) static FROM: Key<Email> = Key::new(
    receiver("from"),
    Initial::Unset {
        example: "alerts@example.org",
    },
    "For email: the sender's address.",
);

pub(crate) static TO: Key<Vec<Email>> = Key::new(
    receiver("to"),
    Initial::Default(""),
    "For email: the recipients' addresses.",
);

pub(crate) static USER: Key<Text> = Key::new(
    receiver("user"),
    Initial::Unset { example: "alerts" },
    "For email: the account whose password is in secret_file; by default the sender's address.",
);
