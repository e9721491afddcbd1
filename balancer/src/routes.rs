//! Per-path rules.
//!
//! The rule with the longest matching path applies. Paths are compared byte by byte as sent, and a
//! server may interpret them differently (`/a%62` as `/ab`). Rules therefore control how a request
//! is proxied and are never access control. Nothing here can fail.
//!
//! Balancing can be overridden at runtime ([`Routes::decide`]), including for paths without a
//! configured rule. All other settings come from [`RouteConfig`]. Both are merged on each override,
//! so a request does one lookup in one immutable value ([`Rules`]).

use std::cmp::Reverse;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::{ArcSwap, Guard};
use parking_lot::Mutex;

use crate::metrics::{Answers, Counter, Gauge, ProxyMetrics};
use crate::strategy::{Spread, Strategy};

/// A rule for requests to a path and everything below it.
#[derive(Clone, Debug)]
pub struct RouteConfig {
    /// The path prefix: `/search` matches `/search?q=x` and `/search/all`, but not `/searches`.
    pub path: String,
    /// The balancing strategy. Defaults to the global one.
    pub strategy: Option<Strategy>,
    /// The hash key for [`Strategy::IpHash`]. Defaults to the global one.
    pub hash: Option<HashKey>,
    /// Overrides [`crate::Timeouts::response_head`].
    pub response_head: Option<Duration>,
    /// Which requests may be retried after a failure.
    pub repeat: Repeat,
    /// Whether the requests are reads or writes. By default the method decides.
    pub access: Option<Access>,
    /// Whether a repeatable request in flight is sent elsewhere once its app fails probes or is ejected. Off by
    /// default, because a busy app looks the same as a frozen one.
    pub retry_stalled: bool,
}

impl RouteConfig {
    /// A rule with no overrides.
    pub fn new(path: impl Into<String>) -> Self {
        Self {
            path: path.into(),
            strategy: None,
            hash: None,
            response_head: None,
            repeat: Repeat::default(),
            access: None,
            retry_stalled: false,
        }
    }
}

/// Whether a request passes the [`crate::WriteGate`]. Unless its route says otherwise, a request with a safe method
/// (RFC 9110, 9.2.1) is a read and any other is a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd)]
pub enum Access {
    /// It may run on any endpoint.
    Read,
    /// It may change the database.
    Write,
}

/// Which requests may be retried after a failure at an endpoint that may have processed them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd)]
pub enum Repeat {
    /// Those with an idempotent method (RFC 9110, 9.2.2).
    #[default]
    Idempotent,
    /// None, for routes where even a GET has side effects.
    Never,
    /// All, for routes known to be idempotent, such as a search by POST.
    Always,
}

/// The request property that is hashed to select an endpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd)]
pub enum HashKey {
    /// The address of the client.
    #[default]
    Client,
    /// The path, without the query.
    Path,
    /// The value of this header, or the client's address if it is absent.
    Header(String),
    /// The value of this cookie, or the client's address if it is absent.
    Cookie(String),
}

impl fmt::Display for HashKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Client => f.write_str("client"),
            Self::Path => f.write_str("path"),
            Self::Header(name) => write!(f, "header:{name}"),
            Self::Cookie(name) => write!(f, "cookie:{name}"),
        }
    }
}

/// A string is not a valid hash key.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown hash key {0:?}; expected one of: client, path, header:NAME, cookie:NAME")]
pub struct UnknownHashKey(String);

impl FromStr for HashKey {
    type Err = UnknownHashKey;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        // Both are tokens (RFC 9110, 5.6.2; RFC 6265, 4.1.1).
        let is_token = |name: &str| {
            let is_fit = |c: u8| c.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&c);
            !name.is_empty() && name.bytes().all(is_fit)
        };
        match text.split_once(':') {
            None if text == "client" => Ok(Self::Client),
            None if text == "path" => Ok(Self::Path),
            Some(("header", name)) if is_token(name) => Ok(Self::Header(name.to_owned())),
            Some(("cookie", name)) if is_token(name) => Ok(Self::Cookie(name.to_owned())),
            _ => Err(UnknownHashKey(text.to_owned())),
        }
    }
}

