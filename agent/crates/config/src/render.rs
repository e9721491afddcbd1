//! Renders the effective configuration and the default template.

use std::fmt::Write as _;

use serde_json::{Map, json};
use toml_edit::Value;

use super::family::Family;
use super::key::{AnyKey, Initial};
use super::load::Loaded;
use super::origin::Origin;
use super::origins::{Effective, Origins};
use super::schema::{self, FAMILIES};
use super::value::Raw;

/// Longest line of a comment, in characters.
const COMMENT_WIDTH: usize = 100;

/// A configuration file with every key at its default, explained. Keys without a default are shown by an example in
/// a comment.
pub fn default_file() -> String {
    let mut text = comment(
        "Configuration of Basic Agent. Every key is optional and shown with its default. Environment \
         variables override the file (BASIC_AGENT_PEER_LISTEN for [peer] listen), and flags override \
         both: --set peer.listen=127.0.0.1:9400.",
    );
    for table in schema::tables() {
        text.push_str(&format!("\n[{table}]\n"));
        for key in schema::KEYS.iter().filter(|key| key.id().table == table) {
            text.push_str(&comment(&explanation(*key)));
            let mark = match key.initial() {
                // Setting it turns off the preference for the writer.
                Initial::Default(_) if key.id() == schema::proxy::STRATEGY.id() => "# ",
                Initial::Default(_) => "",
                Initial::Unset { .. } => "# ",
            };
            text.push_str(&format!("{mark}{} = {}\n", key.id().name, initial(*key)));
        }
    }
    for family in FAMILIES {
        text.push_str(&example(family));
    }
    text
}

/// Every key as Markdown tables, for the manual.
pub fn reference() -> String {
    const HEAD: &str = "| Key | Default (range) | Meaning |\n|---|---|---|\n";
    let row = |key: &&dyn AnyKey| {
        let unset = match key.initial() {
            Initial::Default(_) => "",
            Initial::Unset { .. } => "e.g. ",
        };
        let flag = key.flag().map(|flag| format!(", `{flag}`"));
        let range = key.limits().map(|(min, max)| format!(" ({min}–{max})"));
        let (flag, range) = (flag.unwrap_or_default(), range.unwrap_or_default());
        let (name, value) = (key.id().name, initial(*key));
        let meaning = key.doc().replace('|', "\\|");
        format!("| `{name}`{flag} | {unset}`{value}`{range} | {meaning} |\n")
    };
    let mut text = String::new();
    for table in schema::tables() {
        text += &format!("\n## `[{table}]`\n\n{HEAD}");
        let keys = schema::KEYS.iter().filter(|key| key.id().table == table);
        text.extend(keys.map(row));
    }
    for family in FAMILIES {
        let (max, example) = (family.tables_max, family.header(family.example));
        text += &format!("\n## `[{}]`\n\n{}\n", family.name, family.doc);
        text += &format!("Up to {max} tables such as `{example}`.\n\n{HEAD}");
        text.extend(family.keys.iter().map(row));
    }
    text
}

impl Loaded {
    /// Like [`Loaded::to_file`], without the cluster-wide values, which would stop following the cluster.
    pub fn to_own_file(&self) -> String {
        let is_shared = |effective: &Effective| matches!(&effective.origin, Origin::File { path, .. } if path.as_os_str() == crate::SHARED_SETTINGS);
        let mut own = self.clone();
        own.origins.keys.retain(|effective| !is_shared(effective));
        own.origins
            .named
            .retain(|_, keys| !keys.iter().any(is_shared));
        own.to_file()
    }

    /// A configuration file with only the keys that were set. It includes database passwords.
    pub fn to_file(&self) -> String {
        let mut text = comment(
            "Configuration of Basic Agent. `basic-agent config default` lists and explains all keys.",
        );
        for table in schema::tables() {
            let lines = given(self.origins.in_table(table));
            if !lines.is_empty() {
                text += &format!("\n[{table}]\n{lines}");
            }
        }
        for family in FAMILIES {
            for (name, effective) in self.origins.in_family(family) {
                text += &format!("\n{}\n{}", family.header(name), given(effective.iter()));
            }
        }
        text
    }

    /// The settings in force as a configuration file, on demand with the origin of each as a comment.
    pub fn to_toml(&self, with_origin: bool) -> String {
        let tables = schema::tables().into_iter().map(|table| {
            let effective = self.origins.in_table(table);
            section(&format!("[{table}]"), effective, with_origin)
        });
        let named = FAMILIES.into_iter().flat_map(|family| {
            let tables = self.origins.in_family(family);
            tables.map(|(name, effective)| {
                section(&family.header(name), effective.iter(), with_origin)
            })
        });
        tables.chain(named).collect::<Vec<_>>().join("\n")
    }

