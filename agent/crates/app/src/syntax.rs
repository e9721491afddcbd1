//! Parses files to validate them. What is stored is always the original bytes.

use std::fmt::Display;
use std::sync::LazyLock;

use basic_agent_types::files::FileFormat;
use regex::Regex;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;

const BOM: &[u8] = "\u{feff}".as_bytes();
/// Limits on what YAML aliases may expand to.
const ALIAS_EVENTS_MAX: usize = 100_000;
const YAML_TEXT_MAX: usize = 8 << 20;

/// Invalid syntax. Lines and columns count characters from 1.
#[derive(Debug, thiserror::Error)]
#[error("invalid syntax at line {line}, column {column}: {message}")]
pub struct SyntaxError {
    line: u64,
    column: u64,
    message: String,
}

impl SyntaxError {
    fn at(text: &[u8], offset: usize, message: impl Display) -> Self {
        let before = String::from_utf8_lossy(&text[..offset.min(text.len())]);
        let column = before.chars().rev().take_while(|c| *c != '\n').count() + 1;
        Self {
            line: before.split('\n').count() as u64,
            column: column as u64,
            message: without_position(message),
        }
    }
}

/// The variables of a .env file. It may have comments, `export`, and quoted values that span lines. `$NAME` is not expanded.
pub fn parse_env(content: &[u8]) -> Result<Vec<(String, String)>, SyntaxError> {
    let text = utf8(content)?.replace("\r\n", "\n").replace('\r', "\n");
    let error =
        |rest: &str, message| SyntaxError::at(text.as_bytes(), text.len() - rest.len(), message);
    let line_end = |rest: &str| rest.find('\n').unwrap_or(rest.len());
    if let Some(offset) = text.find('\0') {
        return Err(error(&text[offset..], "a variable cannot contain NUL"));
    }
    let mut variables = Vec::new();
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        if !rest.starts_with('#') {
            rest = rest
                .strip_prefix("export ")
                .unwrap_or(rest)
                .trim_start_matches([' ', '\t']);
            let after_name =
                rest.trim_start_matches(|c: char| c.is_alphanumeric() || "_.-".contains(c));
            let name = &rest[..rest.len() - after_name.len()];
            let assigned = after_name
                .trim_start_matches([' ', '\t'])
                .strip_prefix('=')
                .filter(|_| !name.is_empty());
            let assigned = assigned.ok_or_else(|| error(after_name, "expected NAME=value"))?;
            rest = assigned.trim_start_matches([' ', '\t']);
            let value = if rest.starts_with(['"', '\'']) {
                let (value, after) =
                    unquote(rest).ok_or_else(|| error(rest, "the quotation mark is not closed"))?;
                rest = after.trim_start_matches([' ', '\t']);
                if !rest.is_empty() && !rest.starts_with(['#', '\n']) {
                    return Err(error(
                        rest,
                        "unexpected text after the closing quotation mark",
                    ));
                }
                value
            } else {
                let line = &assigned[..line_end(assigned)];
                let comment = [" #", "\t#"]
                    .iter()
                    .filter_map(|start| line.find(start))
                    .min();
                line[..comment.unwrap_or(line.len())].trim().to_owned()
            };
            variables.push((name.to_owned(), value));
        }
        rest = rest[line_end(rest)..].trim_start();
    }
    Ok(variables)
}

/// Checks the syntax and returns the documents. Without `as_json`, YAML may hold what JSON cannot, and none are returned.
pub fn parse(format: FileFormat, content: &[u8], as_json: bool) -> Result<Vec<Value>, SyntaxError> {
    let document = match format {
        FileFormat::Json => json(utf8(content)?)?,
        FileFormat::Yaml if !as_json => {
            return yaml::<IgnoredAny>(utf8(content)?).map(|_| Vec::new());
        }
        FileFormat::Yaml => match yaml(utf8(content)?)? {
            documents if documents.is_empty() => Value::Null,
            documents => return Ok(documents),
        },
        FileFormat::Toml => {
            let text = utf8(content)?;
            let document = text.parse::<toml_edit::DocumentMut>().map_err(|error| {
                SyntaxError::at(
                    text.as_bytes(),
                    error.span().map_or(0, |span| span.start),
                    error.message(),
                )
            })?;
            from_toml(&document.into_table().into_inline_table().into())
        }
        FileFormat::Properties => properties(content)?,
        FileFormat::Env => parse_env(content)?.into_iter().collect(),
        FileFormat::Text => String::from_utf8_lossy(content).into(),
    };
    Ok(vec![document])
}

