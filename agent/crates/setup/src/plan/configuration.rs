//! What the app's command line, environment and configuration files say about its state.
//!
//! The values may be secrets. Only paths that exist and the addresses of databases leave this module.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use basic_agent_mirror::inspect::app::{App, Usage};
use basic_agent_mirror::inspect::roots::{Roots, program_names};
use basic_agent_site::front::local_address;
use basic_database_types::DatabaseUrl;
use basic_os::host::facts::observe_secret;
use basic_os::host::files::PathFacts as _;
use basic_os::host::listing::{children, entries as entries_of, matching};
use basic_os::host::names::{self, file_name};
use basic_os::host::sockets::Address;
use basic_os::host::{files, redact};
use basic_os::paths::Intent;

use super::{launch, units};

const FILES_MAX: usize = 32;
/// Words in the names of configuration files beside a program.
const FILE_WORDS: [&str; 4] = ["config", "settings", ".env", ".conf"];
const SETTINGS_EXTENSIONS: [&str; 9] = [
    "cfg",
    "hcl",
    "ini",
    "json",
    "properties",
    "toml",
    "xml",
    "yaml",
    "yml",
];
/// Where frameworks and plain PHP sites have their settings, below a project's directory.
const USUAL_FILES: [&str; 9] = [
    "*/settings.py",
    "*/local_settings.py",
    "*/settings/prod*.py",
    "config/config.*",
    "config/database.*",
    "config/db.*",
    "sites/default/settings.php",
    "db*.php",
    "index.php",
];

pub(super) struct Configuration {
    pub(super) files: Vec<PathBuf>,
    /// The names and values of options, variables and lines.
    entries: Vec<(String, String)>,
    directory: PathBuf,
}

/// For a file on the app's command line. Elsewhere these formats hold data as often.
fn is_named_like_settings(file: &Path) -> bool {
    let (stem, extension) = file_name(file).rsplit_once('.').unwrap_or_default();
    SETTINGS_EXTENSIONS.contains(&extension) && stem != "db" && !names::means_state(stem)
}

/// PHP's own settings, such as the limit for uploads. They are compared between hosts, and say nothing about the app's state.
pub(super) fn of_php(app: &App) -> Vec<PathBuf> {
    if !app.is_php() {
        return Vec::new();
    }
    // Debian has a directory for each version and each way to run PHP.
    let of_pool =
        (app.pools.first()).and_then(|pool| Some(pool.file.parent()?.parent()?.to_owned()));
    let directories =
        of_pool.map_or_else(|| matching("/etc/php/*/apache2".as_ref()), |it| vec![it]);
    let files = directories.iter().flat_map(|directory| {
        let added = matching(&directory.join("conf.d/*.ini"));
        let added = added.into_iter().filter(|it| !it.is_link());
        added.chain([directory.join("php.ini")])
    });
    files
        .filter(|it| it.is_regular_file())
        .take(FILES_MAX)
        .collect()
}

impl Configuration {
    pub(super) fn read(app: &App, usage: &Usage, roots: &Roots) -> Self {
        let directory = app.main.directory().unwrap_or_default();
        let arguments = app.main.arguments();
        let mut entries = launch::variables(&app.main);
        for (place, pair) in arguments.windows(2).enumerate() {
            entries.push(
                match pair[1]
                    .split_once('=')
                    .filter(|(name, _)| !name.contains(':'))
                {
                    Some((name, value)) => (name.to_owned(), value.to_owned()),
                    None if pair[0].starts_with('-') => (pair[0].clone(), pair[1].clone()),
                    None => (format!("argument {place}"), pair[1].clone()),
                },
            );
        }
        let is_configuration = |name: &str| {
            FILE_WORDS
                .iter()
                .any(|word| name.to_ascii_lowercase().contains(word))
        };
        let named = entries.iter().filter(|(name, value)| {
            is_configuration(name) || is_configuration(value) || name == "-c"
        });
        let mut files: BTreeSet<_> = named.map(|(_, value)| directory.join(value)).collect();
        let given = arguments
            .iter()
            .skip(1)
            .filter_map(|it| it.rsplit('=').next());
        let given = given.map(|it| directory.join(it));
        files.extend(given.filter(|it| is_named_like_settings(it) && !usage.files.contains(it)));
        files.extend(
            app.main
                .unit()
                .iter()
                .flat_map(|unit| units::environment_files(unit)),
        );
        for name in program_names(app, usage) {
            let own = Path::new("/etc").join(&name);
            files.extend(children(&own).chain([own]).flat_map(|it| entries_of(&it)));
            files.insert(format!("/etc/{name}.conf").into());
        }
        let beside = roots.iter().flat_map(|root| entries_of(&root.path));
        files.extend(beside.filter(|path| is_configuration(file_name(path))));
        files.extend(app.pools.first().map(|pool| pool.file.clone()));
        let projects = roots
            .iter()
            .filter(|root| !root.is_for_data && !names::is_shared(&root.path));
        let usual = projects.flat_map(|root| {
            USUAL_FILES
                .iter()
                .flat_map(move |it| matching(&root.path.join(it)))
        });
        let usual = Vec::from_iter(usual.filter(|path| !files.contains(path)));

        let is_small = |path: &PathBuf| {
            path.is_regular_file()
                && path
                    .stat()
                    .is_some_and(|it| it.size <= files::TEXT_BYTES_MAX)
        };
        let is_sample = |path: &PathBuf| {
            ["example", "sample", "dist"]
                .iter()
                .any(|word| file_name(path).contains(word))
        };
        let files = files
            .into_iter()
            .chain(usual)
            .filter(|path| is_small(path) && !is_sample(path));
        let files: Vec<_> = files.take(FILES_MAX).collect();
        for file in &files {
            entries.extend(read_entries(file, &directory));
        }
        Self {
            files,
            entries,
            directory,
        }
    }

