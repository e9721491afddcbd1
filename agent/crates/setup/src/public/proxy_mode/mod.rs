//! Reads a backup of the removed mode `--public=proxy` as one of passthrough.
//!
//! Releases up to 0.2.0 could move a web server to loopback, and give its ports 80 and 443 to the proxy. A backup of such
//! a cluster has those settings, and the edited files of the server and of certbot. A recovery takes both back.

mod files;
#[cfg(test)]
mod tests;

use std::path::Path;

use basic_agent_backup::restore::{Purpose, Recovery};
use basic_agent_config::Config;
use basic_agent_site::front::text::Text;
use basic_agent_site::renewal::certbot;
use basic_os::host::files::PathFacts as _;
use basic_os::paths;
use toml_edit::{Array, DocumentMut, Item, Value};

use super::former::{number, pair};
use super::server::{HTTP, HTTPS};
use super::site::SiteFiles;
use crate::configure::edits::{self, Edit};
use crate::error::{Result, about};

/// The keys of `[proxy]` with which the agent has served certificates of its own at the public ports.
const ACME_KEYS: [&str; 3] = ["domains", "http_listen", "https_listen"];
/// The name of the agent's own file among those of nginx or Apache.
const DROP_IN: &str = "basic-agent.conf";
const EMPTY_DROP_IN: &str = "# basic-agent no longer needs this file. You can delete it.\n";

/// The loopback ports that have replaced ports 80 and 443.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Moved {
    http: u16,
    https: u16,
}

impl Moved {
    /// `None` unless the backup is of that mode. A standby site follows a cluster that still runs, and must leave the mode
    /// itself.
    pub(crate) fn of(recovery: &Recovery) -> Result<Option<Self>> {
        let settings = edits::parse(&recovery.choices.settings)?;
        Ok(Self::in_settings(&settings).filter(|_| recovery.purpose != Purpose::StandbySite))
    }

    /// Gives the web server its ports back, and passes them through. Returns the notes for the plan.
    pub(crate) fn convert_settings(self, settings: &mut DocumentMut) -> Result<Vec<String>> {
        let key = |table: &str, name: &str| vec![table.to_owned(), name.to_owned()];
        let mut notes = vec!["the backup is of the removed mode --public=proxy. The web server gets its ports back, with passthrough, and the agent's edits of its files are taken back".to_owned()];
        if let Some(domains) = value(settings, "proxy", "domains") {
            notes.push(format!(
                "the agent no longer obtains certificates for {}. Give the web server its own, and then run `sudo basic-agent configure --public`",
                domains.to_string().trim()
            ));
        }
        let mut changes = Vec::from(ACME_KEYS.map(|name| Edit::unset(key("proxy", name))));
        changes.extend(
            ["ports", "http_port", "https_port"].map(|name| Edit::unset(key("public", name))),
        );

        // Only a port with a site has its key.
        let keys = [(HTTP, "http_port"), (HTTPS, "https_port")].into_iter();
        let used = keys.filter(|(_, name)| value(settings, "public", name).is_some());
        let mut ports = Vec::from_iter(used.map(|(port, _)| port));
        if ports.is_empty() {
            ports.push(HTTP);
        }
        // Caddy runs only on the writer, and certbot's challenges must reach that.
        let is_caddy = value(settings, "public", "server").and_then(Value::as_str) == Some("caddy");
        let of_writer = Vec::from_iter(
            ports
                .iter()
                .copied()
                .filter(|port| is_caddy || *port == HTTP),
        );
        for (name, ports) in [
            ("passthrough", &ports),
            ("web_ports", &ports),
            ("writer_ports", &of_writer),
        ] {
            let list = Array::from_iter(ports.iter().copied().map(i64::from));
            changes.push(Edit::set(key("public", name), list.to_string()));
        }

        // The agent has forwarded Caddy's ports instead of serving them.
        let is_moved = |port: &Value| pair(port).is_some_and(|pair| self.pairs().contains(&pair));
        for (name, text) in edits::flatten(settings) {
            if name.last().is_some_and(|last| last == "ports")
                && let Ok(Value::Array(mut forwarded)) = text.parse()
                && forwarded.iter().any(is_moved)
            {
                forwarded.retain(|port| !is_moved(port));
                changes.push(Edit::set(name, forwarded.to_string()));
            }
        }

        let url = value(settings, "app", "url").and_then(Value::as_str);
        if let Some((start, local)) = url.and_then(|url| url.trim_end_matches('/').rsplit_once(':'))
            && let Some(port) = local.parse().ok().and_then(|local| self.public_port(local))
        {
            let url = Value::from(format!("{start}:{port}"));
            changes.push(Edit::set(key("app", "url"), url.to_string()));
        }
        edits::apply(settings, &changes)?;
        Ok(notes)
    }

