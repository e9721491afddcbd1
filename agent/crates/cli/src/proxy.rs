//! `proxy` and `strategy`: load balancing and server status.

use basic_agent_types::proxy::{
    Endpoint, Proxy as Response, Route, SetStrategy, StrategyOverride, StrategySet,
};
use basic_balancer::{HashKey, Preference};
use clap::Args;
use clap::builder::PossibleValuesParser;
use serde_json::json;

use super::CliError;
use super::client::{Client, Target};
use super::flags::{ClientArgs, FormatArgs};
use super::output::{Colour, Output};
use super::table::{Cell, Table};
use super::user::user;
use basic_agent_config::Printable;

/// The argument that removes an override.
const DEFAULT: &str = "default";

/// Flags of `proxy`.
#[derive(Debug, Args)]
pub(super) struct Proxy {
    #[command(flatten)]
    pub(super) client: ClientArgs,
    #[command(flatten)]
    format: FormatArgs,
}

/// Flags of `strategy`.
#[derive(Debug, Args)]
pub(super) struct Strategy {
    #[command(flatten)]
    pub(super) client: ClientArgs,
    #[command(flatten)]
    format: FormatArgs,
    /// The load-balancing strategy, or `default` for each agent's configured one. Replaces any earlier override for
    /// the same requests. Omit it to list the current strategies.
    #[arg(value_name = "STRATEGY", value_parser = names())]
    strategy: Option<String>,
    /// Apply only to this path and those below it. The longest matching path wins, among both overrides and
    /// configured routes.
    #[arg(long, value_name = "PATH", requires = "strategy")]
    path: Option<String>,
    /// The hash key for ip-hash: client, path, header:NAME or cookie:NAME [default: as configured]
    #[arg(long, value_name = "KEY", requires = "strategy")]
    hash: Option<HashKey>,
    /// Which servers to prefer unless they are overloaded [default: as configured]
    #[arg(long, value_name = "WHO", value_parser = preferences(), requires = "strategy", conflicts_with = "path")]
    prefer: Option<String>,
    /// The reason, for the audit log.
    #[arg(long, value_name = "TEXT", requires = "strategy")]
    why: Option<String>,
    /// The operator's name, for the audit log [default: $USER or $LOGNAME]
    #[arg(long, value_name = "NAME", requires = "strategy")]
    by: Option<String>,
}

fn names() -> PossibleValuesParser {
    let strategies = basic_balancer::Strategy::ALL.iter();
    let names = strategies.map(|strategy| strategy.name());
    PossibleValuesParser::new(names.chain([DEFAULT]))
}

fn preferences() -> PossibleValuesParser {
    let preferences = Preference::ALL.iter();
    PossibleValuesParser::new(preferences.map(|preference| preference.name()))
}

impl Proxy {
    pub(super) async fn execute(
        self,
        client: &Client,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let response = client.get(Target::new("/v1/proxy")).await?;
        if self.format.json {
            return output.document(&response.body);
        }
        let proxy: Response = response.json()?;

        let decided = proxy
            .decision
            .as_ref()
            .map(|StrategyOverride { order, .. }| {
                let why = order.why.as_ref();
                let why =
                    why.map_or_else(String::new, |why| format!(": {}", Printable::plain(why)));
                format!(", set by {}{why}", Printable::plain(&order.by))
            });
        let preference = match proxy.prefer.as_str() {
            Response::PREFER_WRITER => ", preferring the writer while it responds faster",
            _ => "",
        };
        let head = format!(
            "{}, {}{preference}{}\n",
            Printable::plain(&proxy.listen),
            Printable::plain(&proxy.strategy),
            decided.unwrap_or_default()
        );
        let mut text = head + &table(&proxy.endpoints).render(output);
        if !proxy.routes.is_empty() {
            text.push('\n');
            text.push_str(&routes(&proxy.routes).render(output));
        }
        output.text(&text)
    }
}

fn routes(routes: &[Route]) -> Table {
    let mut table = Table::new(&["PATH", "STRATEGY", "ANSWERS", "ERRORS"]);
    let number = |number: Option<u64>| Cell::optional(number.map(|number| number.to_string()));
    for route in routes {
        let strategy = route.strategy.as_deref().unwrap_or("inherited");
        table.row(vec![
            Cell::new(&route.path),
            Cell::new(strategy),
            number(route.answers),
            number(route.errors),
        ]);
    }
    table
}

