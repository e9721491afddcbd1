//! Decides when a command stops waiting for nodes that work one after another. No IO.

use std::time::{Duration, Instant};

/// A time limit that begins again whenever fewer nodes are left than ever before.
pub(super) struct Patience {
    limit: Duration,
    /// The fewest nodes that were left, and when that was first seen.
    best: Option<(usize, Instant)>,
}

impl Patience {
    pub(super) fn new(limit: Duration) -> Self {
        Self { limit, best: None }
    }

    pub(super) fn has_run_out(&mut self, left: usize, now: Instant) -> bool {
        self.best.take_if(|(fewest, _)| left < *fewest);
        let (_, since) = *self.best.get_or_insert((left, now));
        now - since >= self.limit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_progress_extends_the_wait() {
        let (began, mut patience) = (Instant::now(), Patience::new(Duration::from_secs(120)));
        let mut has_run_out =
            |left, seconds| patience.has_run_out(left, began + Duration::from_secs(seconds));
        assert!(!has_run_out(3, 0));
        assert!(!has_run_out(2, 100));
        assert!(!has_run_out(3, 150));
        assert!(!has_run_out(2, 219));
        assert!(has_run_out(2, 220));
    }
}
