//! A proxy's traffic to some servers, in simulated time.
//!
//! Requests arrive evenly and each server's model determines its response times. The same seed
//! gives the same run. Nothing waits: a minute of traffic takes some milliseconds.

use std::collections::{BTreeMap, HashMap};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

/// A simulated server's response to a request.
#[derive(Clone, Copy)]
pub(super) struct Reply {
    pub(super) after: Duration,
    pub(super) outcome: Result<u16, FailureKind>,
}

/// A server's response for each route. Routes are numbered from 0.
type Behaviour = Box<dyn Fn(usize) -> Reply>;

/// A 200 response after this delay.
pub(super) fn ok(after: Duration) -> Behaviour {
    Box::new(move |_| Reply {
        after,
        outcome: Ok(200),
    })
}

/// An immediate response with this status, as is typical for errors.
pub(super) fn status(status: u16) -> Reply {
    Reply {
        after: Duration::from_millis(1),
        outcome: Ok(status),
    }
}

/// The request outcomes of one period.
#[derive(Debug, Default)]
pub(super) struct Traffic {
    /// Picks by endpoint.
    pub(super) picked: BTreeMap<String, usize>,
    /// Requests whose last attempt got an error or no response.
    pub(super) failed: usize,
}

impl Traffic {
    /// This endpoint's fraction of all picks.
    pub(super) fn share(&self, id: &str) -> f64 {
        let all: usize = self.picked.values().sum();
        self.picked.get(id).copied().unwrap_or(0) as f64 / all as f64
    }
}

pub(super) struct Simulation {
    pub(super) balancer: Balancer,
    pub(super) now: Instant,
    /// Requests a second.
    pub(super) rate: u32,
    /// The number of routes, which are requested equally often.
    pub(super) routes: usize,
    behaviours: HashMap<String, Behaviour>,
    /// Keyed by completion time and a unique number.
    in_flight: BTreeMap<(Instant, u64), (Picked, Reply)>,
    number: u64,
    next_check: Instant,
    random: StdRng,
}

impl Simulation {
    /// Traffic to servers n0, n1 and so on that all respond in 2 ms.
    pub(super) fn new(config: Config, servers: usize) -> Self {
        let balancer = Balancer::new(config);
        balancer.set_endpoints(endpoints(&vec![ACCEPTING; servers]));
        Self {
            balancer,
            now: Instant::now(),
            rate: 500,
            routes: 1,
            behaviours: HashMap::new(),
            in_flight: BTreeMap::new(),
            number: 0,
            next_check: Instant::now(),
            random: StdRng::seed_from_u64(7),
        }
    }

    /// Changes a server's behaviour.
    pub(super) fn set(&mut self, id: &str, behaviour: Behaviour) {
        self.behaviours.insert(id.to_owned(), behaviour);
    }

    /// Simulates traffic for `duration`.
    pub(super) fn run(&mut self, duration: Duration) -> Traffic {
        let mut traffic = Traffic::default();
        let end = self.now + duration;
        while self.now < end {
            if self.now >= self.next_check {
                self.balancer.check_stalls(self.now);
                self.next_check = self.now + Duration::from_millis(100);
            }
            self.finish_until(self.now);
            self.arrive(&mut traffic);
            self.now += Duration::from_secs(1) / self.rate;
        }
        traffic
    }

    fn arrive(&mut self, traffic: &mut Traffic) {
        let route = self.random.random_range(0..self.routes);
        let key = Some(self.random.random());
        let mut tried = Vec::new();
        loop {
            let ask = Ask {
                now: self.now,
                tried: &tried,
                key,
                random: self.random.random(),
                stay: None,
                is_repeatable: true,
                spread: None,
            };
            let Some(picked) = self.balancer.next_attempt(ask) else {
                traffic.failed += 1;
                return;
            };
            let id = picked.id().to_string();
            let reply = self.behaviours.get(&id).map_or_else(
                || ok(Duration::from_millis(2))(route),
                |behaviour| behaviour(route),
            );
            *traffic.picked.entry(id).or_default() += 1;
            if reply.outcome == Err(FailureKind::Connect) {
                tried.push(picked.id().clone());
                self.balancer.record(self.now, &picked, REFUSED);
                continue;
            }
            traffic.failed += usize::from(reply.outcome.map_or(true, |status| status >= 500));
            self.number += 1;
            let end = (self.now + reply.after, self.number);
            self.in_flight.insert(end, (picked, reply));
            return;
        }
    }

    fn finish_until(&mut self, now: Instant) {
        while let Some(first) = self.in_flight.first_entry()
            && first.key().0 <= now
        {
            let (end, _) = *first.key();
            let (picked, reply) = first.remove();
            let outcome = match reply.outcome {
                Ok(status) => Outcome::Answered {
                    waited: reply.after,
                    status,
                },
                Err(kind) => Outcome::Failed(kind, "failed"),
            };
            self.balancer.record(end, &picked, outcome);
        }
    }
}
