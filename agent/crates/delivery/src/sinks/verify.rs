//! Reads every row back from the receiver and compares it with the source. Repairs go through the owner.

use std::time::{Duration, SystemTime};

use basic_agent_cluster::operations::Actor;
use basic_agent_config::sink::SinkSource;
use basic_agent_types::sinks::{SinkDifference, SinkReport, SinkVerdict, SinkVerification};
use futures_util::{StreamExt as _, stream};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use super::event::{Transition, is_soft_deleted};
use super::store::{JOBS, Job, RETENTION, STATUS, VERIFICATION, Work};
use super::{Result, Sink, SinkError, Sinks, micros, now, rfc3339, text};

const DIFFERENCES_MAX: usize = 1000;
const VALUE_CHARS_MAX: usize = 200;
/// Maximum number of keys that one repair sends.
const REPAIRS_MAX: usize = 10_000;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Default)]
struct Comparison {
    report: SinkReport,
    /// The key, its locator, and whether the receiver lacks the row.
    repairs: Vec<(String, String, bool)>,
}

impl Sinks {
    /// Compares a receiver with its source, for at most `limit`.
    pub async fn verify(&self, name: &str, limit: Duration) -> Result<SinkReport> {
        Ok(self.open(name)?.verify(limit).await?.report)
    }

    /// Verifies, sends the differing rows again and reads them back. Those not sent within `limit` stay queued.
    pub async fn repair(&self, name: &str, limit: Duration, actor: &Actor) -> Result<SinkReport> {
        let (sink, began) = (self.open(name)?, Instant::now());
        let Comparison {
            mut report,
            repairs,
        } = sink.verify(limit).await?;
        self.parts
            .audit
            .note(
                "sink-repair",
                actor,
                json!({ "target": name, "keys": repairs.len() }),
            )
            .await?;
        let id = |key: &str| Job::subject(&sink.settings.entity, key);
        for (key, locator, missing) in repairs.iter().cloned() {
            sink.store.put(
                JOBS,
                &id(&key),
                &Job::new(Work::Key {
                    key,
                    locator,
                    repair: Some((now(), missing)),
                }),
            );
        }
        sink.store.flush().await?;
        let mut repaired = 0;
        let confirming = async {
            for (key, locator, _) in &repairs {
                while sink
                    .store
                    .get(JOBS, &id(key))?
                    .is_some_and(|job: Job| job.letter.is_none())
                {
                    sleep(POLL_INTERVAL).await;
                }
                if let Some(change) = sink.plan_key(key, locator).await? {
                    repaired += u64::from(sink.differences(&change).await?.is_empty());
                }
            }
            Ok(())
        };
        let error = within(limit.saturating_sub(began.elapsed()), confirming).await;
        (report.repaired, report.summary.error) = (Some(repaired), report.summary.error.or(error));
        sink.conclude(&mut SinkVerification {
            differing: report.summary.differing - repaired,
            ..report.summary.clone()
        })
        .await?;
        Ok(report)
    }
}

impl Sink {
    pub(super) async fn keep_verifying(&self) {
        let interval = self.settings.verify_interval;
        if interval.is_zero() || !self.is_verifiable() {
            return;
        }
        let last = self
            .store
            .get::<SinkVerification>(STATUS, VERIFICATION)
            .ok()
            .flatten();
        let age = last.and_then(|last| {
            SystemTime::now()
                .duration_since(humantime::parse_rfc3339(&last.at).ok()?)
                .ok()
        });
        sleep(interval.saturating_sub(age.unwrap_or_default())).await;
        loop {
            // A result that cannot be stored now stays in the write buffer.
            let _ = self.verify(Duration::MAX).await;
            sleep(interval).await;
        }
    }

    fn is_verifiable(&self) -> bool {
        self.settings.templates.contains_key("read_back")
            && self.settings.source != SinkSource::None
    }

    async fn verify(&self, limit: Duration) -> Result<Comparison> {
        let mut comparison = Comparison::default();
        comparison.report.target.clone_from(&self.store.name);
        if self.is_verifiable() {
            comparison.report.summary.error =
                within(limit, self.compare_all(&mut comparison)).await;
        }
        self.conclude(&mut comparison.report.summary).await?;
        Ok(comparison)
    }

    async fn conclude(&self, summary: &mut SinkVerification) -> Result<()> {
        summary.at = rfc3339(now());
        summary.ratio =
            (summary.checked > 0).then(|| 1.0 - summary.differing as f64 / summary.checked as f64);
        summary.verdict = match (summary.differing, summary.pending, &summary.error) {
            _ if !self.is_verifiable() => SinkVerdict::Unverifiable,
            (0, 0, None) => SinkVerdict::Consistent,
            (0, ..) => SinkVerdict::Incomplete,
            _ => SinkVerdict::Inconsistent,
        };
        self.store.put(STATUS, VERIFICATION, summary);
        Ok(self.store.flush().await?)
    }

