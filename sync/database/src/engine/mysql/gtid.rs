//! Reads sets of global transaction ids. Standbys commit in the writer's order, so only the last id
//! of each source matters.

use crate::data::history::Log;

/// Adds MariaDB's `domain-server-number`, or MySQL's `uuid:1-5:7` and `uuid:tag:3#thread`.
pub(super) fn add(log: &mut Log, list: &str) {
    for item in list.split(',').map(str::trim) {
        let Some((uuid, intervals)) = item.split_once(':') else {
            if let Some((domain, (_, number))) = item
                .split_once('-')
                .and_then(|(domain, rest)| Some((domain, rest.split_once('-')?)))
            {
                log.advance(domain, number.parse().unwrap_or(0));
            }
            continue;
        };
        let mut source = uuid.to_owned();
        for interval in intervals.split(':') {
            let interval = interval.split('#').next().unwrap_or_default();
            match interval.rsplit('-').next().unwrap_or_default().parse() {
                Ok(last) => log.advance(&source, last),
                Err(_) => source = format!("{uuid}:{interval}"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(list: &str) -> serde_json::Value {
        let mut log = Log::default();
        add(&mut log, list);
        serde_json::json!(log)
    }

    #[test]
    fn both_forms_give_the_last_id_of_each_source() {
        assert_eq!(parsed(""), serde_json::json!({}));
        assert_eq!(
            parsed("0-7-12,3-9-4,0-8-10"),
            serde_json::json!({"0": 12, "3": 4})
        );
        assert_eq!(
            parsed("a-b:1-5:7,\nc-d:2:nightly:1-3,a-b:8#14:9#15"),
            serde_json::json!({"a-b": 9, "c-d": 2, "c-d:nightly": 3})
        );
    }

    #[test]
    fn no_short_text_panics() {
        let symbols = [':', '-', ',', '#', '9', 'é'];
        for number in 0..symbols.len().pow(6) {
            let digits = (0..6).map(|place| number / symbols.len().pow(place) % symbols.len());
            assert!(parsed(&digits.map(|digit| symbols[digit]).collect::<String>()).is_object());
        }
    }
}
