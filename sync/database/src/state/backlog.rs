//! How far a standby's applying lags behind its receiving. No IO.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::data::history::Log;
use crate::engine::Observation;

const BACKLOG_ENTRIES_MAX: usize = 600;

#[derive(Default)]
pub(crate) struct Backlog {
    /// Positions that the standby has received and not applied, oldest first, with the time of their arrival.
    waiting: VecDeque<(Log, Instant)>,
    age: Duration,
}

impl Backlog {
    pub(crate) fn age(&self) -> Duration {
        self.age
    }

    pub(crate) fn observe(&mut self, seen: Option<&Observation>, now: Instant) {
        let standby = seen.filter(|seen| !seen.writable);
        let Some((received, seen)) = standby.and_then(|seen| seen.received.as_ref()).zip(standby)
        else {
            return *self = Self::default();
        };
        // One entry a second bounds the queue, and the newest ones can be left out.
        let is_due = self
            .waiting
            .back()
            .is_none_or(|(_, at)| now >= *at + Duration::from_secs(1));
        if is_due && self.waiting.len() < BACKLOG_ENTRIES_MAX {
            self.waiting.push_back((received.clone(), now));
        }
        self.waiting.retain(|(log, _)| !seen.applied.covers(log));
        self.age = self
            .waiting
            .front()
            .map_or(Duration::ZERO, |(_, at)| now - *at);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_backlog_is_the_age_of_the_oldest_position_that_is_not_applied() {
        let mut backlog = Backlog::default();
        let start = Instant::now();
        let mut age = |second, received, applied| {
            let seen = Observation {
                received: Some(Log::at(received)),
                applied: Log::at(applied),
                ..Observation::default()
            };
            backlog.observe(Some(&seen), start + Duration::from_secs(second));
            backlog.age().as_secs()
        };
        assert_eq!([age(0, 10, 10), age(1, 20, 10), age(5, 30, 10)], [0, 0, 4]);
        assert_eq!([age(9, 40, 20), age(10, 40, 40)], [4, 0]);
    }
}
