//! The receivers' protocols: bodies, signatures, limits, and errors inside a 200.
//!
//! Chat bots get plain text, not Markdown, so that markup in an alert stays text.

use std::time::{Duration, SystemTime};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use basic_agent_cluster::outbound::retry::Failure;
use basic_agent_cluster::outbound::{Client, Error, Url};
use basic_agent_config::WebFormat::{self, Alertmanager, DingTalk, Feishu, Slack, WeCom, Webhook};
use basic_agent_config::{Destination, Printable, PrivateUrl, Receiver};
use basic_agent_types::alerts::{Alert, AlertState};
use basic_agent_types::{millis, rfc3339};
use ring::hmac;
use serde_json::{Value, json};

use super::email;
use super::rules::json_name;

pub(super) const ALERTMANAGER_REPEAT: Duration = Duration::from_secs(30);
/// When Alertmanager resolves an alert that is not sent again. It covers a change of notifier.
const ALERTMANAGER_EXPIRY: Duration = Duration::from_secs(300);
const TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_BYTES_MAX: usize = 64 << 10;
/// Space for the first line of a chat message.
const TITLE_BYTES: usize = 100;

/// The minimum time between two messages.
pub(super) fn pause(destination: &Destination) -> Duration {
    match destination {
        // Both services allow 20 per minute.
        Destination::Web(DingTalk | WeCom, _) => Duration::from_secs(4),
        // Slack allows one per second, and Feishu 100 per minute.
        Destination::Web(Slack | Feishu, _) => Duration::from_secs(1),
        Destination::Web(Webhook | Alertmanager, _) => Duration::ZERO,
        // The alerts of one fault should arrive in few messages.
        Destination::Email(_) => Duration::from_secs(10),
    }
}

/// How many of the alerts fit into one message.
pub(super) fn capacity(destination: &Destination, alerts: &[Alert]) -> usize {
    match destination {
        Destination::Web(format, _) => web_capacity(*format, alerts),
        Destination::Email(_) => alerts.len(),
    }
}

fn web_capacity(format: WebFormat, alerts: &[Alert]) -> usize {
    let bytes_max = match format {
        // The limit is 20,000 bytes of JSON, in which escaping can double the text.
        DingTalk | Feishu => 9900,
        WeCom => 2048,
        // Slack takes 40,000 characters, but Discord's imitation of it only 2,000. Escaping adds a few.
        Slack => 1800,
        Webhook | Alertmanager => return alerts.len(),
    };
    let mut bytes = TITLE_BYTES;
    let fits = |alert: &&Alert| {
        bytes += paragraph(alert).len();
        bytes <= bytes_max
    };
    alerts.iter().take_while(fits).count().max(1)
}

pub(super) async fn send(
    receiver: &Receiver,
    cluster: &str,
    alerts: &[Alert],
) -> Result<(), Error> {
    let mut secret = None;
    if let Some(file) = &receiver.secret_file {
        let path = file.clone();
        let read = tokio::task::spawn_blocking(move || basic_os::text::read(&path)).await;
        let read = read.unwrap_or_else(|error| Err(error.into()));
        let text =
            read.map_err(|error| unsent(format!("cannot read {}: {error}", file.display())))?;
        secret = Some(text.trim().to_owned());
    }
    match &receiver.destination {
        Destination::Web(format, url) => {
            post(*format, url, secret.as_deref(), cluster, alerts).await
        }
        Destination::Email(mailing) => {
            email::send(
                mailing,
                secret,
                subject(cluster, alerts),
                text(cluster, alerts),
            )
            .await
        }
    }
}

async fn post(
    format: WebFormat,
    url: &PrivateUrl,
    secret: Option<&str>,
    cluster: &str,
    alerts: &[Alert],
) -> Result<(), Error> {
    let now = SystemTime::now();
    let mut url: Url = url.expose().parse().map_err(unsent)?;
    if format == Alertmanager {
        let base = url
            .path()
            .trim_end_matches('/')
            .trim_end_matches("/api/v2/alerts");
        url.set_path(&format!("{base}/api/v2/alerts"));
    }
    let client = Client::new(&url, TIMEOUT).map_err(unsent)?;
    let mut request = client
        .request(http::Method::POST, url)
        .header("content-type", "application/json; charset=utf-8");
    let mut body = body(format, cluster, alerts, now);
    match (secret, format) {
        (None, _) => {}
        (Some(secret), DingTalk) => request = request.query(&signature(secret, now)),
        (Some(secret), Feishu) => sign_for_feishu(&mut body, secret, now),
        (Some(secret), _) => request = request.bearer_auth(secret),
    }
    let request = request.body(body.to_string());
    match format {
        DingTalk | WeCom => robot_outcome(
            &client.fetch(request, RESPONSE_BYTES_MAX).await?,
            ["errcode", "errmsg"],
        ),
        Feishu => robot_outcome(
            &client.fetch(request, RESPONSE_BYTES_MAX).await?,
            ["code", "msg"],
        ),
        Webhook | Alertmanager | Slack => client.send(request).await.map(drop),
    }
}

