//! Reads a table from the output of `iptables-save`.

use std::ops::RangeInclusive;

use super::ipsets::Sets;
use super::{Family, Hook, Rule, Table, Test, Verdict};
use crate::address_set::{AddressSet, parse_range};

pub(super) fn names_set(text: &str) -> bool {
    text.split_whitespace().any(|word| word == "--match-set")
}

pub(super) fn parse(text: &str, name: &str, family: Family, sets: &Sets) -> Table {
    let mut table = Table {
        family: Some(family),
        ..Table::default()
    };
    let lines = text
        .lines()
        .skip_while(|line| line.strip_prefix('*') != Some(name))
        .take_while(|line| *line != "COMMIT");
    for line in lines {
        // Only comments and the prefixes of logs are quoted.
        let plain = line.replace("\\\\", "").replace("\\\"", "");
        let words = Vec::from_iter(plain.split('"').step_by(2).flat_map(str::split_whitespace));
        match words[..] {
            ["-A", name, ref options @ ..] => table
                .chains
                .entry(name.to_owned())
                .or_default()
                .rules
                .extend(rule(options, sets)),
            [header, policy, ..] if header.starts_with(':') => {
                let chain = table.chains.entry(header[1..].to_owned()).or_default();
                chain.drops_by_default = policy == "DROP";
                // The engines accept their ports themselves, after the chain that they leave to the operator.
                chain.hook = match (name, header) {
                    ("filter", ":INPUT") => Some(Hook::Input),
                    ("filter", ":DOCKER-USER" | ":CNI-ADMIN") => Some(Hook::Forward),
                    (_, ":PREROUTING") => Some(Hook::Early),
                    _ => None,
                };
            }
            _ => {}
        }
    }
    table
}

/// `None` for a rule without a target.
fn rule(words: &[&str], sets: &Sets) -> Option<Rule> {
    let mut tests = Vec::new();
    for (index, option) in words
        .iter()
        .enumerate()
        .filter(|(_, word)| word.starts_with('-'))
    {
        let argument = |place: usize| words.get(index + place).copied().unwrap_or("");
        let verdict = match (*option, argument(1)) {
            ("-j", "ACCEPT") => Verdict::Accept,
            ("-j", "DROP" | "REJECT" | "TARPIT") => Verdict::Drop,
            ("-j", "NFQUEUE") => Verdict::Queue,
            ("-j", "RETURN") => Verdict::Return,
            ("-j", chain) => Verdict::Jump(chain.to_owned()),
            ("-g", chain) => Verdict::Goto(chain.to_owned()),
            (_, value) => {
                tests.push(
                    test(option, value, argument(2), sets)
                        .negated_if(words[..index].ends_with(&["!"])),
                );
                continue;
            }
        };
        return Some(Rule::new(tests, verdict));
    }
    None
}

fn test(option: &str, value: &str, second: &str, sets: &Sets) -> Test {
    let has = |wanted| value.split(',').any(|item| item == wanted);
    match option {
        "-p" => Test::Fixed(matches!(value, "tcp" | "6" | "all")),
        "--dport" | "--dports" | "--ports" => ports(value).map_or(Test::Unknown, Test::Port),
        "--ctorigdstport" => ports(value).map_or(Test::Unknown, Test::PublishedPort),
        "-i" => Test::Interface(vec![value.to_owned()]),
        "-s" | "--src-range" | "--mac-source" => {
            Test::Client(parse_range(value).map(|range| AddressSet::from_iter([range])))
        }
        "--match-set" if second == "src" => Test::Client(sets.get(value).cloned()),
        "-d" if value.starts_with("127.") || value == "::1/128" => Test::Fixed(false),
        "-d" => Test::of_destination(value),
        "--state" | "--ctstate" => Test::Fixed(has("NEW")),
        "--ctdir" => Test::Fixed(value == "ORIGINAL"),
        "--dst-type" => Test::Fixed(has("LOCAL")),
        "--tcp-flags" => Test::Fixed(second == if has("SYN") { "SYN" } else { "NONE" }),
        // An ordinary client is within every limit on rates, and sends no unusual packets.
        "--update" | "--rcheck" | "--connlimit-above" | "--hashlimit-above" | "--sport"
        | "--sports" | "--rt-type" | "-f" | "--mark" => Test::Fixed(false),
        "-m" | "--comment" | "--limit" | "--limit-burst" | "--set" | "--name" | "--mask"
        | "--rsource" => Test::Fixed(true),
        _ => Test::Unknown,
    }
}

fn ports(list: &str) -> Option<Vec<RangeInclusive<u16>>> {
    let range = |item: &str| {
        let (first, last) = item.split_once(':').unwrap_or((item, item));
        Some(first.parse().ok()?..=last.parse().ok()?)
    };
    list.split(',').map(range).collect()
}
