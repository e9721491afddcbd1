//! The receivers' protocols: bodies, signatures, limits, and errors inside a 200.
//!
//! Chat bots get plain text, not Markdown, so that markup in an alert stays text.

use std::time::{Duration, SystemTime};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use basic_agent_api_types::alerts::{self, AlertState};
use basic_agent_api_types::exact::Alert;
use basic_agent_api_types::{millis, rfc3339};
use basic_agent_config::AlertFormat::{self, Alertmanager, DingTalk, WeCom, Webhook};
use basic_agent_config::{AlertReceiver, Printable};
use basic_agent_http::retry::Failure;
use basic_agent_http::{Client, Error, Url};
use ring::hmac;
use serde_json::{Value, json};

use super::merge::identity;
use super::rules::json_name;

pub(super) const ALERTMANAGER_REPEAT: Duration = Duration::from_secs(30);
/// When Alertmanager resolves an alert that is not sent again. It covers a change of notifier.
const ALERTMANAGER_EXPIRY: Duration = Duration::from_secs(300);
const TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_BYTES_MAX: usize = 64 << 10;
/// Space for the first line of a chat message.
const TITLE_BYTES: usize = 100;

/// The minimum time between two messages. Both chat services allow 20 per minute.
pub(super) fn pause(format: AlertFormat) -> Duration {
    match format {
        DingTalk | WeCom => Duration::from_secs(4),
        Webhook | Alertmanager => Duration::ZERO,
    }
}

/// How many of the alerts fit into one message.
pub(super) fn capacity(format: AlertFormat, alerts: &[Alert]) -> usize {
    let bytes_max = match format {
        // The limit is 20,000 bytes of JSON, in which escaping can double the text.
        DingTalk => 9900,
        WeCom => 2048,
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
    receiver: &AlertReceiver,
    cluster: &str,
    alerts: &[Alert],
) -> Result<(), Error> {
    let (format, now) = (receiver.format, SystemTime::now());
    let mut url: Url = receiver.url.expose().parse().map_err(unsent)?;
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
        .header("content-type", "application/json; charset=utf-8")
        .body(body(format, cluster, alerts, now).to_string());
    if let Some(file) = &receiver.secret_file {
        let path = file.clone();
        let secret = tokio::task::spawn_blocking(move || basic_os::text::read(&path)).await;
        let secret = secret.unwrap_or_else(|error| Err(error.into()));
        let secret =
            secret.map_err(|error| unsent(format!("cannot read {}: {error}", file.display())))?;
        let secret = secret.trim();
        request = match format {
            DingTalk => request.query(&signature(secret, now)),
            _ => request.bearer_auth(secret),
        };
    }
    match format {
        DingTalk | WeCom => robot_outcome(&client.fetch(request, RESPONSE_BYTES_MAX).await?),
        Webhook | Alertmanager => client.send(request).await.map(drop),
    }
}

fn unsent(cause: impl ToString) -> Error {
    Error::new(Failure::Passing, cause.to_string())
}

fn body(format: AlertFormat, cluster: &str, alerts: &[Alert], now: SystemTime) -> Value {
    match format {
        Webhook => {
            let status = alerts.iter().map(|alert| alert.state).min();
            json!({"cluster": cluster, "status": status, "alerts": alerts})
        }
        DingTalk | WeCom => {
            let paragraphs: String = alerts.iter().map(paragraph).collect();
            json!({"msgtype": "text", "text": {"content": format!("Basic Agent: {cluster}{paragraphs}")}})
        }
        Alertmanager => alerts
            .iter()
            .map(|alert| for_alertmanager(alert, cluster, now))
            .collect(),
    }
}

fn paragraph(alert: &Alert) -> String {
    let alerts::Alert {
        name,
        summary,
        cause,
        next,
        since,
        ..
    } = &alert.released;
    let (state, severity) = (
        json_name(alert.state).to_uppercase(),
        json_name(alert.severity),
    );
    let node = alert.node.as_deref().unwrap_or("cluster");
    let mut text = format!("\n\n[{state}] {name} ({severity}, {node})\n{summary}\nSince: {since}");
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
    // Alertmanager identifies an alert by its labels, so only a second kind with the same ones gets another.
    if identity(alert) != alert.id {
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

fn robot_outcome(response: &[u8]) -> Result<(), Error> {
    let response: Value = serde_json::from_slice(response).unwrap_or_default();
    let code = response["errcode"].to_string();
    let (failure, seconds) = match code.trim_matches('"') {
        "0" => return Ok(()),
        "null" => return Err(unsent("the response has no errcode; is the URL a robot's?")),
        // The service is busy.
        "-1" => (Failure::Passing, 0),
        // DingTalk blocks a robot for 10 minutes once it exceeds the rate limit.
        "130101" | "410100" => (Failure::Passing, 600),
        // WeCom's rate limit.
        "45009" => (Failure::Passing, 60),
        _ => (Failure::Lasting, 0),
    };
    let message = Printable::short(response["errmsg"].as_str().unwrap_or_default());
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
    use basic_agent_api_types::exact::{Finding, Kind};

    use super::super::rules::alert;
    use super::*;

    #[test]
    fn the_longest_alerts_stay_within_the_robots_limits() {
        for text in ["\"", "告警", "<@", "\x1b"].map(|text| text.repeat(5000)) {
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
                    &alerts[..capacity(format, &alerts)],
                    SystemTime::now(),
                )
            };
            assert!(body(DingTalk).to_string().len() <= 20_000);
            let content = body(WeCom)["text"]["content"].as_str().unwrap().to_owned();
            assert!(content.len() <= 2048 && !content.contains("<@") && !content.contains('\x1b'));
        }
    }

    #[test]
    fn alertmanager_keeps_the_released_labels_and_tells_two_kinds_apart() {
        let mut alert = alert(Finding::error(Kind::DatabaseDrift, ""), "n1");
        let sent = for_alertmanager(&alert, "c", SystemTime::now());
        let released =
            json!({"alertname": "database", "cluster": "c", "severity": "error", "node": "n1"});
        assert_eq!(sent["labels"], released);
        assert_eq!(sent["annotations"]["kind"], "database-drift");
        alert.id.push_str("-database-drift");
        let second = for_alertmanager(&alert, "c", SystemTime::now());
        assert_ne!(second["labels"], released);
    }

    #[test]
    fn errors_inside_a_200_are_failures() {
        let delay = |body: &str| {
            robot_outcome(body.as_bytes())
                .err()
                .map(|error| error.retry_after.as_secs())
        };
        assert_eq!(delay(r#"{"errcode":"0"}"#), None);
        assert_eq!(delay(r#"{"errcode":410100}"#), Some(600));
        assert_eq!(delay(r#"{"errcode":45009}"#), Some(60));
        assert_eq!(delay("<html>"), Some(0));
    }
}
