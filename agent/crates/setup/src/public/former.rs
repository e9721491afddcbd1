//! The settings of a former cluster whose ports `uninstall` has given back.

use toml_edit::{Array, DocumentMut, Item, Value};

use super::server::{HTTP, HTTPS};
use super::web::{CADDY_SERVICE, CERTBOT_SERVICE};
use crate::configure::edits::{self, Edit};
use crate::error::Result;

/// Removes what `--public` has decided, so that it can be decided anew. Returns whether there was any such thing.
pub(crate) fn forget(settings: &mut DocumentMut) -> Result<bool> {
    let public = settings.remove("public").unwrap_or_default();
    // Each pair has a public port, and the one on loopback that has replaced it.
    let mut moved = Vec::new();
    let is_passthrough = public
        .get("passthrough")
        .and_then(Item::as_array)
        .is_some_and(|ports| !ports.is_empty());
    // Releases up to 0.2.0 could move a web server to loopback, and their `uninstall` has kept these keys.
    for (key, port) in [("http_port", HTTP), ("https_port", HTTPS)] {
        moved.extend(
            public
                .get(key)
                .and_then(Item::as_value)
                .and_then(number)
                .map(|it| (port, it)),
        );
    }
    if let Some(services) = settings
        .get_mut("services")
        .and_then(Item::as_table_like_mut)
        .filter(|_| public.get("server").is_some())
    {
        services.remove(CADDY_SERVICE);
        services.remove(CERTBOT_SERVICE);
    }
    let mut changes = Vec::new();
    for (key, text) in edits::flatten(settings) {
        let ports = text
            .parse::<Value>()
            .ok()
            .filter(|_| key.last().is_some_and(|it| it == "ports"));
        if let Some(Value::Array(ports)) = ports {
            moved.extend(ports.iter().filter_map(pair));
            let staying = Array::from_iter(ports.into_iter().filter(|it| pair(it).is_none()));
            changes.push(Edit::set(key, staying.to_string()));
        }
    }
    let proxied = public
        .get("ports")
        .and_then(Item::as_array)
        .and_then(|it| number(it.get(0)?));
    let url = settings.get("app").and_then(|it| it.get("url")?.as_str());
    if let Some((start, local)) = url.and_then(|it| it.trim_end_matches('/').rsplit_once(':')) {
        let known = moved.iter().find(|(_, it)| local.parse() == Ok(*it));
        // Without a web server, the proxy has taken the app's own port.
        let port = known
            .map(|(port, _)| *port)
            .or(proxied.filter(|_| public.get("server").is_none()));
        let key = Vec::from(["app", "url"].map(str::to_owned));
        // The plan finds a container by its plain port, and only then moves on to TLS with one of the site's names.
        let is_front = start.starts_with("https:") && public.get("server").is_none();
        changes.extend(port.map(|it| {
            if is_front && it == HTTPS {
                Edit::unset(key)
            } else {
                Edit::set(key, Value::from(format!("{start}:{it}")).to_string())
            }
        }));
    }
    edits::apply(settings, &changes)?;
    // The names may be the operator's.
    if let Some(names) = public.get("names").and_then(Item::as_value) {
        let key = Vec::from(["public", "names"].map(str::to_owned));
        edits::apply(
            settings,
            &[Edit::set(key, names.clone().decorated("", "").to_string())],
        )?;
    }
    Ok(is_passthrough || !moved.is_empty() || proxied.is_some())
}

pub(super) fn number(value: &Value) -> Option<u16> {
    value.to_string().trim().trim_matches('"').parse().ok()
}

pub(super) fn pair(value: &Value) -> Option<(u16, u16)> {
    let (port, local) = value.as_str()?.split_once(':')?;
    port.parse().ok().zip(local.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn forgotten(text: &str) -> (bool, Vec<String>) {
        let mut settings = edits::parse(text).unwrap();
        let was_public = forget(&mut settings).unwrap();
        let keys = edits::flatten(&settings).into_iter();
        let line = |(key, value): (Vec<String>, String)| {
            format!("{}={}", key.join("."), value.replace([' ', '"'], ""))
        };
        (was_public, keys.map(line).collect())
    }

    #[test]
    fn the_app_is_at_its_own_port_again() {
        let nginx = "app.url = 'https://127.0.0.1:9443'\nservices.certbot.unit = 'certbot.timer'\n\
            [public]\nserver = 'nginx'\nports = [80, 443]\nhttp_port = 9480\nhttps_port = 9443";
        assert_eq!(
            forgotten(nginx),
            (true, vec!["app.url=https://127.0.0.1:443".to_owned()])
        );
        let (was_public, project) = forgotten(
            "public.ports = [\"8080\"]\n[app]\nurl = \"http://127.0.0.1:9500\"\nports = [\"2222:9501\", 40000]",
        );
        assert!(was_public);
        assert_eq!(
            project,
            ["app.ports=[40000]", "app.url=http://127.0.0.1:8080"]
        );
        let front = forgotten(
            "public.ports = [80]\n[app]\nurl = 'https://127.0.0.1:9443'\nports = ['443:9443']",
        );
        assert_eq!(front, (true, vec!["app.ports=[]".to_owned()]));
        let plain = forgotten("app.url = \"http://127.0.0.1:8080\"");
        assert_eq!(
            plain,
            (false, vec!["app.url=http://127.0.0.1:8080".to_owned()])
        );
    }
}
