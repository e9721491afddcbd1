//! Merges the nodes' results by time. The cursor is `NODE:TIME,...`, so following does not depend on their clocks.

use std::collections::BTreeMap;

use basic_agent_types::logs::{LogLine, LogPage};

use super::search::{Found, Search};

/// Reads the cursor of a page.
pub fn parse_cursor(cursor: &str) -> Option<BTreeMap<String, u64>> {
    cursor
        .split_terminator(',')
        .map(|part| {
            let (node, time) = part.split_once(':')?;
            Some((node.to_owned(), time.parse().ok()?))
        })
        .collect()
}

pub(super) fn merge(search: &Search, results: Vec<(String, Found)>) -> LogPage {
    let mut cursor = search.after.clone().unwrap_or_default();
    let (mut lines, mut more) = (Vec::new(), false);
    // Beyond the end of an incomplete result, the page would have a gap.
    let mut horizon = u64::MAX;
    for (node, found) in results {
        let last = found
            .lines
            .last()
            .filter(|_| found.more)
            .map(|line| line.time);
        horizon = horizon.min(last.map_or(u64::MAX, |time| search.rank(time)));
        more |= found.more;
        cursor.insert(
            node.clone(),
            last.filter(|_| search.after.is_some()).unwrap_or(found.end),
        );
        lines.extend(found.lines.into_iter().map(|line| (node.clone(), line)));
    }
    lines.sort_by_key(|(_, line)| search.rank(line.time));
    let complete = lines.partition_point(|(_, line)| search.rank(line.time) <= horizon);
    let rest = lines.split_off(complete.min(search.limit));
    more |= !rest.is_empty();
    if search.after.is_some() {
        cursor.extend(
            rest.into_iter()
                .rev()
                .map(|(node, line)| (node, line.time.saturating_sub(1))),
        );
    } else {
        lines.reverse();
    }
    let cursor: Vec<_> = cursor
        .iter()
        .map(|(node, time)| format!("{node}:{time}"))
        .collect();
    let lines = lines.into_iter().map(|(node, line)| {
        let time = jiff::Timestamp::from_microsecond(line.time.cast_signed()).unwrap_or_default();
        LogLine {
            time: format!("{time:.6}"),
            node,
            source: line.source,
            level: line.level,
            text: line.text,
        }
    });
    LogPage {
        lines: lines.collect(),
        more,
        cursor: cursor.join(","),
        unreachable: Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use basic_agent_types::logs::LogLevel;
    use proptest::collection::{btree_map, btree_set};
    use proptest::prelude::*;

    use super::super::store::Line;
    use super::*;

    proptest! {
        #![proptest_config(crate::seeded())]
        #[test]
        fn following_yields_every_line_once_and_in_order(
            nodes in btree_map("[a-c]", btree_set(1..40_u64, 0..12), 1..4),
            limit in 1..6_usize,
            node_limit in 1..6_usize,
        ) {
            let mut page = LogPage { more: true, ..LogPage::default() };
            let mut seen = Vec::new();
            while page.more {
                let search = Search { limit, after: parse_cursor(&page.cursor), ..Search::default() };
                let results = nodes.iter().map(|(node, times)| {
                    let mut unseen = times.range(search.seen(node).unwrap_or(0) + 1..).map(|&time| {
                        Line { time, level: LogLevel::Info, source: String::new(), text: time.to_string() }
                    });
                    let lines = unseen.by_ref().take(node_limit).collect();
                    (node.clone(), Found { lines, more: unseen.next().is_some(), end: 40 })
                });
                page = merge(&search, results.collect());
                seen.extend(page.lines.iter().map(|line| line.text.parse::<u64>().unwrap()));
            }
            let mut all: Vec<_> = nodes.into_values().flatten().collect();
            all.sort_unstable();
            prop_assert_eq!(seen, all);
        }
    }
}