    /// Adds the directories for data and of SQLite files.
    pub(super) fn add_roots(&self, roots: &mut Roots) {
        const REASON: &str = "the app's configuration names it";
        for (name, path) in self.paths() {
            if path.is_directory() && names::means_state(&name) {
                // A bare word, as in `DB_NAME=shop`, may be the name of a directory only by chance.
                let is_path = |(own, value): &(String, String)| *own == name && value.contains('/');
                roots.add(&path, REASON, self.entries.iter().any(is_path));
            } else if let Some(parent) = path.parent().filter(|_| names::is_database(&path)) {
                roots.add(parent, REASON, false);
                roots.add_database(&path);
            }
        }
    }

    /// The values that are paths of this host, by their names. The working directory has the empty name.
    pub(super) fn paths(&self) -> BTreeMap<String, PathBuf> {
        let path = |(name, value): &(String, String)| {
            let url = value.parse::<DatabaseUrl>().ok();
            let value = url
                .as_ref()
                .and_then(DatabaseUrl::sqlite_path)
                .unwrap_or(value);
            let path = self.directory.join(value);
            let is_data = names::is_database(&path) || names::means_state(name);
            let intent = if is_data { Intent::Write } else { Intent::Look };
            let path = path.resolved_for(intent);
            Some((name.clone(), path.filter(|_| !value.is_empty())?))
        };
        let own = (String::new(), self.directory.clone());
        self.entries.iter().filter_map(path).chain([own]).collect()
    }

    /// The URLs of database servers.
    pub(super) fn urls(&self) -> Vec<DatabaseUrl> {
        let url = |(_, value): &(String, String)| {
            // As in `jdbc:postgresql://`, `postgresql+psycopg://` and `mysql2://`.
            let plain =
                value
                    .trim_start_matches("jdbc:")
                    .split_once("://")
                    .map(|(scheme, rest)| {
                        format!(
                            "{}://{rest}",
                            scheme.split(['+', '2']).next().unwrap_or(scheme)
                        )
                    });
            let url = DatabaseUrl::parse_location(plain.as_ref().unwrap_or(value)).ok()?;
            url.endpoint().is_some().then_some(url)
        };
        self.entries.iter().filter_map(url).collect()
    }

    /// The URLs of Redis servers, without their options.
    pub(super) fn redis_urls(&self) -> impl Iterator<Item = &str> {
        let urls = self
            .entries
            .iter()
            .filter_map(|(_, value)| value.split('?').next());
        urls.filter(|url| url.starts_with("redis://") || url.starts_with("valkey://"))
    }

    /// The addresses of this host in its URLs of other services.
    pub(super) fn local_addresses(&self) -> impl Iterator<Item = Address> {
        let is_service = |(name, value): &&(String, String)| {
            value.starts_with("http") && !name.to_ascii_lowercase().contains("proxy")
        };
        self.entries
            .iter()
            .filter(is_service)
            .filter_map(|(_, url)| local_address(url))
    }