fn unsent(cause: impl ToString) -> Error {
    Error::new(Failure::Passing, cause.to_string())
}

fn body(format: WebFormat, cluster: &str, alerts: &[Alert], now: SystemTime) -> Value {
    match format {
        Webhook => {
            let status = alerts.iter().map(|alert| alert.state).min();
            json!({"cluster": cluster, "status": status, "alerts": alerts})
        }
        DingTalk | WeCom => json!({"msgtype": "text", "text": {"content": text(cluster, alerts)}}),
        // Feishu reads `<at user_id="all">` as a mention even in plain text.
        Feishu => {
            json!({"msg_type": "text", "content": {"text": text(cluster, alerts).replace("<at", "(at")}})
        }
        Slack => {
            // Slack reads mentions and links between angle brackets. Its imitations read `@all` anywhere, which a
            // word joiner prevents.
            let text = text(cluster, alerts)
                .replace('&', "&amp;")
                .replace('@', "@\u{2060}");
            json!({"text": text.replace('<', "&lt;").replace('>', "&gt;"), "mrkdwn": false})
        }
        Alertmanager => alerts
            .iter()
            .map(|alert| for_alertmanager(alert, cluster, now))
            .collect(),
    }
}

fn text(cluster: &str, alerts: &[Alert]) -> String {
    let paragraphs: String = alerts.iter().map(paragraph).collect();
    format!("Basic Agent: {cluster}{paragraphs}")
}

/// The subject of an email names an alert that is firing, if there is one.
fn subject(cluster: &str, alerts: &[Alert]) -> String {
    let Some(first) = alerts.iter().min_by_key(|it| it.state) else {
        return cluster.to_owned();
    };
    let others = match alerts.len() - 1 {
        0 => String::new(),
        count => format!(" (and {count} more)"),
    };
    format!(
        "[{}] {cluster}: {}{others}",
        json_name(first.state).to_uppercase(),
        first.summary
    )
}

fn paragraph(alert: &Alert) -> String {
    let Alert {
        name,
        summary,
        cause,
        next,
        since,
        ..
    } = alert;
    let (state, severity) = (
        json_name(alert.state).to_uppercase(),
        json_name(alert.severity),
    );
    let node = alert.node.as_deref().unwrap_or("cluster");
    let mut text = format!("\n\n[{state}] {name} ({severity}, {node})\n{summary}\nSince: {since}");
    // Upgrade from 0.2.0: an alert that it has sent is named after its former code until it resolves.
    if alert.kind != *name {
        text.push_str(&format!("\nKind: {}", alert.kind));
    }
    if alert.state == AlertState::Firing {
        text.push_str(&format!("\nCause: {cause}\nNext: {next}"));
    }
    // WeCom reads `<@user>` as a mention even in plain text.
    text.replace("<@", "(@")
}

fn for_alertmanager(alert: &Alert, cluster: &str, now: SystemTime) -> Value {
    let mut labels =
        json!({"alertname": alert.name, "cluster": cluster, "severity": alert.severity});
    for (name, value) in [("node", &alert.node), ("subject", &alert.subject)] {
        if value.is_some() {
            labels[name] = json!(value);
        }
    }
    // Upgrade from 0.2.0: it tells two kinds of one code apart by a suffix of the id, and Alertmanager needs a label for that.
    if alert.id.contains('-') {
        labels["id"] = json!(alert.id);
    }
    let ends = if alert.state == AlertState::Resolved {
        now
    } else {
        now + ALERTMANAGER_EXPIRY
    };
    json!({
        "labels": labels,
        "annotations": {"kind": alert.kind, "summary": alert.summary, "description": alert.cause, "runbook": alert.next},
        // The reporter's clock may be ahead, and a start after the end is rejected.
        "startsAt": rfc3339(now).min(alert.since.clone()),
        "endsAt": rfc3339(ends),
    })
}

