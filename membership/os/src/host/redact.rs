//! Removes the secrets from texts of the host, for a snapshot that leaves it.
//!
//! Nothing tells a password from another word. So a word stays only if it is known to be something else: the name of a
//! setting, an address, or a path, a program or an account of this host. Every other word becomes [`HIDDEN`].

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use serde_json::Value;

use crate::account::Names;
use crate::process::is_executable;

pub const HIDDEN: &str = "hidden";
/// The value of a setting with one of these in its name is hidden, even if it looks harmless.
const SECRET_NAMES: [&str; 9] = [
    "auth",
    "credential",
    "key",
    "pass",
    "pin",
    "pw",
    "salt",
    "secret",
    "token",
];
/// The value of a setting whose name ends like this is a name itself.
const PLAIN_NAMES: [&str; 11] = [
    "allowed_hosts",
    "database",
    "db_name",
    "dbname",
    "domain",
    "host",
    "lang",
    "port",
    "server_name",
    "trusted_hosts",
    "tz",
];
/// The words of shells, of schedules and of servers' titles.
const VOCABULARY: [&str; 19] = [
    "@annually",
    "@daily",
    "@hourly",
    "@midnight",
    "@monthly",
    "@reboot",
    "@weekly",
    "@yearly",
    "cd",
    "exec",
    "localhost",
    "master",
    "nginx:",
    "no",
    "php-fpm:",
    "process",
    "run",
    "worker",
    "yes",
];
const FILE_EXTENSIONS: [&str; 11] = [
    "db", "ini", "jar", "js", "json", "php", "py", "rb", "sh", "sqlite", "toml",
];
/// The directives of web servers and of PHP-FPM whose arguments say where a site is.
const PLAIN_DIRECTIVES: [&str; 21] = [
    "alias",
    "directory",
    "documentroot",
    "fastcgi_pass",
    "filesmatch",
    "ifmodule",
    "include",
    "includeoptional",
    "listen",
    "loadmodule",
    "location",
    "root",
    "server",
    "server_name",
    "serveralias",
    "servername",
    "serverroot",
    "sethandler",
    "upstream",
    "uwsgi_pass",
    "virtualhost",
];

/// The other directives that a plan reads.
const OTHER_DIRECTIVES: [&str; 8] = [
    "http",
    "mail",
    "proxy_pass",
    "proxypass",
    "proxypassmatch",
    "reverse_proxy",
    "stream",
    "user",
];

/// The value of a variable or a setting. A relative path is in `directory`.
pub fn value(name: &str, value: &str, directory: &Path) -> String {
    let name = name
        .trim_matches(|c: char| !c.is_ascii_alphanumeric())
        .to_ascii_lowercase();
    let is_plain = name == "name" || PLAIN_NAMES.iter().any(|plain| name.ends_with(plain));
    let is_name = value
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "._-, []'\"/".contains(c));
    let is_path = |text: &str| text.starts_with('/') && Path::new(text).exists();
    if is_secret(&name) && !is_path(value) {
        HIDDEN.to_owned()
    } else if is_plain && is_name || name == "path" && value.split(':').any(is_path) {
        value.to_owned()
    } else {
        word(value, directory)
    }
}

/// The words of a command.
pub fn arguments(words: &[String], directory: &Path) -> Vec<String> {
    let mut redacted = Vec::new();
    let mut before = "";
    for text in words {
        // A title, or a shell's script, has many words in one.
        let is_line = text.contains(' ') && (redacted.is_empty() || before == "-c");
        redacted.push(if is_line {
            commands(text)
        } else {
            argument(before, text, directory)
        });
        before = text;
    }
    redacted
}

/// A script, a crontab, a unit's command or a file of variables. Its lines keep their numbers.
pub fn commands(text: &str) -> String {
    map_lines(text, |line| {
        let mut before = "";
        map_words(line, |text| {
            argument(std::mem::replace(&mut before, text), text, "/".as_ref())
        })
    })
}

/// The configuration of a web server, or of PHP-FPM.
pub fn directives(text: &str) -> String {
    map_lines(text, |line| {
        // PHP-FPM needs no blanks around its equals sign.
        let line = match line.split_once('=') {
            Some((name, rest)) if is_known_directive(name) => format!("{name} = {rest}"),
            _ => line.to_owned(),
        };
        let statements = line.split_inclusive([';', '{']).map(|statement| {
            let mut name: Option<String> = None;
            map_words(statement, |text| match name.as_deref() {
                // The first word of a line in a `map` may be a key.
                None if is_known_directive(text) => {
                    name = Some(text.to_ascii_lowercase());
                    text.to_owned()
                }
                Some(name) if PLAIN_DIRECTIVES.contains(&name) => text.to_owned(),
                Some(name) if OTHER_DIRECTIVES.contains(&name) => word(text, "/".as_ref()),
                _ => {
                    name.get_or_insert_default();
                    // A slash may end one of Apache's blocks.
                    match text {
                        "=" => text.to_owned(),
                        _ if text.starts_with('/') => format!("/{HIDDEN}"),
                        _ => HIDDEN.to_owned(),
                    }
                }
            })
        });
        statements.collect()
    })
}