/// Validates every document against a JSON Schema.
pub fn check_schema(schema: Value, documents: &[Value]) -> Result<(), String> {
    const URL: &str = "config:/schema";
    let (mut compiler, mut schemas) = (boon::Compiler::new(), boon::Schemas::new());
    // The default loader would let `$ref` read this node's files.
    compiler.use_loader(Box::new(boon::SchemeUrlLoader::new()));
    let invalid = |error| format!("not a self-contained JSON Schema: {error:#}");
    compiler.add_resource(URL, schema).map_err(invalid)?;
    let index = compiler.compile(URL, &mut schemas).map_err(invalid)?;
    documents.iter().try_for_each(|document| {
        schemas.validate(document, index).map_err(|error| {
            error
                .causes
                .iter()
                .take(10)
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .join("; ")
        })
    })
}

fn utf8(content: &[u8]) -> Result<&str, SyntaxError> {
    let content = content.strip_prefix(BOM).unwrap_or(content);
    str::from_utf8(content).map_err(|error| {
        SyntaxError::at(
            content,
            error.valid_up_to(),
            "not UTF-8; convert the file, or use the format text",
        )
    })
}

/// Comments are replaced by spaces, which keeps positions valid.
fn json(text: &str) -> Result<Value, SyntaxError> {
    let mut plain = text.as_bytes().to_vec();
    let mut offset = 0;
    while let Some(found) = text[offset..].find(['"', '/']) {
        offset += found;
        let rest = &text[offset..];
        let length = match rest.as_bytes() {
            [b'"', ..] => unquote(rest).map(|(_, after)| rest.len() - after.len()),
            [_, b'/', ..] => rest.find('\n').or(Some(rest.len())),
            [_, b'*', ..] => rest[2..].find("*/").map(|end| end + 4),
            _ => None,
        };
        let Some(length) = length else { break };
        if rest.starts_with('/') {
            plain[offset..offset + length]
                .iter_mut()
                .filter(|byte| **byte != b'\n')
                .for_each(|byte| *byte = b' ');
        }
        offset += length;
    }
    serde_json::from_slice(&plain).map_err(|error| {
        let line_start: usize = text
            .split_inclusive('\n')
            .take(error.line().saturating_sub(1))
            .map(str::len)
            .sum();
        SyntaxError::at(
            text.as_bytes(),
            line_start + error.column().saturating_sub(1),
            error,
        )
    })
}

fn yaml<T: DeserializeOwned>(text: &str) -> Result<Vec<T>, SyntaxError> {
    let options = serde_saphyr::options! {
        with_snippet: false,
        strict_booleans: true,
        non_finite_float_policy: serde_saphyr::options::NonFiniteFloatPolicy::AsString,
        alias_limits: serde_saphyr::alias_limits! { max_total_replayed_events: ALIAS_EVENTS_MAX },
        budget: serde_saphyr::budget! { max_total_scalar_bytes: YAML_TEXT_MAX, enforce_alias_anchor_ratio: false },
    };
    serde_saphyr::from_str_multiple_with_options(text, options).map_err(|error| {
        let (line, column) = error
            .location()
            .map_or((1, 1), |at| (at.line(), at.column()));
        SyntaxError {
            line,
            column,
            message: without_position(
                error.render_with_formatter(&serde_saphyr::UserMessageFormatter),
            )
            .replace("total_replayed_events=", "values expanded from aliases: "),
        }
    })
}

/// As in Java 9 and later, the file is UTF-8 if it is valid as such, and Latin-1 otherwise.
fn properties(content: &[u8]) -> Result<Value, SyntaxError> {
    static SURROGATE: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r"\\u[dD][89a-fA-F][[:xdigit:]]{2}").expect("a valid pattern"));
    let text = match (utf8(content), content) {
        (Ok(text), _) => text.to_owned(),
        // The byte order marks of UTF-16.
        (Err(error), [0xff, 0xfe, ..] | [0xfe, 0xff, ..]) => return Err(error),
        (Err(_), _) => content.iter().copied().map(char::from).collect(),
    };
    // The library rejects the surrogate pairs that Java writes for emoji, and takes a BOM to mean UTF-8.
    let text = format!(
        "\u{feff}{}",
        SURROGATE.replace_all(&without_comments(&text), r"\uFFFD")
    );
    let pairs = java_properties::read(text.as_bytes()).map_err(|error| {
        let line = error.line_number().unwrap_or(1);
        let before = text[BOM.len()..]
            .lines()
            .nth(line.saturating_sub(1))
            .and_then(|line| line.split_once("\\u"));
        SyntaxError {
            line: line as u64,
            column: before.map_or(0, |(before, _)| before.chars().count()) as u64 + 1,
            message: without_position(error),
        }
    })?;
    Ok(pairs.into_iter().collect())
}

