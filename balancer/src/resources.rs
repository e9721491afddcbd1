//! The proxy's budgets of memory and file descriptors, which keep clients from exhausting the process.
//!
//! Whatever a client can make the proxy hold across a wait has a [`Claim`]. A response claims its buffers only while
//! they are backed up, so that thousands of quiet streams fit where a few hundred stalled downloads do. New work gets
//! a smaller [`Share`] than work in progress, and is therefore refused first.

use std::cell::Cell;
use std::ops::Deref;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use parking_lot::Mutex;

/// What is budgeted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    /// Bytes of buffers and of connection state.
    Memory,
    /// Sockets and files.
    Descriptors,
}

/// How much of a budget may be in use after a claim has grown, in eighths.
#[derive(Clone, Copy, Debug)]
pub enum Share {
    /// Beyond it the budget is full: new connections wait, and idle or stalled ones are closed.
    NewConnection = 6,
    /// Beyond it new requests are refused.
    NewRequest = 7,
    /// Beyond it a request that needs more is aborted.
    InProgress = 8,
}

/// The budgets of one proxy, shared by its workers.
#[derive(Debug)]
pub struct ResourceBudget {
    meters: [Meter; 2],
    descriptors_max: fn() -> usize,
}

#[derive(Debug, Default)]
struct Meter {
    used: AtomicUsize,
    max: AtomicUsize,
    full_at: Mutex<Option<Instant>>,
}

/// The state of one budget.
#[derive(Clone, Copy, Debug)]
pub struct ResourceUsage {
    /// The sum of the claims.
    pub used: usize,
    /// The budget.
    pub max: usize,
    /// When it was last seen full.
    pub full_at: Option<Instant>,
}

impl ResourceBudget {
    /// `descriptors_max` is called again from time to time, because a running process's limit can be changed.
    pub fn new(bytes_max: usize, descriptors_max: fn() -> usize) -> Self {
        let meter = |max| Meter {
            max: AtomicUsize::new(max),
            ..Meter::default()
        };
        Self {
            meters: [meter(bytes_max), meter(descriptors_max())],
            descriptors_max,
        }
    }

    /// The state of one budget.
    pub fn usage(&self, resource: Resource) -> ResourceUsage {
        let meter = self.meter(resource);
        ResourceUsage {
            used: meter.used.load(Ordering::Relaxed),
            max: meter.max.load(Ordering::Relaxed),
            full_at: *meter.full_at.lock(),
        }
    }

    /// Whether either budget has no capacity for new connections.
    pub(crate) fn is_full(&self) -> bool {
        let mut is_full = false;
        for meter in &self.meters {
            if meter.used.load(Ordering::Relaxed) >= meter.limit(Share::NewConnection) {
                *meter.full_at.lock() = Some(Instant::now());
                is_full = true;
            }
        }
        is_full
    }

    /// Reads the limit of descriptors again.
    pub(crate) fn refresh(&self) {
        let meter = self.meter(Resource::Descriptors);
        meter.max.store((self.descriptors_max)(), Ordering::Relaxed);
    }

    #[inline]
    fn meter(&self, resource: Resource) -> &Meter {
        &self.meters[resource as usize]
    }
}

/// No limits.
impl Default for ResourceBudget {
    fn default() -> Self {
        Self::new(usize::MAX, || usize::MAX)
    }
}

impl Meter {
    #[inline]
    fn limit(&self, share: Share) -> usize {
        self.max.load(Ordering::Relaxed) / 8 * share as usize
    }
}

/// A part of a budget, released on drop.
#[derive(Debug)]
pub struct Claim<B: Deref<Target = ResourceBudget>> {
    budget: B,
    resource: Resource,
    amount: Cell<usize>,
}

impl<B: Deref<Target = ResourceBudget>> Claim<B> {
    /// An empty claim of memory.
    #[inline]
    pub(crate) fn memory(budget: B) -> Self {
        Self {
            budget,
            resource: Resource::Memory,
            amount: Cell::new(0),
        }
    }

    /// An empty claim of descriptors.
    pub(crate) fn descriptors(budget: B) -> Self {
        Self {
            budget,
            resource: Resource::Descriptors,
            amount: Cell::new(0),
        }
    }

    /// Claims one descriptor for a request in progress, if one is left.
    pub fn descriptor(budget: B) -> Option<Self> {
        let claim = Self::descriptors(budget);
        claim.resize(1, Share::InProgress).then_some(claim)
    }

    /// Changes the amount. Returns false, and changes nothing, if it would grow beyond `share`.
    #[inline]
    #[must_use]
    pub(crate) fn resize(&self, amount: usize, share: Share) -> bool {
        let before = self.amount.get();
        if amount <= before {
            self.set(amount);
            return true;
        }
        let meter = self.budget.meter(self.resource);
        let more = amount - before;
        if meter.used.fetch_add(more, Ordering::Relaxed) + more > meter.limit(share) {
            meter.used.fetch_sub(more, Ordering::Relaxed);
            return false;
        }
        self.amount.set(amount);
        true
    }

    /// Changes the amount regardless of the budget, for what is already allocated.
    #[inline]
    pub(crate) fn set(&self, amount: usize) {
        let before = self.amount.replace(amount);
        if amount != before {
            // Adding the two's complement subtracts.
            let used = &self.budget.meter(self.resource).used;
            used.fetch_add(amount.wrapping_sub(before), Ordering::Relaxed);
        }
    }
}

impl<B: Deref<Target = ResourceBudget>> Drop for Claim<B> {
    #[inline]
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_work_is_refused_before_work_in_progress() {
        let budget = ResourceBudget::new(80, || 8);
        let first = Claim::memory(&budget);
        assert!(first.resize(59, Share::NewRequest) && !budget.is_full());
        assert!(first.resize(70, Share::NewRequest) && budget.is_full());
        let second = Claim::memory(&budget);
        assert!(!second.resize(1, Share::NewRequest));
        assert!(second.resize(10, Share::InProgress));
        assert!(!second.resize(11, Share::InProgress));
        assert_eq!(budget.usage(Resource::Memory).used, 80);
        assert!(
            first.resize(69, Share::NewConnection),
            "it may always shrink"
        );
        drop((first, second));
        assert_eq!(budget.usage(Resource::Memory).used, 0);
        assert!(budget.usage(Resource::Memory).full_at.is_some());
        assert!(budget.usage(Resource::Descriptors).full_at.is_none());
    }
}
