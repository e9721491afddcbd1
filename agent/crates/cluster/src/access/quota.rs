//! Storage quotas.
//!
//! A node counts a tenant's documents by scanning them, and adjusts the count for its own writes. Writes on other
//! nodes and expiry show at the next scan, so a quota is a soft limit. Scans happen on demand, never while idle.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use basic_agent_types::access::{Tenant, TenantLimits};
use basic_sync::model::document::Action;
use basic_sync::model::{Collection, Key};
use basic_sync::net::{Handle, ReadError};
use basic_sync::protocol::Operation;
use parking_lot::Mutex;

/// A count is reused for this long, or for `SCAN_SPACING` times the duration of its scan if that is longer.
const SCAN_INTERVAL_MIN: Duration = Duration::from_secs(1);
const SCAN_SPACING: u32 = 50;
/// The versions of shared files. Their keys begin with `TENANT/`, and only their bytes count.
const FILES: &str = "agent.config.content";

/// Why a write was not admitted.
#[derive(Debug, thiserror::Error)]
pub enum QuotaError {
    /// The limit, and its unit.
    #[error("the write would exceed the tenant's quota of {0} {1}")]
    Exceeded(u64, &'static str),
    /// The store cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The scan did not finish.
    #[error(transparent)]
    Scan(#[from] tokio::task::JoinError),
}

/// Quota held for a write in progress. Dropping it replaces the estimate with what was stored.
#[derive(Debug)]
pub struct Reservation {
    replica: Handle,
    usage: Arc<Mutex<Usage>>,
    keys: Vec<Key>,
    held: Usage,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    pub(super) documents: u64,
    pub(super) bytes: u64,
}

/// Measures one tenant's usage.
#[derive(Debug)]
pub(super) struct Meter {
    tenant: Tenant,
    replica: Handle,
    /// Each scan replaces the inner value, so that older reservations do not adjust the new count.
    usage: Mutex<Option<Arc<Mutex<Usage>>>>,
    next_scan: Arc<tokio::sync::Mutex<Instant>>,
}

impl Meter {
    pub(super) fn new(tenant: Tenant, replica: Handle) -> Arc<Self> {
        Arc::new(Self {
            tenant,
            replica,
            usage: Mutex::default(),
            next_scan: Arc::new(Instant::now().into()),
        })
    }

    /// The latest count, if there has been a scan.
    pub(super) fn latest(&self) -> Option<Usage> {
        self.usage.lock().as_deref().map(|usage| *usage.lock())
    }

    /// Scans if the count is stale.
    pub(super) async fn refresh(self: &Arc<Self>) -> Result<(), QuotaError> {
        let mut next_scan = Arc::clone(&self.next_scan).lock_owned().await;
        let began = Instant::now();
        if began < *next_scan {
            return Ok(());
        }
        let meter = Arc::clone(self);
        tokio::task::spawn_blocking(move || {
            let usage = meter.scan()?;
            *meter.usage.lock() = Some(Arc::new(usage.into()));
            *next_scan = began + SCAN_INTERVAL_MIN.max(began.elapsed() * SCAN_SPACING);
            Ok(())
        })
        .await?
    }

    /// Admits a write unless it increases the usage beyond a limit.
    pub(super) fn reserve(
        &self,
        operations: &[Operation],
        limits: TenantLimits,
    ) -> Result<Reservation, QuotaError> {
        let (mut before, mut after) = (Usage::default(), Usage::default());
        let mut sizes = HashMap::new();
        for Operation { key, action, .. } in operations {
            let size = match sizes.get(key) {
                Some(size) => *size,
                None => stored_size(&self.replica, key).inspect(|size| before.add(key, *size))?,
            };
            let estimate = match action {
                Action::Put(value) => Some(value.len()),
                Action::Patch(patch) => Some(size.unwrap_or(0) + patch.len()),
                Action::Delete => None,
            };
            sizes.insert(key.clone(), estimate);
        }
        sizes.iter().for_each(|(key, size)| after.add(key, *size));
        // Space is freed only once the write has succeeded.
        let held = Usage {
            documents: before.documents.max(after.documents),
            bytes: before.bytes.max(after.bytes),
        };
        let usage = self.usage.lock().clone().unwrap_or_default();
        usage.lock().grow(before, held, limits)?;
        Ok(Reservation {
            replica: self.replica.clone(),
            usage,
            keys: sizes.into_keys().collect(),
            held,
        })
    }

    /// Adds bytes that the next scan confirms or drops.
    pub(super) fn charge(&self, bytes: u64, limits: TenantLimits) -> Result<(), QuotaError> {
        let usage = self.usage.lock().clone().unwrap_or_default();
        usage.lock().grow(
            Usage::default(),
            Usage {
                documents: 0,
                bytes,
            },
            limits,
        )
    }

    fn scan(&self) -> Result<Usage, ReadError> {
        let (mut usage, mut files) = (Usage::default(), Usage::default());
        for collection in self.replica.collections()? {
            if self.tenant.owns(collection.as_str()) {
                self.count(&collection, "", &mut usage)?;
            } else if collection.as_str() == FILES {
                self.count(&collection, &format!("{}/", self.tenant), &mut files)?;
            }
        }
        usage.bytes += files.bytes;
        Ok(usage)
    }

    fn count(
        &self,
        collection: &Collection,
        prefix: &str,
        usage: &mut Usage,
    ) -> Result<(), ReadError> {
        let mut last = None;
        loop {
            let after = last.take();
            let page =
                self.replica
                    .documents(collection, prefix, after.as_ref().map(Key::name), 1000)?;
            for document in page.documents {
                usage.add(&document.key, document.entry.value.map(|value| value.len()));
                last = Some(document.key);
            }
            if !page.more || last.is_none() {
                return Ok(());
            }
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut stored = Usage::default();
        for key in &self.keys {
            // The next scan corrects a failed read.
            stored.add(key, stored_size(&self.replica, key).unwrap_or_default());
        }
        let mut usage = self.usage.lock();
        *usage = usage.replacing(self.held, stored);
    }
}

impl Usage {
    fn add(&mut self, key: &Key, size: Option<usize>) {
        if let Some(size) = size {
            self.documents += 1;
            self.bytes += (key.name().len() + size) as u64;
        }
    }

    fn grow(&mut self, old: Self, new: Self, limits: TenantLimits) -> Result<(), QuotaError> {
        let check = |now: u64, next, max, unit| match max {
            Some(max) if next > now.max(max) => Err(QuotaError::Exceeded(max, unit)),
            _ => Ok(()),
        };
        let next = self.replacing(old, new);
        check(
            self.documents,
            next.documents,
            limits.documents_max,
            "documents",
        )?;
        check(self.bytes, next.bytes, limits.bytes_max, "bytes")?;
        *self = next;
        Ok(())
    }

    fn replacing(self, old: Self, new: Self) -> Self {
        Self {
            documents: (self.documents + new.documents).saturating_sub(old.documents),
            bytes: (self.bytes + new.bytes).saturating_sub(old.bytes),
        }
    }
}

fn stored_size(replica: &Handle, key: &Key) -> Result<Option<usize>, ReadError> {
    Ok(replica
        .entry(key)?
        .and_then(|entry| Some(entry.value?.len())))
}