    /// The loopback addresses in its URLs of any scheme, such as `bolt://localhost:7687`.
    pub(super) fn loopback_addresses(&self) -> impl Iterator<Item = SocketAddr> {
        let entries = self.entries.iter();
        let direct = entries.filter(|(name, _)| !name.to_ascii_lowercase().contains("proxy"));
        direct.filter_map(|(_, url)| loopback_address(url))
    }

    /// The names in settings such as `ALLOWED_HOSTS`.
    pub(super) fn host_names(&self) -> impl Iterator<Item = String> {
        let is_about_hosts = |(name, _): &&(String, String)| {
            let name = name.to_ascii_lowercase();
            ["allowed_host", "trusted_host", "domain", "server_name"]
                .iter()
                .any(|it| name.contains(it))
        };
        let is_separator = |c: char| !c.is_ascii_alphanumeric() && !".-".contains(c);
        let values = self.entries.iter().filter(is_about_hosts);
        let words = values.flat_map(move |(_, value)| value.split(is_separator));
        words
            .map(|it| it.trim_matches('.').to_owned())
            .filter(|it| it.contains('.'))
    }

    /// Whether a value has this text, such as a host's name.
    pub(super) fn mentions(&self, text: &str) -> bool {
        self.entries.iter().any(|(_, value)| value.contains(text))
    }

    /// Whether a setting such as `DB_NAME`, or a data source of PDO, has the name of this database.
    pub(super) fn selects_database(&self, name: &str) -> bool {
        self.entries.iter().any(|(key, value)| {
            let key = key.to_ascii_lowercase();
            let is_for_database = key == "name" || key.contains("db") || key.contains("database");
            is_for_database && value == name || names::has_whole(value, &format!("dbname={name}"))
        })
    }

    /// Whether a value is the name of this database.
    pub(super) fn names_database(&self, name: &str) -> bool {
        self.entries.iter().any(|(_, value)| value == name)
            || self.selects_database(name)
            || (self.urls().iter()).any(|url| url.endpoint().is_some_and(|it| it.name == name))
    }
}

fn loopback_address(url: &str) -> Option<SocketAddr> {
    const USUAL_PORTS: [(&str, u16); 8] = [
        ("amqp", 5672),
        ("bolt", 7687),
        ("mongodb", 27017),
        ("mysql", 3306),
        ("neo4j", 7687),
        ("postgres", 5432),
        ("redis", 6379),
        ("valkey", 6379),
    ];
    let (scheme, rest) = url.trim_start_matches("jdbc:").split_once("://")?;
    let host = rest.rsplit('@').next()?.split(['/', '?', ',']).next()?;
    let host = host.replace("localhost", &Ipv4Addr::LOCALHOST.to_string());
    let address = host.parse::<SocketAddr>().ok().or_else(|| {
        let ip: IpAddr = host.trim_matches(['[', ']']).parse().ok()?;
        let mut usual = USUAL_PORTS.into_iter();
        let (_, port) = usual.find(|(name, _)| scheme.starts_with(name))?;
        Some(SocketAddr::new(ip, port))
    });
    address.filter(|address| address.ip().is_loopback())
}

/// Relative paths are in `directory`.
fn read_entries(file: &Path, directory: &Path) -> Vec<(String, String)> {
    let look = || {
        let text = files::text(file, redact::commands);
        Ok(text.split(['\r', '\n']).flat_map(parse_entries).collect())
    };
    let redacted = |all: Vec<_>| {
        all.into_iter()
            .filter_map(|it| redact_entry(it, directory))
            .collect()
    };
    observe_secret(format_args!("settings {file:?}"), look, redacted).unwrap_or_default()
}

/// A line of code may have a secret on either side, so only an entry that is named for a place stays.
fn redact_entry((name, value): (String, String), directory: &Path) -> Option<(String, String)> {
    const WORDS: [&str; 11] = [
        "db", "dir", "domain", "dsn", "host", "name", "path", "pdo", "redis", "root", "url",
    ];
    let name = name
        .rsplit(|c: char| !c.is_ascii_alphanumeric() && c != '_')
        .find(|it| !it.is_empty())?;
    let is_place = names::means_state(name)
        || WORDS
            .iter()
            .any(|it| name.to_ascii_lowercase().contains(it));
    let mut kept = redact::value(name, &value, directory);
    if kept == redact::HIDDEN {
        // These parts of a data source select the server and the database.
        let parts = value.split([';', ':', '\'', '"', ' ']);
        let telling = parts.filter(|it| {
            it.starts_with("dbname=")
                || matches!(it.trim_start_matches("host="), "localhost" | "127.0.0.1")
        });
        kept = Vec::from_iter(telling).join(";");
    }
    (is_place && !name.contains(char::is_numeric) && !kept.is_empty())
        .then(|| (name.to_owned(), kept))
}