/// The counters of one route.
#[derive(Debug)]
pub struct RouteCounters {
    /// The rule.
    pub rule: RouteConfig,
    /// Requests being served now.
    pub in_flight: Gauge,
    /// Response heads that endpoints sent.
    pub answers: Answers,
    /// Requests that got a proxy error response.
    pub failed: Counter,
    /// Requests retried after a failure.
    pub retries: Counter,
}

impl RouteCounters {
    pub(crate) fn new(rule: &RouteConfig) -> Self {
        Self {
            rule: rule.clone(),
            in_flight: Gauge::default(),
            answers: Answers::default(),
            failed: Counter::default(),
            retries: Counter::default(),
        }
    }
}

/// Balancing settings for a path and everything below it. Unset fields use the defaults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SpreadRule {
    /// As [`RouteConfig::path`].
    pub path: String,
    /// The balancing strategy.
    pub strategy: Option<Strategy>,
    /// The hash key for [`Strategy::IpHash`].
    pub hash: Option<HashKey>,
}

/// The rules of a proxy. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Routes(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    /// Locked to change the rules, never by a request.
    inputs: Mutex<Inputs>,
    now: ArcSwap<Rules>,
}

/// What the rules are built from.
#[derive(Debug, Default)]
struct Inputs {
    /// The longest path first.
    configured: Vec<Arc<Route>>,
    hash: HashKey,
    decided: Vec<SpreadRule>,
    decided_hash: Option<HashKey>,
}

impl Inputs {
    fn rules(&self) -> Rules {
        let hash = self.decided_hash.as_ref().unwrap_or(&self.hash);
        Rules::new(&self.configured, hash.clone(), &self.decided)
    }
}

/// A configured route.
#[derive(Debug)]
pub(crate) struct Route {
    pub(crate) counters: RouteSlot,
    pub(crate) config: RouteConfig,
}

/// Where the counters of a route are.
#[derive(Clone, Debug)]
pub enum RouteSlot {
    /// At this index of [`ProxyMetrics::routes`].
    Initial(usize),
    /// Here, for a route that was added after startup.
    Added(Arc<RouteCounters>),
}

impl RouteSlot {
    /// The counters, given the metrics of the route's proxy.
    pub fn of<'a>(&'a self, metrics: &'a ProxyMetrics) -> &'a RouteCounters {
        match self {
            Self::Initial(index) => &metrics.routes[*index],
            Self::Added(counters) => counters,
        }
    }
}

impl Routes {
    /// Creates the rules from the configured routes and the default hash key.
    pub fn new(hash: HashKey, routes: &[RouteConfig]) -> Self {
        let new = Self::default();
        new.replace(hash, routes, RouteSlot::Initial);
        new
    }

    /// Replaces the configured rules. Overrides are kept, and so are the counters of paths that stay.
    pub(crate) fn configure(&self, hash: HashKey, routes: &[RouteConfig]) {
        self.replace(hash, routes, |index| {
            RouteSlot::Added(Arc::new(RouteCounters::new(&routes[index])))
        });
    }

    fn replace(&self, hash: HashKey, routes: &[RouteConfig], slot: impl Fn(usize) -> RouteSlot) {
        let mut inputs = self.0.inputs.lock();
        let routes = routes.iter().enumerate().map(|(index, config)| {
            let known = inputs
                .configured
                .iter()
                .find(|known| known.config.path == config.path);
            Arc::new(Route {
                counters: known.map_or_else(|| slot(index), |known| known.counters.clone()),
                config: config.clone(),
            })
        });
        inputs.configured = routes.collect();
        inputs
            .configured
            .sort_by_key(|route| Reverse(route.config.path.len()));
        inputs.hash = hash;
        self.0.now.store(Arc::new(inputs.rules()));
    }

    /// Replaces the runtime overrides: the per-path `rules` and the default `hash` key. Anything
    /// they do not set reverts to the configuration. Returns whether the effective rules changed.
    pub fn decide(&self, hash: Option<HashKey>, rules: &[SpreadRule]) -> bool {
        let mut inputs = self.0.inputs.lock();
        inputs.decided_hash = hash;
        inputs.decided = rules.to_vec();
        let next = inputs.rules();
        let changes = !next.is_equivalent_to(&self.now());
        if changes {
            self.0.now.store(Arc::new(next));
        }
        changes
    }