    async fn compare_all(&self, Comparison { report, repairs }: &mut Comparison) -> Result<()> {
        let mut pass = self.source.pass(&Value::Null).await?;
        while let Some(page) = self.source.page(&mut pass).await? {
            let mut changes = page
                .into_iter()
                .map(|change| self.plan(change))
                .collect::<Result<Vec<_>>>()?;
            changes.retain(|change| change.is_handled() || !self.excludes(change));
            let checks: Vec<_> = changes.iter().map(|change| self.compare(change)).collect();
            let mut results = stream::iter(checks).buffered(self.settings.concurrency.into());
            for Transition { after, .. } in &changes {
                let Some(differences) = results.next().await.transpose()?.flatten() else {
                    report.summary.pending += 1;
                    continue;
                };
                report.summary.checked += 1;
                if let Some(first) = differences.first() {
                    report.summary.differing += 1;
                    repairs.push((
                        after.key.clone(),
                        after.locator.clone(),
                        first.field.is_none(),
                    ));
                    repairs.truncate(REPAIRS_MAX);
                    report.differences.extend(differences);
                    report.differences.truncate(DIFFERENCES_MAX);
                }
            }
        }
        Ok(())
    }

    /// `None` if a change that is still in flight explains the differences.
    async fn compare(&self, change: &Transition) -> Result<Option<Vec<SinkDifference>>> {
        let differences = self.differences(change).await?;
        if differences.is_empty() {
            return Ok(Some(differences));
        }
        // The ledger does not keep a row that was never delivered, so an old row is not in flight
        // either.
        let is_handled =
            change.is_handled() || now().saturating_sub(change.after.time) > micros(RETENTION);
        let current = self
            .plan_key(&change.after.key, &change.after.locator)
            .await?;
        let is_current =
            current.is_some_and(|current| current.after.revision == change.after.revision);
        Ok((is_handled && is_current).then_some(differences))
    }

    async fn differences(
        &self,
        Transition { event, after, .. }: &Transition,
    ) -> Result<Vec<SinkDifference>> {
        let failed = |cause: String| SinkError::Conflict(format!("read-back failed: {cause}"));
        let difference =
            |field: Option<&String>, expected: &Value, actual: &Value| SinkDifference {
                key: event.key.clone(),
                field: field.cloned(),
                expected: shortened(expected),
                actual: shortened(actual),
            };
        let request = match self.renderer.read_back(event) {
            Ok(request) => request,
            Err(_) if !after.live => return Ok(Vec::new()),
            Err(cause) => return Ok(vec![difference(None, &json!("present"), &json!(cause))]),
        };
        let body = self
            .target
            .fetch(&request)
            .await
            .map_err(|error| failed(error.to_string()))?;
        let body: Value = serde_json::from_slice(body.as_deref().unwrap_or(b"null"))
            .map_err(|_| failed("the response is not JSON".to_owned()))?;
        let envelopes = ["data", event.entity.as_str()]
            .into_iter()
            .filter(|name| !event.data.contains_key(*name));
        let row = envelopes.fold(&body, |outer, name| outer.get(name).unwrap_or(outer));
        let exists = row
            .as_object()
            .is_some_and(|row| !is_soft_deleted(&self.settings.mapping, row));
        let is_inactive = event.data.get("status").is_some_and(|it| it != "active");
        if !exists && is_inactive && self.settings.hides_inactive() {
            return Ok(Vec::new());
        } else if exists != after.live {
            let word = |exists| json!(if exists { "present" } else { "absent" });
            return Ok(vec![difference(None, &word(after.live), &word(exists))]);
        }
        let wanted = &self.settings.verify_fields;
        let compared: Vec<_> = event
            .data
            .iter()
            .filter(|(name, _)| exists && (wanted.is_empty() || wanted.contains(name)))
            .collect();
        if exists && compared.is_empty() && !wanted.is_empty() {
            return Err(failed("a row has none of verify_fields".to_owned()));
        }
        let differing = compared
            .into_iter()
            .filter(|(name, value)| !is_same(value, &row[name]));
        Ok(differing
            .map(|(name, value)| difference(Some(name), value, &row[name]))
            .collect())
    }
}

/// Runs `work`, and returns why it did not finish.
async fn within(limit: Duration, work: impl Future<Output = Result<()>>) -> Option<String> {
    match timeout(limit, work).await {
        Ok(result) => result.err().map(|error| error.to_string()),
        Err(_) => Some("the time limit was reached".to_owned()),
    }
}

/// Allows for the receiver's types: a decimal as a number, and Go's empty string for NULL.
fn is_same(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Null, other) | (other, Value::Null) => other.is_null() || other == "",
        (Value::Number(number), other) | (other, Value::Number(number))
            if number.is_f64() || text(other).contains('.') =>
        {
            text(other).parse().ok() == number.as_f64()
        }
        _ => text(a) == text(b),
    }
}

fn shortened(value: &Value) -> Value {
    let text = text(value);
    text.char_indices().nth(VALUE_CHARS_MAX).map_or_else(
        || value.clone(),
        |(end, _)| json!(format!("{}…", &text[..end])),
    )
}