/// The load-balancing rules, and who set them.
fn rules(proxy: &Response) -> Table {
    let mut table = Table::new(&["REQUESTS", "STRATEGY", "HASH", "PREFER", "BY", "WHY"]);
    let mut row = |words: [Option<&str>; 4], order: Option<&StrategyOverride>| {
        let by = order.map(|set| set.order.by.as_str());
        let why = order.and_then(|set| set.order.why.as_deref());
        let words = words.into_iter().chain([by, why]);
        table.row(words.map(Cell::optional).collect());
    };
    let others = Some("inherited");
    for route in &proxy.routes {
        let strategy = route.strategy.as_deref().or(others);
        let hash = route.hash.as_deref().or(others);
        let words = [Some(route.path.as_str()), strategy, hash, others];
        row(words, route.decision.as_ref());
    }
    let name = match proxy.routes.is_empty() {
        true => "all",
        false => "all others",
    };
    let words = [
        Some(name),
        Some(proxy.strategy.as_str()),
        Some(proxy.hash.as_str()),
        Some(proxy.prefer.as_str()),
    ];
    row(words, proxy.decision.as_ref());
    table
}

fn table(endpoints: &[Endpoint]) -> Table {
    let mut table = Table::new(&[
        "ID",
        "TARGET",
        "STATE",
        "WEIGHT",
        "LATENCY",
        "IN FLIGHT",
        "REQUESTS",
        "ERRORS",
        "FAILURES",
        "LAST FAILURE",
    ]);
    let number = |number: u64| Cell::new(number.to_string());
    for endpoint in endpoints {
        let (state, colour) = state(endpoint);
        let share = Some(endpoint.share_percent).filter(|share| *share < 100);
        let share = share.map_or_else(String::new, |share| format!(", slow start at {share} %"));

        let latency = endpoint
            .latency_ms
            .map(|latency| format!("{latency:.1} ms"));
        table.row(vec![
            Cell::new(&endpoint.id),
            Cell::new(&endpoint.target),
            Cell::new(state).painted(Some(colour)),
            Cell::new(format!("{}{share}", endpoint.weight)),
            Cell::optional(latency),
            number(endpoint.in_flight),
            number(endpoint.requests),
            number(endpoint.errors),
            number(endpoint.failures),
            Cell::optional(endpoint.last_error.as_ref()),
        ]);
    }
    table
}

/// Whether it gets requests, and if not, why.
fn state(endpoint: &Endpoint) -> (String, Colour) {
    let admission = endpoint.admission.as_str();
    if endpoint.ejected {
        let because = endpoint.ejected_because.as_deref();
        let because = because.map_or_else(String::new, |because| format!(", {because}"));
        let wait = endpoint.ejected_for_ms.map(|ms| ms.div_ceil(1000));
        let wait = wait.map_or_else(String::new, |s| format!(", retry in {s} s"));
        return (format!("ejected{because}{wait}"), Colour::Bad);
    }
    let colour = match admission {
        "accepting" => Colour::Good,
        "unhealthy" | "unreachable" => Colour::Bad,
        _ => Colour::Doubtful,
    };
    (admission.to_owned(), colour)
}

impl Strategy {
    pub(super) async fn execute(
        self,
        client: &Client,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let Some(strategy) = self.strategy else {
            let response = client.get(Target::new("/v1/proxy")).await?;
            if self.format.json {
                return output.document(&response.body);
            }
            let proxy: Response = response.json()?;
            let text = rules(&proxy).render(output);
            return output.text(&text);
        };
        let strategy = (strategy != DEFAULT).then_some(strategy);
        let request = SetStrategy {
            strategy: strategy.clone(),
            hash: self.hash.map(|hash| hash.to_string()),
            prefer: self.prefer,
            path: self.path,
            by: self.by.or_else(user),
            why: self.why,
        };
        let details: String = [("hash", &request.hash), ("prefer", &request.prefer)]
            .iter()
            .filter_map(|(name, value)| Some(format!(", {name} {}", value.as_ref()?)))
            .collect();
        let path = request.path.as_ref().map_or_else(String::new, |path| {
            format!(" for requests to {}", Printable::plain(path))
        });
        let target = Target::new("/v1/proxy/strategy");
        let response = client
            .put(target, json!(request).to_string().into())
            .await?;
        if self.format.json {
            return output.document(&response.body);
        }
        let reported: StrategySet = response.json()?;
        let already = match reported.result.as_str() {
            "unchanged" => "nothing was changed: ",
            _ => "",
        };
        let here = Printable::plain(&reported.strategy);
        output.text(&match strategy {
            Some(strategy) => {
                format!("{already}all proxies choose servers{path} by {strategy}{details}\n")
            }
            None if path.is_empty() => {
                format!("{already}every proxy uses its configured strategy; this one uses {here}\n")
            }
            // An override for a shorter path, or the global one, may now apply to these requests.
            None => format!("{already}there is no override{path}; this proxy uses {here}\n"),
        })
    }
}