    /// The settings in force as `{table: {key: value}}`, on demand with `{"value": …, "origin": …}` for each.
    pub fn to_json(&self, with_origin: bool) -> serde_json::Value {
        let tables = schema::tables().into_iter().map(|name| {
            let effective = self.origins.in_table(name);
            (name.to_owned(), object(effective, with_origin).into())
        });
        let families = FAMILIES.into_iter().map(|family| {
            let tables = self.origins.in_family(family);
            let tables = tables.map(|(name, effective)| {
                let settings = object(effective.iter(), with_origin);
                (name.to_owned(), settings.into())
            });
            (family.name.to_owned(), tables.collect::<Map<_, _>>().into())
        });
        serde_json::Value::Object(tables.chain(families).collect())
    }
}

impl Origins {
    fn in_table(&self, table: &str) -> impl Iterator<Item = &Effective> {
        self.keys
            .iter()
            .filter(move |effective| effective.key.id().table == table)
    }

    /// The tables of a family, with all that is in force in them.
    fn in_family(&self, family: &Family) -> impl Iterator<Item = (&str, &[Effective])> {
        let own = self.named.iter().filter(|((of, _), _)| *of == family.name);
        own.map(|((_, name), effective)| (name.as_str(), effective.as_slice()))
    }
}

/// A table with all that is in force in it.
fn section<'a>(
    header: &str,
    effective: impl Iterator<Item = &'a Effective>,
    with_origin: bool,
) -> String {
    let lines: Vec<_> = effective.map(|e| (line(e), &e.origin)).collect();
    let width = lines.iter().map(|(line, _)| line.chars().count()).max();
    let width = width.unwrap_or(0);
    let mut text = format!("{header}\n");
    for (line, origin) in lines {
        // Writing to a string cannot fail.
        let _ = if with_origin {
            writeln!(text, "{line:width$}  # {origin}")
        } else {
            writeln!(text, "{line}")
        };
    }
    text
}

/// A line for each key that was set, with its secrets.
fn given<'a>(effective: impl Iterator<Item = &'a Effective>) -> String {
    let set = effective.filter(|effective| effective.origin != Origin::Default);
    set.map(|set| format!("{} = {}\n", set.key.id().name, set.unredacted))
        .collect()
}

fn line(effective: &Effective) -> String {
    format!("{} = {}", effective.key.id().name, effective.value)
}

fn object<'a>(
    effective: impl Iterator<Item = &'a Effective>,
    with_origin: bool,
) -> Map<String, serde_json::Value> {
    let values = effective.map(|effective| {
        let value = json_of(&effective.value);
        let shown = if with_origin {
            json!({ "value": value, "origin": effective.origin.to_string() })
        } else {
            value
        };
        (effective.key.id().name.to_owned(), shown)
    });
    values.collect()
}

/// A table of a family in comments, because there is none by default.
fn example(family: &Family) -> String {
    let Family {
        doc, tables_max, ..
    } = family;
    let mut text = comment(&format!("{doc} At most {tables_max}, and in a file only."));
    text.insert(0, '\n');
    text.push_str(&format!("#\n# {}\n", family.header(family.example)));
    for key in family.keys {
        text.push_str(&comment(&explanation(*key)));
        text.push_str(&format!("# {} = {}\n", key.id().name, initial(*key)));
    }
    text
}

/// The default of a key, or else its example.
fn initial(key: &dyn AnyKey) -> Value {
    let (Initial::Default(text) | Initial::Unset { example: text }) = key.initial();
    let value = key.check(&Raw::Text(text.to_owned()));
    value.expect("the schema's defaults and examples are valid")
}

fn explanation(key: &dyn AnyKey) -> String {
    let limits = key
        .limits()
        .map(|(min, max)| format!(" From {min} to {max}."));
    let flag = key.flag().map(|flag| format!(" Flag: {flag}."));
    format!(
        "{}{}{}",
        key.doc(),
        limits.unwrap_or_default(),
        flag.unwrap_or_default()
    )
}

/// A text as comment lines, broken between words.
fn comment(text: &str) -> String {
    let mut lines = String::from("#");
    let mut width = 1;
    for word in text.split_whitespace() {
        let word_width = word.chars().count() + 1;
        if width > 1 && width + word_width > COMMENT_WIDTH {
            lines.push_str("\n#");
            width = 1;
        }
        lines.push(' ');
        lines.push_str(word);
        width += word_width;
    }
    lines.push('\n');
    lines
}

fn json_of(value: &Value) -> serde_json::Value {
    match value {
        Value::String(text) => text.value().clone().into(),
        Value::Integer(integer) => (*integer.value()).into(),
        Value::Float(float) => (*float.value()).into(),
        Value::Boolean(boolean) => (*boolean.value()).into(),
        Value::Datetime(date) => date.value().to_string().into(),
        Value::Array(array) => array.iter().map(json_of).collect(),
        Value::InlineTable(table) => table
            .iter()
            .map(|(name, value)| (name.to_owned(), json_of(value)))
            .collect(),
    }
}
