//! Tenants' limits and statistics. A tenant needs no record unless it has limits.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use basic_agent_types::access::{Tenant, TenantLimits, TenantStatus, split_collection};
use basic_agent_types::finding::{Finding, Kind};
use basic_sync::net::Handle;
use basic_sync::protocol::Operation;
use dashmap::DashMap;
use parking_lot::Mutex;
use serde_json::json;

use super::quota::{Meter, QuotaError, Reservation};
use super::{audit_entry, follow};
use crate::instrumentation::{Encoder, Monitored};
use crate::operations::{Actor, AuditLog};
use crate::records::{Batch, RecordError, Records, Table};

const LIMITS: Table = Table::new("agent.tenants");
/// Beyond this many tenants, only those with limits have statistics.
const ACCOUNTS_MAX: usize = 1024;
/// How long a write that exceeded a quota is reported.
const FINDING_AGE_MAX: Duration = Duration::from_secs(60);

/// The cluster's tenants.
#[derive(Debug)]
pub struct Tenants {
    replica: Handle,
    records: Records,
    audit: AuditLog,
    accounts: DashMap<Tenant, Arc<Account>>,
    /// Keeps an older read of the table from replacing a newer one.
    reloading: Mutex<()>,
}

/// What one tenant uses on this node.
#[derive(Debug)]
pub struct Account {
    meter: Arc<Meter>,
    state: Mutex<State>,
}

/// Counts towards a tenant's watches until it is dropped.
#[derive(Debug)]
pub struct OpenWatch(Arc<Account>);

#[derive(Clone, Copy, Debug, Default)]
struct State {
    limits: TenantLimits,
    /// When the rate limiter's bucket is full again. It holds one second of requests.
    refilled: Option<Instant>,
    requests: u64,
    watches: u64,
    over_rate: u64,
    over_watches: u64,
    over_quota: u64,
    over_quota_at: Option<Instant>,
}

impl Tenants {
    /// No limits apply until [`Tenants::follow`] runs.
    pub fn new(replica: Handle, records: Records, audit: AuditLog) -> Self {
        Self {
            replica,
            records,
            audit,
            accounts: DashMap::new(),
            reloading: Mutex::default(),
        }
    }

    /// Loads the limits when first polled, then applies changes. Never returns.
    pub async fn follow(&self) {
        follow(self.records.changes(LIMITS), || self.reload()).await;
    }

    /// A tenant's account.
    pub fn account(&self, tenant: &Tenant) -> Arc<Account> {
        if let Some(account) = self.accounts.get(tenant) {
            return Arc::clone(&account);
        }
        if self.accounts.len() < ACCOUNTS_MAX {
            self.register(tenant)
        } else {
            self.open(tenant)
        }
    }

    /// Replaces a tenant's limits.
    pub async fn set(
        &self,
        tenant: &Tenant,
        limits: TenantLimits,
        actor: &Actor,
    ) -> Result<(), RecordError> {
        let mut after = json!(limits);
        after["tenant"] = json!(tenant);
        let entry = audit_entry(&self.audit, "tenant-limits", actor, after);
        let batch = Batch::default().put(LIMITS, tenant.as_str(), &limits)?;
        self.audit.write(batch, &entry).await?;
        self.reload()
    }

    /// A tenant's usage and limits.
    pub async fn status(&self, name: Tenant) -> Result<TenantStatus, QuotaError> {
        let account = self.account(&name);
        account.meter.refresh().await?;
        let usage = account.meter.latest().unwrap_or_default();
        Ok(TenantStatus {
            name,
            documents: usage.documents,
            bytes: usage.bytes,
            limits: account.limits(),
        })
    }

    /// The default tenant, and those with documents or limits.
    pub fn names(&self) -> Result<BTreeSet<Tenant>, RecordError> {
        let collections = self.replica.collections()?.into_iter();
        let owners = collections.filter_map(|name| split_collection(name.as_str())?.0.parse().ok());
        let limited = self
            .accounts
            .iter()
            .filter(|account| account.limits() != TenantLimits::default());
        let limited = limited.map(|account| account.key().clone());
        Ok(owners.chain(limited).chain([Tenant::default()]).collect())
    }

    fn open(&self, tenant: &Tenant) -> Arc<Account> {
        Arc::new(Account {
            meter: Meter::new(tenant.clone(), self.replica.clone()),
            state: Mutex::default(),
        })
    }

    fn register(&self, tenant: &Tenant) -> Arc<Account> {
        let entry = self.accounts.entry(tenant.clone());
        Arc::clone(&entry.or_insert_with(|| self.open(tenant)))
    }

    fn reload(&self) -> Result<(), RecordError> {
        let _reloading = self.reloading.lock();
        for (name, limits) in self.records.all(LIMITS)? {
            if let Ok(tenant) = name.parse() {
                self.register(&tenant).state.lock().limits = limits;
            }
        }
        Ok(())
    }

    fn by_name<T>(&self, read: impl Fn(&Account) -> Option<T>) -> BTreeMap<String, T> {
        let accounts = self.accounts.iter();
        accounts
            .filter_map(|account| Some((account.key().to_string(), read(&account)?)))
            .collect()
    }
}

