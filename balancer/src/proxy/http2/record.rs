//! The metrics and log record of a gRPC call, filled in as the call progresses.
//!
//! The call counts as in flight until the record is dropped, and is logged then.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use super::session::{Busy, Session};
use crate::balancer::Picked;
use crate::metrics::ProxyMetrics;
use crate::proxy::access_log::{Account, End, LogContext};
use crate::proxy::exchange::InFlight;
use crate::proxy::request_options::RequestOptions;
use crate::proxy::trace::RequestId;

pub(super) struct Record {
    pub(super) session: Rc<Session>,
    notes: LogContext,
    account: Account,
    started: Instant,
    /// The client received the complete response.
    pub(super) is_whole: Cell<bool>,
    _busy: Busy,
    _in_flight: InFlight<Arc<ProxyMetrics>>,
}

impl Record {
    pub(super) fn new(session: &Rc<Session>, notes: LogContext, options: &RequestOptions) -> Self {
        let worker = &session.worker;
        let route = options.route();
        Self {
            session: Rc::clone(session),
            notes,
            account: Account::default(),
            started: Instant::now(),
            is_whole: Cell::new(false),
            _busy: Busy::new(session),
            _in_flight: InFlight::new(Arc::clone(&worker.metrics), route),
        }
    }

    /// The call's request id.
    pub(super) fn id(&self) -> &RequestId {
        &self.notes.id
    }

    /// Records an attempt.
    pub(super) fn record_attempt(&self, picked: &Picked) {
        self.account.attempts.set(self.account.attempts.get() + 1);
        self.account.node.replace(Some(picked.id().clone()));
    }

    /// Records the response status and the size of its head.
    pub(super) fn record_response(&self, status: u16, bytes: usize) {
        self.account.status.set(status);
        self.sent(bytes);
    }

    /// Records bytes sent to the client.
    pub(super) fn sent(&self, bytes: usize) {
        self.account
            .bytes
            .set(self.account.bytes.get() + bytes as u64);
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        let end = End {
            account: &self.account,
            duration: self.started.elapsed(),
            is_cut: !self.is_whole.get(),
        };
        self.session.worker.write_down(&self.notes, &end);
    }
}