    /// The counters of the routes that are configured now.
    pub fn counters(&self) -> Vec<RouteSlot> {
        self.0
            .inputs
            .lock()
            .configured
            .iter()
            .map(|route| route.counters.clone())
            .collect()
    }

    /// The current default hash key.
    pub fn hash(&self) -> HashKey {
        self.now().hash.clone()
    }

    /// The effective balancing rules, configured and overridden, longest path first.
    pub fn rules(&self) -> Vec<SpreadRule> {
        let now = self.now();
        now.list
            .iter()
            .map(|rule| rule.spread_rule.clone())
            .collect()
    }

    /// The effective balancing rule for this path.
    pub fn rule(&self, path: &str) -> Option<SpreadRule> {
        let now = self.now();
        let (rule, _) = now.find(path);
        rule.map(|rule| rule.spread_rule.clone())
    }

    /// A snapshot of the effective rules.
    pub(crate) fn now(&self) -> Guard<Arc<Rules>> {
        self.0.now.load()
    }
}

/// An immutable snapshot of the effective rules.
#[derive(Debug, Default)]
pub(crate) struct Rules {
    /// The default hash key.
    hash: HashKey,
    /// The longest path first.
    list: Vec<Rule>,
}

/// The effective rule for one path.
#[derive(Debug)]
pub(crate) struct Rule {
    spread_rule: SpreadRule,
    /// The strategy override; `None` uses the global strategy.
    pub(crate) spread: Option<Arc<Spread>>,
    /// The configured route for the same requests: this path's or an ancestor's.
    pub(crate) route: Option<Arc<Route>>,
}

impl Rules {
    /// Overrides take precedence over the configuration for the same path.
    fn new(configured: &[Arc<Route>], hash: HashKey, decided: &[SpreadRule]) -> Self {
        let paths = configured.iter().map(|route| route.config.path.as_str());
        let paths = paths.chain(decided.iter().map(|rule| rule.path.as_str()));
        let mut paths: Vec<&str> = paths.collect();
        paths.sort_by_key(|path| (Reverse(path.len()), *path));
        paths.dedup();
        let rule = |path: &str| {
            let mut routes = configured.iter();
            let route = routes.find(|route| leads_to(&route.config.path, path));
            let own = route.map(|route| &route.config);
            let own = own.filter(|own| own.path == path);
            let decided = decided.iter().find(|rule| rule.path == path);
            let strategy = decided.and_then(|rule| rule.strategy);
            let strategy = strategy.or(own.and_then(|own| own.strategy));
            let hash = decided.and_then(|rule| rule.hash.as_ref());
            let hash = hash.or(own.and_then(|own| own.hash.as_ref()));
            Rule {
                spread: strategy.map(Spread::new).map(Arc::new),
                route: route.cloned(),
                spread_rule: SpreadRule {
                    path: path.to_owned(),
                    strategy,
                    hash: hash.cloned(),
                },
            }
        };
        Self {
            hash,
            list: paths.into_iter().map(rule).collect(),
        }
    }

    /// The rule and the hash key for a request to `target`.
    pub(crate) fn find(&self, target: &str) -> (Option<&Rule>, &HashKey) {
        if self.list.is_empty() {
            return (None, &self.hash);
        }
        let path = path_of(target);
        let mut rules = self.list.iter();
        let rule = rules.find(|rule| leads_to(&rule.spread_rule.path, path));
        let hash = rule.and_then(|rule| rule.spread_rule.hash.as_ref());
        (rule, hash.unwrap_or(&self.hash))
    }

    fn is_equivalent_to(&self, other: &Self) -> bool {
        let own = self.list.iter().map(|rule| &rule.spread_rule);
        self.hash == other.hash && own.eq(other.list.iter().map(|rule| &rule.spread_rule))
    }
}

/// A target without its query.
pub(crate) fn path_of(target: &str) -> &str {
    target.split_once('?').map_or(target, |(path, _)| path)
}