/// Replaces each long run of letters and digits in a document, such as the session id in a file's name. Equal runs get
/// equal replacements, so the facts still fit together.
pub fn tokens(document: Value) -> Value {
    const LENGTH_MIN: usize = 20;
    let mut numbers = HashMap::new();
    map_strings(document, &mut |text| {
        map_runs(
            text,
            |c| !c.is_ascii_alphanumeric(),
            |run| {
                let is_name =
                    run.starts_with(char::is_uppercase) && run.chars().all(char::is_alphabetic);
                if run.len() < LENGTH_MIN || is_name {
                    return run.to_owned();
                }
                let next = numbers.len();
                format!(
                    "{HIDDEN}{:04}",
                    numbers.entry(run.to_owned()).or_insert(next)
                )
            },
        )
    })
}

fn map_strings(document: Value, change: &mut dyn FnMut(&str) -> String) -> Value {
    match document {
        Value::String(text) => change(&text).into(),
        Value::Array(items) => items
            .into_iter()
            .map(|element| map_strings(element, change))
            .collect(),
        Value::Object(fields) => fields
            .into_iter()
            .map(|(key, field)| (change(&key), map_strings(field, change)))
            .collect(),
        other => other,
    }
}

/// Also the end of a block of Apache's, and the header of a pool.
fn is_known_directive(text: &str) -> bool {
    let name = text.trim_start_matches('/').to_ascii_lowercase();
    PLAIN_DIRECTIVES.contains(&&*name)
        || OTHER_DIRECTIVES.contains(&&*name)
        || text.starts_with('[') && text.ends_with(']')
}

fn is_secret(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    SECRET_NAMES.iter().any(|secret| name.contains(secret))
}

fn argument(before: &str, text: &str, directory: &Path) -> String {
    let is_name = |word: &str| {
        let has_one_case = word == word.to_ascii_lowercase() || word == word.to_ascii_uppercase();
        has_one_case
            && word
                .chars()
                .all(|c| c.is_ascii_alphabetic() || "_-.[]".contains(c))
    };
    let takes_secret = is_secret(before)
        && (before.starts_with('-') && !before.contains('=') || before.ends_with('='));
    match text.split_once('=') {
        _ if takes_secret || before == "-a" => HIDDEN.to_owned(),
        Some((name, "")) if is_name(name) => text.to_owned(),
        Some((name, given)) if is_name(name) => format!("{name}={}", value(name, given, directory)),
        // `-pSECRET` is an option with its value.
        _ if text.starts_with("--") && is_name(text)
            || text.starts_with('-') && text.len() == 2 =>
        {
            text.to_owned()
        }
        _ => word(text, directory),
    }
}

fn word(text: &str, directory: &Path) -> String {
    if let Some(url) = url(text) {
        return url;
    }
    let is_short_number =
        |word: &str| word.len() <= 5 && word.bytes().all(|byte| byte.is_ascii_digit());
    let path = Path::new(
        text.trim_start_matches("sqlite:")
            .trim_start_matches("unix:"),
    );
    let is_variable = |word: &str| word.chars().all(|c| c.is_ascii_uppercase() || c == '_');
    let is_harmless = VOCABULARY.contains(&text) || text.strip_prefix('$').is_some_and(is_variable)
        // A port, or a field of a schedule.
        || text.len() <= 12 && text.split(['*', '/', ',', '-', ':', '=']).all(is_short_number)
        || text.parse::<IpAddr>().is_ok()
        || text.parse::<SocketAddr>().is_ok()
        || path.extension().is_some_and(|own| FILE_EXTENSIONS.iter().any(|extension| own == *extension)) && !text.contains([' ', '@', '='])
        || directory.join(path).exists()
        || is_executable(text)
        || Names::users().id(text).is_some();
    if is_harmless { text } else { HIDDEN }.to_owned()
}