/// DingTalk's query parameters.
fn signature(secret: &str, now: SystemTime) -> [(&'static str, String); 2] {
    let timestamp = millis(now).to_string();
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
    let sign = BASE64_STANDARD.encode(hmac::sign(
        &key,
        format!("{timestamp}\n{secret}").as_bytes(),
    ));
    [("timestamp", timestamp), ("sign", sign)]
}

/// Feishu's key is the timestamp with the secret, and what it signs is empty.
fn sign_for_feishu(body: &mut Value, secret: &str, now: SystemTime) {
    let timestamp = (millis(now) / 1000).to_string();
    let key = hmac::Key::new(
        hmac::HMAC_SHA256,
        format!("{timestamp}\n{secret}").as_bytes(),
    );
    body["sign"] = BASE64_STANDARD.encode(hmac::sign(&key, b"")).into();
    body["timestamp"] = timestamp.into();
}

/// The keys are those of the code and of the message in the response.
fn robot_outcome(response: &[u8], [code_key, message_key]: [&str; 2]) -> Result<(), Error> {
    let response: Value = serde_json::from_slice(response).unwrap_or_default();
    let code = response[code_key].to_string();
    let (failure, seconds) = match code.trim_matches('"') {
        "0" => return Ok(()),
        "null" => {
            return Err(unsent(format!(
                "the response has no {code_key}; is the URL a robot's?"
            )));
        }
        // The service is busy.
        "-1" => (Failure::Passing, 0),
        // DingTalk blocks a robot for 10 minutes once it exceeds the rate limit.
        "130101" | "410100" => (Failure::Passing, 600),
        // The rate limits of WeCom and of Feishu.
        "45009" | "11232" => (Failure::Passing, 60),
        _ => (Failure::Lasting, 0),
    };
    let message = Printable::short(response[message_key].as_str().unwrap_or_default());
    let mut error = Error::new(
        failure,
        format!(
            "the robot reported error {}: {message}",
            Printable::short(&code)
        ),
    );
    error.retry_after = Duration::from_secs(seconds);
    Err(error)
}

#[cfg(test)]
mod tests {
    use basic_agent_types::finding::{Finding, Kind};

    use super::super::rules::alert;
    use super::*;

    #[test]
    fn the_longest_alerts_stay_within_the_robots_limits() {
        for text in
            ["\"", "告警", "<@", "\x1b", "<at", "<!channel> @all"].map(|text| text.repeat(5000))
        {
            let name = "n".repeat(64);
            let finding = Finding::error(Kind::CertificateRenewalFailed, &text)
                .cause(&text)
                .next(&text);
            let mut alert = alert(finding, &name);
            alert.name = name.clone();
            alert.state = AlertState::Firing;
            let alerts = vec![alert; 50];
            let body = |format| {
                body(
                    format,
                    &name,
                    &alerts[..web_capacity(format, &alerts)],
                    SystemTime::now(),
                )
            };
            assert!(body(DingTalk).to_string().len() <= 20_000);
            let feishu = body(Feishu).to_string();
            assert!(feishu.len() <= 19_900 && !feishu.contains("<at"));
            let slack = body(Slack)["text"].as_str().unwrap().to_owned();
            assert!(slack.len() <= 40_000 && !slack.contains('<') && !slack.contains("@all"));
            let content = body(WeCom)["text"]["content"].as_str().unwrap().to_owned();
            assert!(content.len() <= 2048 && !content.contains("<@") && !content.contains('\x1b'));
        }
    }

    #[test]
    fn alertmanager_gets_the_kind_as_the_name_and_an_id_only_with_a_suffix() {
        let mut alert = alert(Finding::error(Kind::DatabaseDrift, ""), "n1");
        let sent = for_alertmanager(&alert, "c", SystemTime::now());
        let labels = json!({"alertname": "database-drift", "cluster": "c", "severity": "error", "node": "n1"});
        assert_eq!(sent["labels"], labels);
        assert_eq!(sent["annotations"]["kind"], "database-drift");
        alert.id.push_str("-database-drift");
        let second = for_alertmanager(&alert, "c", SystemTime::now());
        assert_ne!(second["labels"], labels);
    }

    #[test]
    fn errors_inside_a_200_are_failures() {
        let delay = |body: &str| {
            robot_outcome(body.as_bytes(), ["errcode", "errmsg"])
                .err()
                .map(|error| error.retry_after.as_secs())
        };
        assert_eq!(delay(r#"{"errcode":"0"}"#), None);
        assert_eq!(delay(r#"{"errcode":410100}"#), Some(600));
        assert_eq!(delay(r#"{"errcode":45009}"#), Some(60));
        assert_eq!(delay("<html>"), Some(0));
    }
}
