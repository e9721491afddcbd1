//! The settings of a node that has a cluster's data, and must not act in that cluster's name.

use toml_edit::{DocumentMut, Item};

use crate::settings::choices::named_files;

/// Every other table stores, sends or runs something: backups, sinks, alerts, hooks, traces and jobs.
const KEPT_TABLES: [&str; 19] = [
    "public",
    "node",
    "peer",
    "gossip",
    "app",
    "services",
    "database",
    "databases",
    "redis",
    "api",
    "proxy",
    "replication",
    "sync",
    "log",
    "alerts",
    "alert_rules",
    "collections",
    "routes",
    "files",
];
/// The keys of `[proxy]` that order certificates, or need one.
const ACME_KEYS: [&str; 3] = ["domains", "http_listen", "https_listen"];

/// Removes what would reach the outside from a configuration file. Of the services, it keeps those that serve
/// requests on every node.
pub fn restrict(settings: &mut DocumentMut) {
    settings.retain(|name, _| KEPT_TABLES.contains(&name));
    if let Some(proxy) = settings.get_mut("proxy").and_then(Item::as_table_like_mut) {
        for key in ACME_KEYS {
            proxy.remove(key);
        }
    }
    // Its names lead to the cluster that it rehearses.
    if let Some(public) = settings.get_mut("public").and_then(Item::as_table_like_mut) {
        public.remove("names");
    }
    if let Some(services) = settings.get_mut("services").and_then(Item::as_table_mut) {
        services.retain(|_, service| {
            let run_on = service.get("run_on").and_then(Item::as_str);
            run_on == Some("all") && service.get("health").is_some()
        });
    }
}

/// Removes the settings that name a key or a credential from the tables that [`restrict`] drops. Their other
/// settings stay, because the set-up still has to find their units and crontab lines.
pub fn remove_outward_files(settings: &mut DocumentMut) {
    settings.remove("backup");
    for (name, item) in settings.iter_mut() {
        if let Some(table) = item
            .as_table_mut()
            .filter(|_| !KEPT_TABLES.contains(&name.get()))
        {
            named_files(table)
                .into_iter()
                .for_each(|file| *file = Item::None);
        }
    }
}

/// Removes the variables and the shared files of the app and its services.
pub fn remove_app_secrets(settings: &mut DocumentMut) {
    settings.remove("files");
    if let Some(app) = settings.get_mut("app").and_then(Item::as_table_mut) {
        app.remove("environment");
        app.remove("environment_file");
    }
    let services = settings.get_mut("services").and_then(Item::as_table_mut);
    for (_, service) in services.into_iter().flat_map(|table| table.iter_mut()) {
        if let Some(service) = service.as_table_like_mut() {
            service.remove("environment_file");
        }
    }
}

/// Like [`restrict`], for the cluster-wide settings. A file that cannot be parsed stays as it is, and is rejected.
pub(crate) fn restrict_shared(content: Vec<u8>) -> Vec<u8> {
    let text = std::str::from_utf8(&content).ok();
    match text.and_then(|text| text.parse::<DocumentMut>().ok()) {
        Some(mut settings) => {
            restrict(&mut settings);
            settings.to_string().into_bytes()
        }
        None => content,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_serves_requests_is_kept() {
        let kept = "[proxy]\nlisten = \":80\"\n[services.search]\nrun_on = \"all\"\nhealth = \"http://x/\"\n";
        let removed = "[services.mailer]\nunit = \"m\"\n[jobs.bill]\n[sinks.crm]\n[backup]\n[alert_receivers.ops]\n[events]\n";
        let all = kept.replace("[proxy]\n", "[proxy]\ndomains = [\"example.org\"]\n") + removed;
        assert_eq!(
            String::from_utf8(restrict_shared(all.into())).unwrap(),
            kept
        );
    }
}
