//! Many documents, written and deleted in batches.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Context;
use basic_tests::harness::http::Client;
use http::Method;
use tokio::task::JoinSet;

pub(crate) const MEBIBYTE: f64 = 1024.0 * 1024.0;

/// The number of documents per batch, and the number of batches in flight.
const BATCH: u64 = 250;
const LOADERS: u64 = 4;

/// Numbered documents in one collection.
#[derive(Clone, Copy)]
pub(crate) struct Documents {
    pub(crate) collection: &'static str,
    /// The size of each document's JSON, at least 31 bytes.
    pub(crate) value_bytes: usize,
}

impl Documents {
    pub(crate) async fn put(self, api: &str, numbers: Range<u64>) -> anyhow::Result<()> {
        let operation = move |number| {
            format!(
                r#"{{"op":"put","collection":"{}","key":"{}","value":{}}}"#,
                self.collection,
                key(number),
                self.value(number)
            )
        };
        in_batches(api, numbers, operation).await
    }

    pub(crate) async fn delete(self, api: &str, numbers: Range<u64>) -> anyhow::Result<()> {
        let operation = move |number| {
            let (collection, key) = (self.collection, key(number));
            format!(r#"{{"op":"delete","collection":"{collection}","key":"{key}"}}"#)
        };
        in_batches(api, numbers, operation).await
    }

    /// A document's API path.
    pub(crate) fn path(self, number: u64) -> String {
        format!("/v1/data/{}/{}", self.collection, key(number))
    }

    /// A document's JSON value.
    pub(crate) fn value(self, number: u64) -> String {
        const FRAME_BYTES: usize = r#"{"number":"00000000","text":""}"#.len();
        let text = "y".repeat(self.value_bytes - FRAME_BYTES);
        format!(r#"{{"number":"{number:08}","text":"{text}"}}"#)
    }
}

/// Scrambles the number, so that keys are not written in sorted order.
fn key(number: u64) -> String {
    format!("{:016x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

async fn in_batches<O>(api: &str, numbers: Range<u64>, operation: O) -> anyhow::Result<()>
where
    O: Fn(u64) -> String + Copy + Send + 'static,
{
    let url = format!("{api}/v1/data:batch?acks=local");
    let next = Arc::new(AtomicU64::new(numbers.start));
    let mut loaders = JoinSet::new();
    for _ in 0..LOADERS {
        let (url, next) = (url.clone(), next.clone());
        loaders.spawn(async move {
            let client = Client::default();
            loop {
                let first = next.fetch_add(BATCH, Ordering::Relaxed);
                if first >= numbers.end {
                    return anyhow::Ok(());
                }
                let operations = (first..numbers.end.min(first + BATCH)).map(operation);
                let operations: Vec<String> = operations.collect();
                let body = format!(r#"{{"operations":[{}]}}"#, operations.join(","));
                let answer = client.call(Method::POST, &url, body.into()).await?;
                anyhow::ensure!(
                    answer.status.is_success(),
                    "a batch was answered {}: {}",
                    answer.status,
                    answer.text()
                );
            }
        });
    }
    while let Some(loader) = loaders.join_next().await {
        loader.context("a loader panicked")??;
    }
    Ok(())
}

/// The disk usage of all files under a directory, in bytes.
pub(crate) fn bytes_in(directory: &Path) -> anyhow::Result<u64> {
    use std::os::unix::fs::MetadataExt;
    let mut bytes = 0;
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        // A running agent may delete a file during the scan.
        let Ok(metadata) = entry.metadata() else {
            continue;
        };
        bytes += match metadata.is_dir() {
            true => bytes_in(&entry.path())?,
            false => metadata.blocks() * 512,
        };
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_value_has_the_stated_size_and_every_key_is_unique() {
        for value_bytes in [31, 512, 1024] {
            let documents = Documents {
                collection: "c",
                value_bytes,
            };
            for number in [0, 1_000_000] {
                assert_eq!(documents.value(number).len(), value_bytes);
            }
        }
        let keys: std::collections::BTreeSet<String> = (0..10_000).map(key).collect();
        assert_eq!(keys.len(), 10_000);
    }
}
