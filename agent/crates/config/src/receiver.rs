//! `[alert_receivers.NAME]`: where notifications go, and in which format.

use std::path::PathBuf;

use basic_agent_types::finding::Severity;

use crate::address::Listed;
use crate::https::Email;
use crate::value::{Choice, Setting as _};
use crate::{HostPort, PrivateUrl};

/// Somebody who is notified of alerts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Receiver {
    /// Where the notifications go.
    pub destination: Destination,
    /// The file with its signing secret, bearer token or password.
    pub secret_file: Option<PathBuf>,
    /// The lowest severity that it receives.
    pub severity: Severity,
}

/// Where a receiver's notifications go.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Destination {
    /// They are posted to a URL.
    Web(WebFormat, PrivateUrl),
    /// They are sent by SMTP.
    Email(Mailing),
}

/// What a URL expects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd)]
pub enum WebFormat {
    /// The agent's own JSON.
    Webhook,
    /// A DingTalk custom robot.
    DingTalk,
    /// A WeCom group robot.
    WeCom,
    /// Alertmanager's API v2.
    Alertmanager,
    /// An incoming webhook of Slack, or of a service that imitates it.
    Slack,
    /// A custom bot of Feishu or Lark.
    Feishu,
}

/// How email is sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mailing {
    /// The SMTP server.
    pub server: HostPort,
    /// The sender's address.
    pub from: String,
    /// The recipients' addresses. It is not empty.
    pub to: Vec<String>,
    /// The account whose password is in the receiver's `secret_file`.
    pub user: String,
}

/// The value of `format`.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub(crate) enum Format {
    Web(WebFormat),
    Email,
}

impl Receiver {
    /// Its `format` in the settings.
    pub fn format_name(&self) -> String {
        match self.destination {
            Destination::Web(format, _) => Format::Web(format).to_text(),
            Destination::Email(_) => Format::Email.to_text(),
        }
    }
}

impl Choice for Format {
    const EXPECTED: &'static str = "\"webhook\", \"slack\", \"feishu\", \"dingtalk\", \"wecom\", \"alertmanager\" or \"email\"";
    const CHOICES: &'static [(&'static str, Self)] = &[
        ("webhook", Self::Web(WebFormat::Webhook)),
        ("slack", Self::Web(WebFormat::Slack)),
        ("feishu", Self::Web(WebFormat::Feishu)),
        ("dingtalk", Self::Web(WebFormat::DingTalk)),
        ("wecom", Self::Web(WebFormat::WeCom)),
        ("alertmanager", Self::Web(WebFormat::Alertmanager)),
        ("email", Self::Email),
    ];
}

impl Listed for Email {
    const EXPECTED: &'static str = "an array of email addresses, such as [\"ops@example.org\"]";
    const MAX: usize = 20;
}
