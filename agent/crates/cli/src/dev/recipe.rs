//! `dev --recipe`: takes from a real node's settings those that also apply to several servers on one machine.
//!
//! Those are the settings that describe the app's requests. The others name one host's units, directories, database and
//! addresses, or would make a trial act on the outside world, as sinks and alerts do.

use toml_edit::{DocumentMut, Item, Table};

/// The keys that are taken, besides all routes.
const TAKEN: [(&str, &str); 6] = [
    ("app", "health"),
    ("app", "probe"),
    ("app", "probe_host"),
    ("app", "probe_statuses"),
    ("proxy", "strategy"),
    ("proxy", "hash"),
];
const ROUTES: &str = "routes";

/// Adds the recipe's keys to `settings`, which keeps those that it has. Returns the names of what is left out.
pub(super) fn apply(recipe: &DocumentMut, settings: &mut DocumentMut) -> Vec<String> {
    let mut left_out = Vec::new();
    for (table, item) in recipe.iter() {
        let is_wanted = table == ROUTES || TAKEN.iter().any(|(it, _)| *it == table);
        let Some(keys) = item.as_table_like().filter(|_| is_wanted) else {
            left_out.push(format!("[{table}]"));
            continue;
        };
        for (key, value) in keys.iter() {
            if table != ROUTES && !TAKEN.contains(&(table, key)) {
                left_out.push(format!("[{table}] {key}"));
                continue;
            }
            let own = settings.entry(table).or_insert(Item::Table(Table::new()));
            // If that is no table, the agents refuse it, and name the line.
            if let Some(own) = own.as_table_like_mut().filter(|it| !it.contains_key(key)) {
                own.insert(key, value.clone());
            }
        }
    }
    left_out
}

/// Whether the settings say how to check the app's health.
pub(super) fn has_probe(settings: &DocumentMut) -> bool {
    let app = settings.get("app");
    app.is_some_and(|app| app.get("health").or(app.get("probe")).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_settings_of_requests_are_taken_and_the_trials_own_stay() {
        let recipe = r#"
            [app]
            unit = "shop.service"
            health = "/up"
            [proxy]
            listen = "0.0.0.0:80"
            strategy = "round-robin"
            [sinks.mail]
            url = "https://mail.example.org"
            [routes."/login"]
            access = "read"
        "#;
        let mut settings: DocumentMut = "[proxy]\nstrategy = \"latency\"\n".parse().unwrap();
        assert!(!has_probe(&settings));
        let left_out = apply(&recipe.parse().unwrap(), &mut settings);
        assert_eq!(left_out, ["[app] unit", "[proxy] listen", "[sinks]"]);

        let written: DocumentMut = settings.to_string().parse().unwrap();
        assert!(has_probe(&written));
        assert_eq!(written["proxy"]["strategy"].as_str(), Some("latency"));
        assert_eq!(written["routes"]["/login"]["access"].as_str(), Some("read"));
        assert!(written.get("sinks").is_none() && written["app"].get("unit").is_none());
    }
}
