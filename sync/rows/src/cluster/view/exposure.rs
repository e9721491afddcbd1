//! For how long the writer may have had commits that no standby has. No IO.
//!
//! A commit that no proxied request announces is replicated asynchronously. That takes milliseconds, but during a
//! migration or a bulk change the capture or the standbys fall behind.

use std::time::{Duration, Instant};

use super::View;
use crate::vector::Vector;

/// With older evidence, the writer no longer claims that a standby has its commits.
const AGE_MAX: Duration = Duration::from_secs(2);
/// The worker reports a capture at most this often.
const CAPTURE_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(in crate::cluster) struct Exposure {
    latest: Option<Capture>,
    /// The capture that a standby must reach next. It stays fixed, because a busy writer is always ahead.
    awaited: Option<Capture>,
    /// A standby has all commits from before this time. `None` unless this node is a writer with standbys.
    replicated: Option<Instant>,
    last_report: Option<Instant>,
}

/// `vector` covers every commit from before `began`.
struct Capture {
    began: Instant,
    vector: Vector,
}

impl Exposure {
    pub(in crate::cluster) fn wants_capture(&self, now: Instant) -> bool {
        self.replicated.is_some()
            && self
                .last_report
                .is_none_or(|at| now >= at + CAPTURE_INTERVAL)
    }

    pub(in crate::cluster) fn note_capture(&mut self, began: Instant, vector: Vector) {
        self.last_report = Some(began);
        self.latest = Some(Capture { began, vector });
    }

    /// Returns whether the evidence is too old.
    fn step(&mut self, now: Instant, is_replicated: impl Fn(&Vector) -> bool) -> bool {
        let replicated = self.replicated.get_or_insert(now);
        for slot in [&mut self.awaited, &mut self.latest] {
            if let Some(capture) = slot.take_if(|it| is_replicated(&it.vector)) {
                *replicated = capture.began.max(*replicated);
            }
        }
        if self.awaited.is_none() {
            self.awaited = self.latest.take();
        }
        now > *replicated + AGE_MAX
    }
}

impl View {
    pub(in crate::cluster) fn update_exposure(&mut self, now: Instant) {
        let mut exposure = std::mem::take(&mut self.exposure);
        let record = self.record().filter(|_| self.own.open);
        let Some(record) = record.filter(|record| !record.standbys.is_empty()) else {
            self.own.is_exposed = false;
            return;
        };
        let is_replicated = |vector: &Vector| {
            let mut standbys = (record.standbys.iter()).filter_map(|it| self.peers.get(&it.name));
            standbys.any(|it| it.has_lineage(self.own.lineage) && it.vector.covers(vector))
        };
        self.own.is_exposed = exposure.step(now, is_replicated);
        self.exposure = exposure;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vector::Dot;

    #[test]
    fn a_stalled_capture_or_a_lagging_standby_withdraws_the_claim() {
        let start = Instant::now();
        let vector = |seq| {
            let mut vector = Vector::default();
            vector.insert(Dot { origin: 1, seq });
            vector
        };
        let mut exposure = Exposure::default();
        let mut is_exposed = |second, captured: Option<u64>, applied| {
            let now = start + Duration::from_secs(second);
            if let Some(seq) = captured {
                exposure.note_capture(now, vector(seq));
            }
            exposure.step(now, |wanted| vector(applied).covers(wanted))
        };
        // The standby of a busy writer is always one capture behind.
        assert!((1..6).all(|second| !is_exposed(second, Some(second), second - 1)));
        assert!(is_exposed(8, None, 5), "the capture has stalled");
        assert!(is_exposed(9, Some(70), 5), "the standby lags");
        assert!(!is_exposed(20, Some(70), 70));
    }
}
