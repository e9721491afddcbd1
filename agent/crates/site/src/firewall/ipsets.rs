//! Reads the output of `ipset save`.

use std::collections::BTreeMap;

use crate::address_set::{AddressSet, parse_range};

/// A larger set is a public block list. It would crowd out the host's own bans, of which only so many are shared.
const ENTRIES_MAX: usize = 2000;

/// The sets of plain addresses, by name.
pub(super) type Sets = BTreeMap<String, AddressSet>;

/// Leaves out a set that is too large, or whose entries are more than addresses.
pub(super) fn parse(text: &str) -> Sets {
    let mut sets = BTreeMap::new();
    for line in text.lines() {
        match Vec::from_iter(line.split_whitespace())[..] {
            // With a mask, an entry stands for its whole network.
            ["create", name, "hash:ip" | "hash:net", ref options @ ..]
                if !options.iter().any(|it| it.ends_with("mask")) =>
            {
                sets.insert(name, Vec::new());
            }
            ["add", name, entry, ref options @ ..] => {
                let range = parse_range(entry).filter(|_| !options.contains(&"nomatch"));
                match (sets.get_mut(name), range) {
                    (Some(ranges), Some(range)) if ranges.len() < ENTRIES_MAX => ranges.push(range),
                    _ => drop(sets.remove(name)),
                }
            }
            _ => {}
        }
    }
    let named = sets.into_iter();
    Sets::from_iter(named.map(|(name, ranges)| (name.to_owned(), ranges.into_iter().collect())))
}
