//! Load-balancing strategies.
//!
//! [`Strategy`] is the setting, and each strategy has its own file. A strategy selects one
//! candidate for a request, using weights and observed load. `roster.rs` decides which endpoints
//! are candidates, and `candidates.rs` holds precomputed data.

mod candidates;
mod ip_hash;
mod latency;
mod least_connections;
mod round_robin;
mod two_choices;
pub(crate) mod writer_first;

use std::fmt;
use std::str::FromStr;

use crate::balancer::Ask;
use crate::config::Config;

pub(crate) use candidates::{Candidate, Candidates, Due, GroupTurns, Turns};
pub(crate) use ip_hash::seed;

/// How requests are distributed across endpoints.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Strategy {
    /// Weighted round robin.
    #[default]
    RoundRobin,
    /// The endpoint with the fewest requests in flight for its weight.
    LeastConnections,
    /// The less loaded of two random endpoints, relative to their weights.
    TwoChoices,
    /// Consistent hashing of [`Ask::key`], so a client keeps its endpoint. Random without a key.
    IpHash,
    /// The faster of two endpoints drawn at random.
    Latency,
}

impl Strategy {
    /// Every strategy, for messages and completions.
    pub const ALL: &'static [Strategy] = &[
        Strategy::RoundRobin,
        Strategy::LeastConnections,
        Strategy::TwoChoices,
        Strategy::IpHash,
        Strategy::Latency,
    ];

    /// Its name in configuration.
    pub fn name(self) -> &'static str {
        match self {
            Strategy::RoundRobin => "round-robin",
            Strategy::LeastConnections => "least-connections",
            Strategy::TwoChoices => "two-choices",
            Strategy::IpHash => "ip-hash",
            Strategy::Latency => "latency",
        }
    }

    /// Alternative names, including those that nginx, HAProxy and Envoy use.
    fn aliases(self) -> &'static [&'static str] {
        match self {
            Strategy::RoundRobin => &["roundrobin", "weighted", "weighted-round-robin"],
            Strategy::LeastConnections => &["least-conn", "leastconn"],
            // Envoy's least-request policy is a choice of two.
            Strategy::TwoChoices => &["random", "random-two", "least-request"],
            Strategy::IpHash => &["source"],
            Strategy::Latency => &["ewma", "peak-ewma", "least-time"],
        }
    }

    /// Selects one of `candidates`; `None` if there are none.
    pub(crate) fn choose<'c>(
        self,
        candidates: &'c Candidates,
        turns: &Turns,
        clock: &Due,
        ask: &Ask<'_>,
        config: &Config,
    ) -> Option<&'c Candidate> {
        match self {
            // A retry must not consume a turn, or the next endpoint in the rotation would lose it.
            Strategy::RoundRobin if !ask.tried.is_empty() => candidates.pick_random(ask.random),
            Strategy::RoundRobin => round_robin::choose(candidates, turns),
            Strategy::LeastConnections => least_connections::choose(candidates, clock),
            Strategy::TwoChoices => two_choices::choose(candidates, ask.random),
            Strategy::IpHash => {
                let key = ask.key.unwrap_or(ask.random);
                ip_hash::choose(candidates, key, &config.overload)
            }
            Strategy::Latency => {
                latency::choose(candidates, ask.random, ask.now, config.latency_memory)
            }
        }
    }
}

impl fmt::Display for Strategy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A strategy override for some requests. It has its own round-robin counters, because shared ones
/// would skew the distribution of the other requests.
#[derive(Debug)]
pub struct Spread {
    pub(crate) strategy: Strategy,
    pub(crate) turns: GroupTurns,
}

impl Spread {
    /// Creates an override that uses this strategy.
    pub fn new(strategy: Strategy) -> Self {
        Self {
            strategy,
            turns: GroupTurns::default(),
        }
    }
}

/// No strategy has this name.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "unknown balancing strategy {0:?}; expected one of: round-robin, least-connections, two-choices, ip-hash, latency"
)]
pub struct UnknownStrategy(String);

impl FromStr for Strategy {
    type Err = UnknownStrategy;

    /// Also accepts other proxies' names, with underscores or hyphens.
    fn from_str(name: &str) -> Result<Self, Self::Err> {
        let wanted = name.to_ascii_lowercase().replace('_', "-");
        let is_called =
            |known: &&Strategy| known.name() == wanted || known.aliases().contains(&&*wanted);
        let found = Strategy::ALL.iter().find(is_called);
        found
            .copied()
            .ok_or_else(|| UnknownStrategy(name.to_owned()))
    }
}

/// Mixes a number so that similar inputs give unrelated outputs (the SplitMix64 finaliser).
pub(crate) fn mixed(number: u64) -> u64 {
    let mut mixed = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_strategy_is_found_by_the_name_it_prints() {
        for strategy in Strategy::ALL {
            assert_eq!(strategy.to_string().parse(), Ok(*strategy));
        }
    }

    #[test]
    fn a_strategy_is_found_by_what_other_proxies_call_it() {
        let names = [
            ("weighted", Strategy::RoundRobin),
            ("ROUND_ROBIN", Strategy::RoundRobin),
            ("least_conn", Strategy::LeastConnections),
            ("leastconn", Strategy::LeastConnections),
            ("LEAST_REQUEST", Strategy::TwoChoices),
            ("random", Strategy::TwoChoices),
            ("ip_hash", Strategy::IpHash),
            ("source", Strategy::IpHash),
            ("ewma", Strategy::Latency),
        ];
        for (name, strategy) in names {
            assert_eq!(name.parse(), Ok(strategy), "{name}");
        }
    }

    #[test]
    fn an_unknown_strategy_is_named_in_the_error_with_all_there_are() {
        let error = "fastest".parse::<Strategy>().unwrap_err().to_string();
        assert!(error.contains("\"fastest\""), "{error}");
        for strategy in Strategy::ALL {
            assert!(error.contains(strategy.name()), "{error}");
        }
    }
}
