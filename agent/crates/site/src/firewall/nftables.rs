//! Reads the output of `nft -j list ruleset`, which libnftables-json(5) describes.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use serde_json::Value;

use super::{Family, Hook, OWN_TABLE, Rule, Table, Test, Verdict};
use crate::address_set::{AddressSet, parse_range};

/// The tables in which an engine accepts its own ports.
const OF_ENGINES: [&str; 2] = ["docker-bridges", "netavark"];

/// `has_iptables` tells whether a family's chains of `iptables` are known from its own listing.
pub(super) fn parse(document: &Value, has_iptables: impl Fn(Option<Family>) -> bool) -> Vec<Table> {
    let objects = |kind: &'static str| {
        items(&document["nftables"])
            .iter()
            .filter_map(move |object| object.get(kind))
    };
    let mut tables = BTreeMap::<(&str, &str), Table>::new();
    for listed in objects("chain") {
        let (kind, table) = table_of(listed);
        let family = match kind {
            "inet" => None,
            "ip" => Some(Family::V4),
            "ip6" => Some(Family::V6),
            _ => continue,
        };
        let name = text(&listed["name"]);
        let own = tables.entry((kind, table)).or_insert_with(|| Table {
            family,
            ..Table::default()
        });
        let chain = own.chains.entry(name.to_owned()).or_default();
        chain.drops_by_default = listed["policy"] == "drop";
        chain.hook = match (table, name, text(&listed["hook"])) {
            ("filter", "INPUT" | "DOCKER-USER", _) if has_iptables(family) => None,
            ("filter", "FORWARD", _) if family.is_some() => None,
            _ if OF_ENGINES.contains(&table) || table == OWN_TABLE => None,
            (.., "input") => Some(Hook::Input),
            (.., "prerouting") if listed["type"] == "filter" => Some(Hook::Early),
            // firewalld accepts whatever an engine has translated.
            ("firewalld", ..) => None,
            (.., "forward") | (_, "DOCKER-USER", _) => Some(Hook::Forward),
            _ => None,
        };
    }
    let sets = Vec::from_iter(objects("set").chain(objects("map")));
    for listed in objects("rule") {
        let own = Sets(
            sets.iter()
                .copied()
                .filter(|set| table_of(set) == table_of(listed))
                .collect(),
        );
        if let Some(chain) = tables
            .get_mut(&table_of(listed))
            .and_then(|table| table.chains.get_mut(text(&listed["chain"])))
        {
            chain.rules.extend(rules(items(&listed["expr"]), &own));
        }
    }
    tables.into_values().collect()
}

pub(super) fn has_expiring_element(document: &Value) -> bool {
    let objects = items(&document["nftables"]).iter();
    let mut elements = objects.flat_map(|object| items(&object["set"]["elem"]));
    elements.any(|element| element["elem"].get("expires").is_some())
}

/// The named sets and maps of one table.
struct Sets<'a>(Vec<&'a Value>);

impl<'a> Sets<'a> {
    /// The elements of a set, named or not, or else the one value.
    fn elements(&self, value: &'a Value) -> &'a [Value] {
        let named = self
            .0
            .iter()
            .find(|set| text(value).strip_prefix('@') == set["name"].as_str());
        items(
            named
                .map(|set| &set["elem"])
                .or(value.get("set"))
                .unwrap_or(value),
        )
    }
}

/// A map of verdicts gives one rule for each of its entries.
fn rules<'a>(statements: &'a [Value], sets: &Sets<'a>) -> Vec<Rule> {
    let mut tests = Vec::new();
    for statement in statements {
        if let Some(verdict) = verdict(statement) {
            return vec![Rule::new(tests, verdict)];
        } else if let Some(map) = statement.get("vmap") {
            let entry = |pair: &Value| {
                Some(Rule {
                    tests: [tests.clone(), compare(&map["key"], items(&pair[0]), "==")].concat(),
                    verdict: verdict(&pair[1])?,
                })
            };
            return sets
                .elements(&map["data"])
                .iter()
                .filter_map(entry)
                .collect();
        } else if let Some(test) = statement.get("match") {
            tests.extend(compare(
                &test["left"],
                sets.elements(&test["right"]),
                text(&test["op"]),
            ));
        } else if statement["limit"]["inv"] == true || statement["ct count"]["inv"] == true {
            // An ordinary client is within every limit on rates.
            tests.push(Test::Fixed(false));
        } else if ["counter", "log", "limit", "mangle"]
            .iter()
            .all(|name| statement.get(name).is_none())
        {
            tests.push(Test::Unknown);
        }
    }
    Vec::new()
}