    /// Takes the edits of the web server's files back. The mirror may have put the agent's own file on this host, where
    /// it would let a local client choose its address. So that file is emptied.
    pub(crate) fn convert_site(self, site: &mut SiteFiles) {
        site.files.retain(|file| {
            let is_copy = file.path.to_string_lossy().ends_with(files::COPY_SUFFIX);
            !is_copy && (!file.path.ends_with(DROP_IN) || file.path.is_present())
        });
        for file in &mut site.files {
            if file.path.ends_with(DROP_IN) {
                file.text = EMPTY_DROP_IN.to_owned().into();
            } else {
                file.text.text = files::of_server(site.server.kind, &file.text.text, self);
            }
        }
    }

    /// Removes the loopback ports from certbot's files, once those are restored with their replicated directory.
    pub(crate) fn convert_renewals(self, settings: &Config) -> Result<()> {
        let directory = Path::new(certbot::DIRECTORY);
        let mut replicated = settings.directories.paths.values();
        if !replicated.any(|path| directory.starts_with(path)) {
            return Ok(());
        }
        self.convert_certbot_files(directory)
    }

    fn convert_certbot_files(self, directory: &Path) -> Result<()> {
        let renewals = directory.join(certbot::RENEWALS);
        let names = paths::if_present(paths::names(&renewals)).map_err(about(&renewals))?;
        let renewals = names.into_iter().flatten().map(|name| renewals.join(name));
        let renewals = renewals.filter(|path| path.extension().is_some_and(|end| end == "conf"));
        for path in renewals.chain([directory.join(certbot::OPTIONS)]) {
            let Some(bytes) = paths::if_present(paths::read(&path)).map_err(about(&path))? else {
                continue;
            };
            let mut content = Text::decode(bytes);
            let converted = files::of_certbot(&content.text, self);
            if converted != content.text {
                content.text = converted;
                paths::write(&path, content.encode(), 0o644).map_err(about(&path))?;
            }
        }
        Ok(())
    }

    /// A port without a site has no key, and the files have its usual number.
    fn in_settings(settings: &DocumentMut) -> Option<Self> {
        let public = |name| value(settings, "public", name);
        let passthrough = public("passthrough").and_then(Value::as_array);
        (public("server").is_some() && passthrough.is_none_or(Array::is_empty)).then(|| Self {
            http: public("http_port").and_then(number).unwrap_or(9480),
            https: public("https_port").and_then(number).unwrap_or(9443),
        })
    }

    /// Each public port with its local one.
    fn pairs(self) -> [(u16, u16); 2] {
        [(HTTP, self.http), (HTTPS, self.https)]
    }

    fn public_port(self, local: u16) -> Option<u16> {
        let found = self.pairs().into_iter().find(|(_, own)| *own == local);
        found.map(|(public, _)| public)
    }
}

fn value<'a>(settings: &'a DocumentMut, table: &str, name: &str) -> Option<&'a Value> {
    settings.get(table)?.get(name).and_then(Item::as_value)
}