/// Like [`parse_line`], and also reads the mappings that YAML and JSON can nest in one line.
fn parse_entries(line: &str) -> impl Iterator<Item = (String, String)> {
    let own = parse_line(line);
    let has_mapping = own.is_some() && line.contains('{');
    let nested = line.split(['{', '}', ',']).filter(move |_| has_mapping);
    own.into_iter().chain(nested.filter_map(parse_line))
}

/// Reads `name = value` as INI, TOML, YAML, JSON, shell and PHP files have it.
fn parse_line(line: &str) -> Option<(String, String)> {
    let line = line.trim_start_matches('\u{feff}').trim();
    if line.starts_with(['#', ';', '/', '*']) {
        return None;
    }
    let (name, value) = line.split_once(['=', ':', ','])?;
    let value = value.trim_start_matches('>').trim();
    let value = match value.chars().next() {
        Some(quote @ ('"' | '\'')) => value[1..].split(quote).next()?,
        _ => value.split(" #").next()?.trim_end_matches([',', ';', ' ']),
    };
    Some((
        name.trim_matches([' ', '"', '\'']).to_owned(),
        value.to_owned(),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_read_from_the_usual_formats() {
        for line in [
            "data = /srv/梁",
            "\u{feff}data=\"/srv/梁\"\r",
            "  data: /srv/梁 # uploads",
            "\"data\": \"/srv/梁\",",
            "$data = '/srv/梁';",
            "'data' => '/srv/梁',",
            "define('DATA', '/srv/梁');",
        ] {
            let (name, value) = parse_line(line).unwrap();
            assert!(names::means_state(&name), "{line}");
            assert_eq!(value, "/srv/梁", "{line}");
        }
        for line in ["# data = /srv", "// data = /srv", "", "[data]"] {
            assert_eq!(parse_line(line), None, "{line}");
        }
    }

    #[test]
    fn a_url_of_any_scheme_leads_to_its_loopback_address() {
        for (url, expected) in [
            ("bolt://localhost:7000", Some("127.0.0.1:7000")),
            ("mongodb://shop:pw@127.0.0.1/shop", Some("127.0.0.1:27017")),
            ("http://[::1]:9200/_search", Some("[::1]:9200")),
            ("http://localhost/", None),
            ("bolt://10.0.0.1:7687", None),
        ] {
            let found = loopback_address(url).map(|address| address.to_string());
            assert_eq!(found.as_deref(), expected, "{url}");
        }
    }

    #[test]
    fn a_value_is_found_in_a_mapping_of_one_line() {
        let paths = |line| {
            let entries = parse_entries(line).filter(|(name, _)| names::means_state(name));
            let values = entries.map(|(_, value)| value);
            Vec::from_iter(values.filter(|it| it.starts_with('/')))
        };
        for line in [
            "storage: {filesystem: {rootdirectory: /srv/files}}",
            r#"{"port":80,"paths":{"uploads":"/srv/files"}}"#,
        ] {
            assert_eq!(paths(line), ["/srv/files"], "{line}");
        }
        assert!(paths("# storage: {data: /srv/files}").is_empty());
    }

    #[test]
    fn the_urls_of_other_drivers_are_understood() {
        let values = [
            "jdbc:postgresql://db/a",
            "postgresql+psycopg://u:p@db/a",
            "mysql2://db/a",
            "https://db/a",
        ];
        let configuration = Configuration {
            files: Vec::new(),
            entries: values.map(|value| (String::new(), value.to_owned())).into(),
            directory: "/".into(),
        };
        assert_eq!(configuration.urls().len(), 3);
        assert!(configuration.names_database("a"));
    }

    #[test]
    fn a_file_on_the_command_line_holds_settings_unless_it_is_named_like_data() {
        let names = [
            "viewer.json",
            "app.properties",
            "db.json",
            "user_data.json",
            "app.py",
        ];
        let verdicts = names.map(|it| is_named_like_settings(it.as_ref()));
        assert_eq!(verdicts, [true, true, false, false, false]);
    }
}
