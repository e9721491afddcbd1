//! A worker's pool of idle upstream connections.
//!
//! The pool is LIFO: the most recently used connection is the least likely to be stale, and the
//! others can expire when load drops. Connections over the per-endpoint limit are closed. Nothing
//! here waits or fails.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use super::upstream::Upstream;
use crate::balancer::{IdleCount, Picked};
use crate::config::PoolConfig;

/// A safety margin before the endpoint's idle timeout, so that a request does not race with the close.
const CLOSING: Duration = Duration::from_secs(1);

/// Idle connections, by endpoint.
pub(super) struct Pool {
    config: PoolConfig,
    /// A list, because endpoints are few.
    idle: RefCell<Vec<(IdleCount, Vec<Idle>)>>,
}

struct Idle {
    upstream: Upstream,
    /// When its last response began. The server's idle timer cannot have started earlier.
    responded: Instant,
    /// When it expires.
    until: Instant,
}

impl Pool {
    pub(super) fn new(config: PoolConfig) -> Self {
        Self {
            config,
            idle: RefCell::default(),
        }
    }

    /// Takes the most recently used connection to the endpoint. With `must_be_quiet`, it must be
    /// verified open, which costs a system call, and be too recently used for the server to be
    /// closing it.
    pub(super) fn take(
        &self,
        picked: &Picked,
        now: Instant,
        must_be_quiet: bool,
    ) -> Option<Upstream> {
        let mut pools = self.idle.borrow_mut();
        let (_, idle) = pools.iter_mut().find(|(count, _)| count.is_of(picked))?;
        while let Some(Idle {
            upstream,
            responded,
            until,
        }) = idle.pop()
        {
            if until < now {
                // The connections before it are even older.
                idle.clear();
                return None;
            }
            let is_fit = if must_be_quiet {
                now < responded + self.config.reuse_timeout && upstream.transport.is_quiet()
            } else {
                upstream.transport.seems_open()
            };
            if is_fit {
                return Some(upstream);
            }
        }
        None
    }

    /// Returns a connection whose last response was read completely. `announced` is the idle timeout
    /// that the endpoint announced, if any.
    pub(super) fn release(
        &self,
        picked: &Picked,
        upstream: Upstream,
        now: Instant,
        responded: Instant,
        announced: Option<Duration>,
    ) {
        let limit = self.config.idle_timeout;
        let limit = announced.map_or(limit, |announced| {
            limit.min(announced.saturating_sub(CLOSING))
        });
        if limit.is_zero() {
            return;
        }
        let mut pools = self.idle.borrow_mut();
        let index = pools.iter().position(|(count, _)| count.is_of(picked));
        let index = index.unwrap_or_else(|| {
            pools.push((picked.idle_count(), Vec::new()));
            pools.len() - 1
        });
        let (_, idle) = &mut pools[index];
        if idle.len() < self.config.idle_max {
            idle.push(Idle {
                upstream,
                responded,
                until: now + limit,
            });
        }
    }

    /// Closes all idle connections.
    pub(super) fn clear(&self) {
        for (_, idle) in &mut *self.idle.borrow_mut() {
            idle.clear();
        }
    }

    /// Drops expired and remotely closed connections and empty pools, and updates the idle counts.
    pub(super) fn evict_idle(&self, now: Instant) {
        self.idle.borrow_mut().retain_mut(|(count, idle)| {
            idle.retain(|idle| now <= idle.until && idle.upstream.transport.seems_open());
            count.set(idle.len());
            !idle.is_empty()
        });
    }
}