/// A URL without its login and its query. Only a database keeps its path, because a webhook's is its secret.
fn url(text: &str) -> Option<String> {
    let (scheme, rest) = text
        .split_once("://")
        .filter(|(scheme, _)| *scheme != "sqlite")?;
    let place = rest.rsplit('@').next()?.split(['?', '#']).next()?;
    let (host, path) = place.split_at(place.find('/').unwrap_or(place.len()));
    let is_database = ["postgres", "mysql", "mariadb", "redis"]
        .iter()
        .any(|database| scheme.contains(database));
    let path = if is_database || host == "unix:" {
        path
    } else {
        &path[..path.len().min(1)]
    };
    // A password with a blank in it cuts the URL off before its host.
    let has_port = host
        .rsplit_once(':')
        .is_none_or(|(_, port)| port.is_empty() || port.parse::<u16>().is_ok());
    let shown = format!("{scheme}://{host}{path}");
    let is_plain = shown
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "+:/._-[]".contains(c));
    Some(if is_plain && has_port {
        shown
    } else {
        HIDDEN.to_owned()
    })
}

/// Comments are left out.
fn map_lines(text: &str, change: impl Fn(&str) -> String) -> String {
    let lines = text
        .split('\n')
        .map(|line| match line.trim_start().starts_with(['#', ';']) {
            true => String::new(),
            false => change(line.split(" #").next().unwrap_or_default()),
        });
    Vec::from_iter(lines).join("\n")
}

fn map_words<'a>(line: &'a str, change: impl FnMut(&'a str) -> String) -> String {
    map_runs(
        line,
        |c| c.is_whitespace() || "\"'`;&|(){}<>".contains(c),
        change,
    )
}

fn map_runs<'a>(
    line: &'a str,
    is_separator: fn(char) -> bool,
    mut change: impl FnMut(&'a str) -> String,
) -> String {
    let mut changed = String::new();
    for piece in line.split_inclusive(is_separator) {
        let text = piece.trim_end_matches(is_separator);
        if !text.is_empty() {
            changed += &change(text);
        }
        changed += &piece[text.len()..];
    }
    changed
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn what_a_plan_needs_stays() {
        let line = "*/5 * * * * root cd /usr && sh cron.php --port=8080 >/dev/null 2>&1";
        assert_eq!(commands(line), line);
        let site = "server { listen 80; server_name shop.test; location / { proxy_pass http://127.0.0.1:8000; } }";
        assert_eq!(directives(site), site);
        assert_eq!(directives("include=/a/*.conf"), "include = /a/*.conf");
        assert_eq!(commands("sh $TASK"), "sh $TASK");
        let url = value(
            "DATABASE_URL",
            "postgres://shop:a@b@127.0.0.1:5432/shop?password=c",
            "/".as_ref(),
        );
        assert_eq!(url, "postgres://127.0.0.1:5432/shop");
    }

    #[test]
    fn a_password_is_hidden_even_if_it_is_an_accounts_name() {
        assert_eq!(
            commands("DB_PASS=root A_KEY='1234' --token root"),
            "DB_PASS=hidden A_KEY='hidden' --token hidden"
        );
    }

    #[test]
    fn a_session_id_gets_one_replacement_everywhere() {
        let document =
            |id: &str| serde_json::json!({ format!("file sess_{id}"): [format!("a\n{id}")] });
        assert_eq!(
            tokens(document("0k5jd8s7f6g5h4j3k2l1qwerty")),
            document("hidden0000")
        );
    }

    proptest! {
        #[test]
        fn no_secret_stays_wherever_it_stands(secret in "[a-zA-Z][a-zA-Z0-9]{9,30}") {
            for pattern in [
                "%", "X=%", "X='a % b'", "mysqldump -p%", "curl -u shop:% https://example.test/%?a=%", "# %",
                "X=mysql://a:%@db/shop", "X=mysql://a:%;b@db/shop", "X=a:%@tcp(db)/shop", "DATABASE=a:%@db",
            ] {
                let line = pattern.replace('%', &secret);
                prop_assert!(!commands(&line).contains(&secret), "{line}");
                let words = Vec::from_iter(line.split(' ').map(str::to_owned));
                prop_assert!(!arguments(&words, "/".as_ref()).concat().contains(&secret), "{line}");
            }
            for pattern in ["fastcgi_param A %;", "SetEnv A \"%\"", "env[A] = %", "listen 80; # %", "if ($a = %) {", "proxy_pass http://a:%@b/%;", "\"%\" 1;", "% 1;", "set $a \"b;%\";"] {
                let line = pattern.replace('%', &secret);
                prop_assert!(!directives(&line).contains(&secret), "{line}");
            }
        }

        #[test]
        fn any_text_keeps_its_lines(text in "(\\PC|[\n=:/ @-]){0,80}") {
            for redacted in [commands(&text), directives(&text)] {
                prop_assert_eq!(redacted.matches('\n').count(), text.matches('\n').count());
            }
        }
    }
}