impl Account {
    /// Counts a request; false if it exceeds the rate limit.
    pub fn admit_request(&self) -> bool {
        let mut state = self.state.lock();
        let rate = state.limits.requests_per_second;
        let admitted = rate.is_none_or(|rate| state.draw(rate, Instant::now()));
        state.requests += 1;
        state.over_rate += u64::from(!admitted);
        admitted
    }

    /// Counts a watch, unless the tenant has too many.
    pub fn admit_watch(self: Arc<Self>) -> Option<OpenWatch> {
        let mut state = self.state.lock();
        if state
            .limits
            .watches_max
            .is_some_and(|max| state.watches >= max)
        {
            state.over_watches += 1;
            return None;
        }
        state.watches += 1;
        Some(OpenWatch(Arc::clone(&self)))
    }

    /// Checks a write against the quota, if there is one. Hold the result until the write is done.
    pub async fn admit_write(
        &self,
        operations: &[Operation],
    ) -> Result<Option<Reservation>, QuotaError> {
        self.within_quota(|limits| self.meter.reserve(operations, limits))
            .await
    }

    /// Checks a new version of a shared file against the quota.
    pub async fn admit_file(&self, bytes: usize) -> Result<(), QuotaError> {
        self.within_quota(|limits| self.meter.charge(bytes as u64, limits))
            .await
            .map(drop)
    }

    async fn within_quota<T>(
        &self,
        reserve: impl FnOnce(TenantLimits) -> Result<T, QuotaError>,
    ) -> Result<Option<T>, QuotaError> {
        let limits = self.limits();
        if limits.documents_max.or(limits.bytes_max).is_none() {
            return Ok(None);
        }
        self.meter.refresh().await?;
        let reserved = reserve(limits);
        if let Err(QuotaError::Exceeded(..)) = reserved {
            let mut state = self.state.lock();
            state.over_quota += 1;
            state.over_quota_at = Some(Instant::now());
        }
        reserved.map(Some)
    }

    fn limits(&self) -> TenantLimits {
        self.state.lock().limits
    }
}

impl State {
    /// The generic cell rate algorithm: each request delays `refilled` by its share of a second.
    fn draw(&mut self, rate: u64, now: Instant) -> bool {
        let Some(cost) = 1_000_000_000_u64.checked_div(rate) else {
            return false;
        };
        let refilled = self.refilled.unwrap_or(now).max(now) + Duration::from_nanos(cost);
        let admitted = refilled <= now + Duration::from_secs(1);
        if admitted {
            self.refilled = Some(refilled);
        }
        admitted
    }
}

impl Drop for OpenWatch {
    fn drop(&mut self) {
        self.0.state.lock().watches -= 1;
    }
}

impl Monitored for Tenants {
    fn findings(&self) -> Vec<Finding> {
        let full = self.by_name(|account| {
            let age = account.state.lock().over_quota_at?.elapsed();
            account.meter.latest().filter(|_| age < FINDING_AGE_MAX)
        });
        let findings = full.iter().map(|(name, usage)| {
            Finding::warning(
                Kind::TenantQuota,
                format!("a write of the tenant {name} was refused in the last minute"),
            )
            .subject(name)
            .cause("the tenant has reached its quota")
            .evidence(format!(
                "it stores {} documents, {} bytes",
                usage.documents, usage.bytes
            ))
            .next(format!(
                "delete documents, or raise the quota with `basic-agent tenant set {name}`"
            ))
        });
        findings.collect()
    }

    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        let states = self.by_name(|account| Some(*account.state.lock()));
        let usage = self.by_name(|account| account.meter.latest());
        let refused = states.iter().flat_map(|(name, state)| {
            [
                ("rate", state.over_rate),
                ("watches", state.over_watches),
                ("quota", state.over_quota),
            ]
            .map(|(limit, count)| ([("tenant", name.as_str()), ("limit", limit)], count))
        });
        encoder.counters(
            "tenant_refused",
            "Requests that exceeded a tenant's limit",
            refused,
        )?;
        encoder.counters(
            "tenant_requests",
            "Requests for a tenant's documents and configuration",
            series(&states, |state| state.requests),
        )?;
        encoder.gauges(
            "tenant_watches",
            "Open watches of a tenant",
            series(&states, |state| state.watches),
        )?;
        encoder.gauges(
            "tenant_documents",
            "A tenant's documents when last counted",
            series(&usage, |usage| usage.documents),
        )?;
        encoder.gauges(
            "tenant_stored_bytes",
            "Size of a tenant's documents and files when last counted",
            series(&usage, |usage| usage.bytes),
        )
    }
}

fn series<T>(
    tenants: &BTreeMap<String, T>,
    value: fn(&T) -> u64,
) -> impl Iterator<Item = ([(&str, &str); 1], u64)> {
    tenants
        .iter()
        .map(move |(name, each)| ([("tenant", name.as_str())], value(each)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_limit_refills_steadily_and_allows_a_burst_of_one_second() {
        let (mut state, start) = (State::default(), Instant::now());
        let admitted = [0, 50, 500, 60_000].map(|ms| {
            let now = start + Duration::from_millis(ms);
            (0..100).filter(|_| state.draw(10, now)).count()
        });
        assert_eq!(admitted, [10, 0, 5, 10]);
    }
}
