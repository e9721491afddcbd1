//! Settings by their dotted names, for commands that edit a configuration file.

use toml_edit::Value;

use crate::schema;
use crate::value::Raw;

/// Whether the user names the tables below this one, as in `[jobs.NAME]`.
pub fn is_family(table: &str) -> bool {
    schema::family(table).is_some()
}

/// Reads a key's value as `--set` does, or as TOML if it is a list or a table. Returns it as a file has it.
///
/// # Errors
/// A message for the user, if there is no such key or the value is invalid.
pub fn parse(table: &str, name: &str, text: &str) -> Result<Value, String> {
    let key = match schema::family(table) {
        Some(family) => family.key(name),
        None => schema::find(table, name),
    };
    let key = key.ok_or("there is no such key; `basic-agent config default` lists them all")?;
    let raw = match text.parse() {
        Ok(value @ (Value::Array(_) | Value::InlineTable(_))) => Raw::Toml(value),
        _ => Raw::Text(text.to_owned()),
    };
    key.check(&raw).map_err(|error| error.to_string())
}
