//! Prepares a line for storage: removes colours, escapes control characters, hides secrets and detects the level.

use std::borrow::Cow;
use std::sync::LazyLock;

use basic_agent_config::Printable;
use basic_agent_types::logs::LogLevel;
use regex::{Regex, bytes};

pub const MASK: &str = "***";

/// Each alternative captures the secret. Closing quotes are optional, because the line may be truncated.
const SECRETS: &str = r#"(?xi-u)
    (?: pass(?:word|wd|phrase) | [_-]pass | pwd | secret | token | credentials? | session[_-]?id
      | (?:api|app|access|auth|encryption|master|private|signing)[_-]?key | [_-]salt | (?u:密码|令牌) )
      (?: [_-]?(?:hash|key(?:[_-]?base)?|confirmation) | \d )? \\*["']? \s* (?: => | [:=] | (?u:：) ) \s* \[?
      (?: "((?:[^"\\]|\\.)*) | '((?:[^'\\]|\\.)*) | \\"(.*?)(?:\\"(?:[,}\s]|$)|$) | ([^\s&"]+) )
  | (?:authorization|cookie) \\*["']? \s* [:=] [\s\[\\"']* ([^"']+)
  | (?: \bbearer | --password | --token | identified\ by ) \s+ ([^\s"]+|"[^"]*"?)
  | [?&] (?:key|sign|signature) = ([^\s&"]+)
  | :// [^\s:/@"]* : ([^\s/"]+) @                   # user information in a URL
  | \w : ([^\s"]+) @ (?:tcp|unix) \(                # a Go DSN
  | PRIVATE\ KEY----- (.+)
  | (?-i: ( \beyJ[\w-]+\.[\w.-]+                    # a JSON Web Token
          | \$(?:2[aby]|argon2i?d?|[156PHy])\$[^\s"']+ # a password hash, ...
          | \b(?:pbkdf2|scrypt|SCRAM-SHA-256)[\w:]*\$[^\s"']+ # ... also Django's, Flask's and PostgreSQL's
          | \b(?:bat_|ba1\.|bl1\.|whsec_)[\w.+/=-]{16,}   # our own tokens and signing keys
          | ^[A-Za-z0-9+/]{64}$ ) )                 # a line of a PEM file
"#;

static SECRET: LazyLock<bytes::Regex> =
    LazyLock::new(|| bytes::Regex::new(SECRETS).expect("a valid pattern"));
static COLOUR: LazyLock<Regex> =
    LazyLock::new(|| Regex::new("\x1b\\[[0-9;]*m|\u{feff}").expect("a valid pattern"));

/// The line without colours, control characters, passwords and tokens.
pub fn redact(line: &str) -> String {
    let mut line = Cow::Borrowed(line.trim_end());
    if !line.bytes().all(|byte| matches!(byte, b' '..=b'~')) {
        // Colours go first: they often stand between a field's name and its value.
        let plain = COLOUR.replace_all(&line, "").replace('\t', "    ");
        line = Printable::plain(&plain).to_string().into();
    }
    let (mut text, mut copied) = (String::new(), 0);
    for captures in SECRET.captures_iter(line.as_bytes()) {
        if let Some(secret) = captures.iter().skip(1).flatten().next() {
            text.extend([line.get(copied..secret.start()).unwrap_or_default(), MASK]);
            copied = secret.end();
        }
    }
    text.push_str(line.get(copied..).unwrap_or_default());
    text
}

/// The value of a `level` field, or else the first level named near the start of the line.
pub fn level(line: &str) -> LogLevel {
    const NAMES: [(LogLevel, &[&str]); 4] = [
        (LogLevel::Info, &["info", "notice"]),
        (LogLevel::Debug, &["debug", "trace"]),
        (LogLevel::Warn, &["warn", "warning", "wrn"]),
        (
            LogLevel::Error,
            &[
                "error", "err", "fatal", "panic", "crit", "critical", "severe",
            ],
        ),
    ];
    let line = line
        .split_once("\"level\":")
        .map_or(line, |(_, value)| value);
    line[..line.floor_char_boundary(100)]
        .split(|c: char| !c.is_ascii_alphanumeric() && !matches!(c, '/' | '_'))
        // In lower case, `err` is the name of a field.
        .filter(|word| word.len() >= 4 || matches!(*word, "ERR" | "WRN"))
        .find_map(|word| {
            NAMES
                .iter()
                .find(|(_, names)| names.iter().any(|name| word.eq_ignore_ascii_case(name)))
        })
        .map_or(LogLevel::Info, |(level, _)| *level)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn secrets_are_hidden_and_their_surroundings_kept() {
        for (expected, secret) in [
            ("login user=li password=*** ok", "a,b;c"),
            (r#"{"password_hash": "***","user":"li"}"#, r#"a \" b"#),
            (r#"body="{\"accessToken\":\"***\",\"a\":1}""#, "a b"),
            ("{'password1': ['***']}", "a b"),
            ("GET /a?api_key=***&page=2", "abc"),
            ("Authorization: ***", "Basic dTpw"),
            ("Set-Cookie: ***", "a=b; c=d"),
            ("sent Bearer *** twice", "abc.def"),
            ("redis://:***@cache:6379/0", "p@ss"),
            ("dsn root:***@tcp(db:3306)/app", "p:/ss"),
            ("VALUES ('li','***')", "$2a$10$abc/def"),
            ("got *** back", "eyJhbGci.eyJzdWIi.c2ln"),
            ("link add ***", "bl1.0123456789abcdefgh"),
            ("SECRET_KEY_BASE=*** APP_KEY=***", "abc"),
            ("('li', '***')", "pbkdf2_sha256$600000$salt$YWJj"),
            ("user_pass is ***", "$P$Babcdefgh"),
            ("join ***", "ba1.0123456789abcdefgh"),
            ("用户 密码：*** 登录", "口令123"),
            ("secret=\"***", "cut off"),
            ("tokens=3 http://a:80/b?c=d@e password reset for li", ""),
        ] {
            assert_eq!(redact(&expected.replace(MASK, secret)), expected);
        }
        assert_eq!(redact("\x1b[36mtoken\x1b[0m=abc\r"), "token=***");
    }

    #[test]
    fn any_line_becomes_printable() {
        proptest!(|(line in r#"(token=|"|\\|\x1b\[|(?s:.)){0,80}"#)| {
            let text = redact(&line);
            level(&text);
            prop_assert!(!text.contains(char::is_control));
        });
    }

    #[test]
    fn the_level_is_read_from_common_formats() {
        assert_eq!(level(r#"{"error":"x","level":"warning"}"#), LogLevel::Warn);
        assert_eq!(
            level("2026/01/31 12:00:00 [error] no info"),
            LogLevel::Error
        );
        assert_eq!(level("12:00 ERR no disk"), LogLevel::Error);
        assert_eq!(level("saved err=nil"), LogLevel::Info);
        assert_eq!(level("GET /error 200"), LogLevel::Info);
    }
}