fn verdict(statement: &Value) -> Option<Verdict> {
    let (name, details) = statement.as_object()?.iter().next()?;
    Some(match name.as_str() {
        "accept" => Verdict::Accept,
        "drop" | "reject" => Verdict::Drop,
        "queue" => Verdict::Queue,
        "xt" if details["name"] == "REJECT" => Verdict::Drop,
        "return" => Verdict::Return,
        "jump" => Verdict::Jump(text(&details["target"]).to_owned()),
        "goto" => Verdict::Goto(text(&details["target"]).to_owned()),
        _ => return None,
    })
}

/// A field of a header also requires that header's protocol, even if the comparison is negated.
fn compare(left: &Value, values: &[Value], operator: &str) -> Vec<Test> {
    let has = |wanted: &str| values.iter().any(|value| value == wanted);
    let protocol = match text(&left["payload"]["protocol"]) {
        "ip" => Test::Family(Family::V4),
        "ip6" => Test::Family(Family::V6),
        other => Test::Fixed(matches!(other, "" | "tcp" | "th" | "ether")),
    };
    let names = [
        &left["payload"]["field"],
        &left["meta"]["key"],
        &left["ct"]["key"],
    ];
    let is_loopback =
        |value: &Value| value == "::1" || text(&value["prefix"]["addr"]).starts_with("127.");
    let test = match names.into_iter().find_map(Value::as_str) {
        _ if !matches!(operator, "==" | "!=" | "in") => Test::Unknown,
        Some("dport") => ports(values).map_or(Test::Unknown, Test::Port),
        Some("proto-dst") => ports(values).map_or(Test::Unknown, Test::PublishedPort),
        Some("saddr") => Test::Client(clients(values)),
        Some("daddr") if values.iter().all(is_loopback) => Test::Fixed(false),
        Some("daddr") if let [address] = values => Test::of_destination(text(address)),
        Some("iif" | "iifname") => {
            Test::Interface(values.iter().map(|name| text(name).to_owned()).collect())
        }
        Some("nfproto") => Test::Family(if has("ipv6") { Family::V6 } else { Family::V4 }),
        Some("protocol") if has("ip") || has("ip6") => {
            Test::Family(if has("ip6") { Family::V6 } else { Family::V4 })
        }
        Some("l4proto" | "protocol" | "nexthdr") => {
            Test::Fixed(has("tcp") || values.iter().any(|value| value == 6))
        }
        Some("state") => Test::Fixed(has("new")),
        Some("sport" | "mark") => Test::Fixed(false),
        _ => Test::Unknown,
    };
    vec![protocol, test.negated_if(operator == "!=")]
}

fn ports(values: &[Value]) -> Option<Vec<RangeInclusive<u16>>> {
    let number = |value: &Value| u16::try_from(value.as_u64()?).ok();
    let range = |value: &Value| {
        let value = value.get("elem").map_or(value, |element| &element["val"]);
        let ends = items(value.get("range").unwrap_or(value));
        Some(number(ends.first()?)?..=number(ends.last()?)?)
    };
    values.iter().map(range).collect()
}

fn clients(values: &[Value]) -> Option<AddressSet> {
    let range = |value: &Value| {
        let value = value.get("elem").map_or(value, |element| &element["val"]);
        parse_range(&match (value.get("prefix"), value.get("range")) {
            (Some(prefix), _) => format!("{}/{}", text(&prefix["addr"]), prefix["len"]),
            (_, Some(ends)) => format!("{}-{}", text(&ends[0]), text(&ends[1])),
            _ => text(value).to_owned(),
        })
    };
    values.iter().map(range).collect()
}

fn table_of(object: &Value) -> (&str, &str) {
    (text(&object["family"]), text(&object["table"]))
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or("")
}

/// A list with one item may be given as that item.
fn items(value: &Value) -> &[Value] {
    match value {
        Value::Array(items) => items,
        Value::Null => &[],
        other => std::slice::from_ref(other),
    }
}