fn leads_to(route: &str, path: &str) -> bool {
    let below = path.strip_prefix(route);
    below.is_some_and(|below| below.is_empty() || below.starts_with('/') || route.ends_with('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(path: &str, strategy: Strategy, hash: Option<HashKey>) -> SpreadRule {
        SpreadRule {
            path: path.to_owned(),
            strategy: Some(strategy),
            hash,
        }
    }

    /// The strategy and hash key for requests to `target`.
    fn spread(routes: &Routes, target: &str) -> (Option<Strategy>, String) {
        let now = routes.now();
        let (rule, hash) = now.find(target);
        let spread = rule.and_then(|rule| rule.spread.as_ref());
        (spread.map(|spread| spread.strategy), hash.to_string())
    }

    #[test]
    fn the_rule_with_the_longest_path_holds() {
        let paths = ["/", "/api", "/api/reports/", "/api/reports/year"];
        let routes = Routes::new(HashKey::Client, &paths.map(RouteConfig::new));
        let found = |target| {
            let now = routes.now();
            let (rule, _) = now.find(target);
            match rule?.route.as_ref()?.counters {
                RouteSlot::Initial(index) => Some(index),
                RouteSlot::Added(_) => None,
            }
        };
        let check = || {
            for (target, index) in [
                ("/", 0),
                ("/index", 0),
                ("/apis", 0),
                ("/api", 1),
                ("/api?x=/api/reports/year", 1),
                ("/api/reports", 1),
                ("/api/reports/", 2),
                ("/api/reports/years", 2),
                ("/api/reports/year/1?x", 3),
            ] {
                assert_eq!(found(target), Some(index), "{target}");
            }
            // The `*` target of OPTIONS has no path.
            assert_eq!(found("*"), None);
        };
        check();
        // Balancing overrides do not affect a route's other settings.
        let decided = ["/index", "/api/reports", "/api/reports/year/1"];
        assert!(routes.decide(
            None,
            &decided.map(|path| rule(path, Strategy::Latency, None))
        ));
        check();
        assert!(Routes::default().now().find("/").0.is_none());
    }

    #[test]
    fn an_override_applies_to_any_path_until_it_is_removed() {
        let configured = RouteConfig {
            strategy: Some(Strategy::IpHash),
            hash: Some(HashKey::Path),
            ..RouteConfig::new("/a")
        };
        let routes = Routes::new(HashKey::Client, &[configured, RouteConfig::new("/a/b")]);
        let now = || ["/", "/a", "/a/b/c", "/a/d/e"].map(|target| spread(&routes, target));
        let spread_rule = |strategy, hash: &str| (strategy, hash.to_owned());
        let before = [
            spread_rule(None, "client"),
            spread_rule(Some(Strategy::IpHash), "path"),
            spread_rule(None, "client"),
            spread_rule(Some(Strategy::IpHash), "path"),
        ];
        assert_eq!(now(), before);

        let tenant = HashKey::Header("X-Tenant".to_owned());
        let decided = [
            rule("/a", Strategy::Latency, None),
            rule("/a/d", Strategy::IpHash, Some(tenant)),
        ];
        let hash = || Some(HashKey::Cookie("sid".to_owned()));
        assert!(routes.decide(hash(), &decided));
        assert!(!routes.decide(hash(), &decided), "it is so already");
        let after = [
            spread_rule(None, "cookie:sid"),
            spread_rule(Some(Strategy::Latency), "path"),
            spread_rule(None, "cookie:sid"),
            spread_rule(Some(Strategy::IpHash), "header:X-Tenant"),
        ];
        assert_eq!(now(), after);
        let paths: Vec<_> = routes.rules().into_iter().map(|rule| rule.path).collect();
        assert_eq!(paths, ["/a/b", "/a/d", "/a"]);
        assert_eq!(routes.rule("/a/d/e").as_ref(), Some(&decided[1]));

        assert!(routes.decide(None, &[]));
        assert_eq!(now(), before);
    }

    #[test]
    fn hash_keys_round_trip_as_text() {
        for text in ["client", "path", "header:X-Tenant", "cookie:sid"] {
            assert_eq!(text.parse::<HashKey>().unwrap().to_string(), text);
        }
        for text in ["", "Client", "header", "header:", "cookie:a b", "query:x"] {
            assert!(text.parse::<HashKey>().is_err(), "{text}");
        }
    }
}