/// The library would check the escapes in comments, which Java does not. Line numbers stay the same.
fn without_comments(text: &str) -> String {
    let mut continues = false;
    let keep = |line| {
        let content = str::trim_end_matches(line, ['\r', '\n']);
        let is_comment = !continues
            && content
                .trim_start_matches([' ', '\t', '\x0c'])
                .starts_with(['#', '!'])
            && !content.contains('\r');
        continues = !is_comment && (content.len() - content.trim_end_matches('\\').len()) % 2 == 1;
        if is_comment {
            &line[content.len()..]
        } else {
            line
        }
    };
    text.split_inclusive('\n').map(keep).collect()
}

fn from_toml(value: &toml_edit::Value) -> Value {
    use toml_edit::Value as Toml;
    match value {
        Toml::String(text) => text.value().as_str().into(),
        Toml::Integer(number) => (*number.value()).into(),
        Toml::Float(number) => (*number.value()).into(),
        Toml::Boolean(flag) => (*flag.value()).into(),
        Toml::Datetime(time) => time.value().to_string().into(),
        Toml::Array(items) => items.iter().map(from_toml).collect(),
        Toml::InlineTable(table) => table
            .iter()
            .map(|(key, value)| (key, from_toml(value)))
            .collect(),
    }
}

/// Splits off the quoted string that `text` begins with. Only double quotes have escapes.
fn unquote(text: &str) -> Option<(String, &str)> {
    let mut chars = text.chars();
    let quote = chars.next()?;
    let mut value = String::new();
    loop {
        match chars.next()? {
            c if c == quote => return Some((value, chars.as_str())),
            '\\' if quote == '"' => match chars.next()? {
                'n' => value.push('\n'),
                'r' => value.push('\r'),
                't' => value.push('\t'),
                c @ ('"' | '\\' | '$') => value.push(c),
                c => value.extend(['\\', c]),
            },
            c => value.push(c),
        }
    }
}

/// A library's message without the position that it appends.
fn without_position(message: impl Display) -> String {
    let mut message = message.to_string();
    message.truncate(
        message
            .find(" at line ")
            .or(message.find(" (line_number"))
            .unwrap_or(message.len()),
    );
    message
}

#[cfg(test)]
mod tests {
    use rand::prelude::*;
    use serde_json::json;

    use super::*;

    #[test]
    fn every_format_gives_the_schema_the_same_document() {
        for (format, text) in [
            (FileFormat::Json, "/* \" */ {\"名\": \"a//北京\"} // end"),
            (FileFormat::Yaml, "# c\r\n名: a//北京\r\n"),
            (FileFormat::Toml, "'名' = 'a//北京' # c\r\n"),
            (FileFormat::Properties, "! c\r\n名 : a//\\\r\n  \\u5317京"),
            (FileFormat::Env, "# c\r\nexport 名 = a//北京 # c\r\n"),
        ] {
            let parsed = parse(format, &[BOM, text.as_bytes()].concat(), true);
            assert_eq!(parsed.unwrap(), [json!({"名": "a//北京"})], "{format:?}");
        }
    }

    #[test]
    fn properties_may_be_latin_1_but_not_utf_16() {
        assert_eq!(properties(b"a=Zo\xeb").unwrap(), json!({"a": "Zoë"}));
        let commented = properties(b"#dir=D:\\upload\r\n ! C:\\users\\\na=1\\\n#2");
        assert_eq!(commented.unwrap(), json!({"a": "1#2"}));
        let error = properties(b"\xff\xfea\0=\0b\0").unwrap_err();
        assert!(error.to_string().contains("not UTF-8"), "{error}");
    }

    #[test]
    fn random_text_survives_quoting_and_never_panics_a_parser() {
        let alphabet: Vec<char> = "a=#\"'\\/*u: \t\r\n$中".chars().collect();
        for seed in 0..2000 {
            let mut random = StdRng::seed_from_u64(seed);
            let text: String = (0..seed % 16)
                .map(|_| alphabet.choose(&mut random).unwrap())
                .collect();
            let quoted = json!(text);
            let variables = parse_env(format!("A={quoted} # c\nB=").as_bytes()).unwrap();
            assert_eq!(
                variables,
                [("A".into(), text.clone()), ("B".into(), String::new())],
                "seed {seed}"
            );
            assert_eq!(
                json(&format!("/**/{quoted}// c")).unwrap(),
                quoted,
                "seed {seed}"
            );
            for format in [FileFormat::Json, FileFormat::Env, FileFormat::Properties] {
                let _ = parse(format, text.as_bytes(), true);
            }
        }
    }
}
