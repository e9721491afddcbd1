//! Edits of a configuration file, by key. No IO.
//!
//! A key has two parts, as in `app.run_on`, or three, as in `jobs.report.schedule`. Each replicated directory counts as a
//! key of its own, `app.directories.NAME`, because the nodes match them by name and may have them at other paths.

use std::collections::BTreeMap;

use basic_agent_config::{by_name, directory_name};
use basic_os::host::names::file_name;
use serde::{Deserialize, Serialize};
use toml_edit::{DocumentMut, InlineTable, Item, Table, TableLike, Value};

use crate::error::{Error, Result, refuse};

pub type Key = Vec<String>;

/// Changing one of these takes a takeover of a server, or makes the node another.
const FIXED_KEYS: [&str; 12] = [
    "node.id",
    "node.cluster",
    "node.data_dir",
    "node.witness",
    "database.url",
    "database.topology",
    "database.data_dir",
    "database.container",
    "redis.url",
    "redis.data_dir",
    "redis.container",
    "compose.directory",
];

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Edit {
    pub key: Key,
    /// As TOML. `None` removes the key, or the table.
    pub value: Option<String>,
    /// A node that has a value keeps it, because that may be a path of its own.
    #[serde(default)]
    pub keeps_own: bool,
}

/// What a flag does with its key.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Operation {
    Set,
    Add,
    Unset,
    Copy,
}

impl Edit {
    pub(crate) fn set(key: Key, value: String) -> Self {
        Self {
            key,
            value: Some(value),
            keeps_own: false,
        }
    }

    pub(crate) fn unset(key: Key) -> Self {
        Self {
            key,
            value: None,
            keeps_own: false,
        }
    }

    pub fn name(&self) -> String {
        self.key.join(".")
    }

    /// Whether the key belongs to one node, as its id and its addresses do.
    pub fn is_own(&self) -> bool {
        match (
            self.key[0].as_str(),
            self.key.get(1).map_or("", String::as_str),
        ) {
            ("node" | "peer", _) | ("app", "advertise" | "weight") => true,
            ("api", name) => name == "listen" || name.starts_with("tls_"),
            ("database" | "redis", name) => matches!(name, "listen" | "auto_adopt"),
            ("databases", _) => matches!(self.field(), "listen" | "auto_adopt"),
            _ => false,
        }
    }

    /// The last part of its key, or `directories` for one of those.
    pub(crate) fn field(&self) -> &str {
        if is_directories(&self.key) {
            return "directories";
        }
        self.key.last().map_or("", String::as_str)
    }

    /// Whether its value is the path of a key, a certificate or another file that the agent reads.
    pub(crate) fn names_file(&self) -> bool {
        let field = self.field();
        field.starts_with("tls_")
            || field.ends_with("_file") && !matches!(field, "pid_file" | "override_file")
    }

    pub(crate) fn is_command(&self) -> bool {
        matches!(self.field(), "command" | "update" | "migrate")
    }

    /// Its value if that is a text, or the texts in it if it is a list.
    pub(crate) fn texts(&self) -> Vec<String> {
        match self.value.as_ref().and_then(|it| it.parse().ok()) {
            Some(Value::Array(list)) => list
                .iter()
                .filter_map(|it| Some(it.as_str()?.to_owned()))
                .collect(),
            Some(value) => Vec::from_iter(value.as_str().map(str::to_owned)),
            None => Vec::new(),
        }
    }

    /// Its line in the difference. An address or a header may hold a password.
    pub fn describe(&self) -> String {
        match &self.value {
            None => format!("- {}", self.name()),
            Some(_) if self.field().ends_with("url") || self.field().ends_with("headers") => {
                format!("+ {} = (not shown)", self.name())
            }
            Some(value) => format!("+ {} = {value}", self.name()),
        }
    }
}

/// The parser's message would quote the text, which may hold a password.
pub fn parse(text: &str) -> Result<DocumentMut> {
    let text = text.trim_start_matches('\u{feff}');
    text.parse().map_err(|error: toml_edit::TomlError| {
        let before = error
            .span()
            .and_then(|it| text.get(..it.start))
            .unwrap_or_default();
        let line = before.matches('\n').count() + 1;
        refuse(
            format!(
                "line {line} of the settings is not valid TOML: {}",
                error.message()
            ),
            "correct it",
        )
    })
}

/// The edits for a flag's argument, which is `KEY=VALUE` or `KEY`.
pub fn of_argument(
    settings: &DocumentMut,
    operation: Operation,
    argument: &str,
) -> Result<Vec<Edit>> {
    let (name, text) = match (operation, argument.split_once('=')) {
        (Operation::Set | Operation::Add, Some(parts)) => parts,
        (Operation::Unset | Operation::Copy, None) => (argument, ""),
        _ => {
            return Err(refuse(
                "--set and --add take KEY=VALUE, and --unset and --copy take KEY",
                "see --help",
            ));
        }
    };
    let invalid = |cause: &str| {
        refuse(
            format!("{}: {cause}", crate::shown(name)),
            "correct the argument",
        )
    };
    let parts = toml_edit::Key::parse(name.trim()).map_err(|_| invalid("that is no key"))?;
    let key = Key::from_iter(parts.iter().map(|it| it.get().to_owned()));
    let present = flatten(settings);
    if matches!(operation, Operation::Unset | Operation::Copy) {
        let named = present.into_iter().filter(|(it, _)| it.starts_with(&key));
        let mut edits = Vec::from_iter(named.map(|(key, value)| Edit::set(key, value)));
        for edit in &mut edits {
            edit.keeps_own = matches!(edit.field(), "directories" | "working_dir");
        }
        return match operation {
            Operation::Copy if edits.is_empty() => Err(invalid(
                "this node does not set it; --unset removes it from the others",
            )),
            Operation::Copy => Ok(edits),
            // It may be set on other nodes only, so the key need not be here.
            _ => Ok(vec![Edit::unset(key)]),
        };
    }
    let length = if by_name::is_family(&key[0]) { 3 } else { 2 };
    if key.len() != length {
        return Err(invalid(
            "a key looks like app.run_on, or like jobs.NAME.schedule",
        ));
    }
    let value =
        by_name::parse(&key[0], &key[length - 1], text.trim()).map_err(|it| invalid(&it))?;
    if is_directories(&key) {
        return directory_edits(settings, operation, &value).map_err(|it| invalid(&it));
    }
    let old = present
        .get(&key)
        .and_then(|it| it.parse().ok())
        .filter(|_| operation == Operation::Add);
    let value = match (old, value) {
        (Some(Value::Array(mut all)), Value::Array(new)) => {
            for item in new {
                if !all.iter().any(|it| plain(it) == plain(&item)) {
                    all.push(item);
                }
            }
            all.into()
        }
        (Some(Value::InlineTable(mut all)), Value::InlineTable(new)) => {
            all.extend(new);
            all.into()
        }
        (_, value) => value,
    };
    Ok(vec![Edit::set(key, plain(&value))])
}

fn directory_edits(
    settings: &DocumentMut,
    operation: Operation,
    value: &Value,
) -> Result<Vec<Edit>, String> {
    let key = |name: &str| Key::from(["app", "directories", name].map(str::to_owned));
    let present = directories(settings);
    let mut wanted = directories_in(value);
    if operation == Operation::Add {
        let unnamed = wanted.extract_if(.., |name, path| file_name(path.as_ref()) == name);
        for (last, path) in Vec::from_iter(unnamed) {
            let is_taken = |name: &str| present.get(name).is_some_and(|other| *other != path);
            wanted.insert(directory_name(&path, is_taken).unwrap_or(last), path);
        }
    }
    let mut edits = Vec::new();
    for (name, path) in &wanted {
        let own = present.get(name);
        if !path.starts_with('/') {
            return Err(format!("{path} is not an absolute path"));
        } else if let Some(other) = own.filter(|it| *it != path && operation == Operation::Add) {
            return Err(format!(
                "{other} has the name {name} already; give this one another, as in NAME={path}"
            ));
        }
        let mut edit = Edit::set(key(name), plain(&path.into()));
        edit.keeps_own = own == Some(path);
        edits.push(edit);
    }
    let dropped = present
        .keys()
        .filter(|it| operation == Operation::Set && !wanted.contains_key(*it));
    edits.extend(dropped.map(|name| Edit::unset(key(name))));
    Ok(edits)
}

/// The edits that lead from one file to another.
pub fn difference(old: &DocumentMut, new: &DocumentMut) -> Vec<Edit> {
    let (old, new) = (flatten(old), flatten(new));
    let mut edits = Vec::from_iter(
        old.keys()
            .filter(|it| !new.contains_key(*it))
            .cloned()
            .map(Edit::unset),
    );
    let changed = new
        .into_iter()
        .filter(|(key, value)| old.get(key) != Some(value));
    edits.extend(changed.map(|(key, value)| Edit::set(key, value)));
    edits
}

/// Refuses edits after which a replicated directory no longer ignores a pattern.
///
/// Each host has its own files of that name, and a restart moves the writer, so a standby's can become the newest.
pub fn refuse_unignoring(old: &DocumentMut, edits: &[Edit]) -> Result<()> {
    let mut new = old.clone();
    apply(&mut new, edits)?;
    let former = directories(old);
    if !directories(&new)
        .keys()
        .any(|name| former.contains_key(name))
    {
        return Ok(());
    }
    let kept = ignored(&new);
    let Some(pattern) = ignored(old)
        .into_iter()
        .find(|pattern| !kept.contains(pattern))
    else {
        return Ok(());
    };
    Err(refuse(
        format!(
            "each host has its own files that match {pattern:?}, and the newest would replace the others, even the writer's"
        ),
        "copy the writer's files to a safe place, and repeat the command with --merge-ignored. `basic-agent directories conflicts` then lists the replaced ones",
    ))
}

/// The patterns of `[app] ignore`. A single one need not be in a list.
fn ignored(settings: &DocumentMut) -> Vec<&str> {
    let item = settings.get("app").and_then(|app| app.get("ignore"));
    let listed = item.and_then(|item| item.as_array()).into_iter().flatten();
    let single = item.and_then(|item| item.as_str());
    listed
        .filter_map(|pattern| pattern.as_str())
        .chain(single)
        .collect()
}

/// Refuses a change of a key that cannot be changed in a running cluster.
pub(crate) fn refuse_fixed(old: &DocumentMut, new: &DocumentMut) -> Result<()> {
    let is_fixed = |edit: &&Edit| {
        FIXED_KEYS.contains(&edit.name().as_str())
            || edit.key[0] == "databases"
                && matches!(edit.field(), "url" | "data_dir" | "container")
    };
    match difference(old, new).iter().find(is_fixed).map(Edit::name) {
        Some(name) if name.starts_with("databases.") => Err(refuse(
            format!("{name} cannot be changed in a running cluster"),
            "to add a server, run `sudo basic-agent configure --add-database PORT` on the writer. To change or remove one, run `basic-agent uninstall` there, and then `basic-agent setup`",
        )),
        Some(name) if name.starts_with("redis.") && old.get("redis").is_none() => Err(refuse(
            format!("{name} cannot be set by itself in a running cluster"),
            "run `sudo basic-agent configure --add-database PORT` on the writer, with the port of its Redis",
        )),
        Some(name) => Err(refuse(
            format!("{name} cannot be changed in a running cluster"),
            "run `basic-agent uninstall`, and give it to `init`",
        )),
        None => Ok(()),
    }
}

/// The file keeps its comments and its order.
pub fn apply(settings: &mut DocumentMut, edits: &[Edit]) -> Result<()> {
    for edit in edits {
        let invalid = || {
            Error::Failed(format!(
                "the edit of {} is invalid",
                crate::shown(&edit.name())
            ))
        };
        if edit.keeps_own && flatten(settings).contains_key(&edit.key) {
            continue;
        }
        let value = edit.value.as_deref().map(str::parse::<Value>);
        let mut value = value.transpose().map_err(|_| invalid())?;
        let mut key = edit.key.as_slice();
        if let [_, _, name] = key
            && is_directories(key)
        {
            let mut all = directories(settings);
            match value.as_ref() {
                Some(path) => {
                    all.insert(name.clone(), path.as_str().ok_or_else(invalid)?.to_owned())
                }
                None => all.remove(name),
            };
            let is_list = all
                .iter()
                .all(|(name, path)| file_name(path.as_ref()) == name);
            value = (!all.is_empty()).then(|| match is_list {
                true => Value::from_iter(all.into_values()),
                false => InlineTable::from_iter(all).into(),
            });
            key = &key[..2];
        }
        put(settings.as_table_mut(), key, value).ok_or_else(invalid)?;
    }
    Ok(())
}

/// `None` if a part of the key is no table. A table goes with its last key, because an empty job would be invalid.
fn put(table: &mut dyn TableLike, key: &[String], value: Option<Value>) -> Option<()> {
    match (key.split_first()?, value) {
        ((name, []), None) => drop(table.remove(name)),
        ((name, []), Some(mut value)) => match table.get_mut(name).and_then(Item::as_value_mut) {
            Some(old) if plain(old) == plain(&value) => {}
            Some(old) => {
                *value.decor_mut() = old.decor().clone();
                *old = value;
            }
            None => drop(table.insert(name, value.into())),
        },
        ((name, _), None) if !table.contains_key(name) => {}
        ((name, rest), value) => {
            if !table.contains_key(name) {
                let mut new = Table::new();
                new.set_implicit(true);
                table.insert(name, new.into());
            }
            let inner = table.get_mut(name)?.as_table_like_mut()?;
            put(inner, rest, value)?;
            if inner.is_empty() {
                table.remove(name);
            }
        }
    }
    Some(())
}

/// Every key that a file sets, with its value as TOML.
pub(crate) fn flatten(settings: &DocumentMut) -> BTreeMap<Key, String> {
    let mut all = BTreeMap::new();
    let mut pending = Vec::from_iter(
        settings
            .iter()
            .map(|(name, item)| (vec![name.to_owned()], item)),
    );
    while let Some((key, item)) = pending.pop() {
        let length = if by_name::is_family(&key[0]) { 3 } else { 2 };
        let below = |name: &str| [&key[..], &[name.to_owned()]].concat();
        if let Some(table) = item.as_table_like().filter(|_| key.len() < length) {
            pending.extend(table.iter().map(|(name, item)| (below(name), item)));
        } else if let Ok(value) = item.clone().into_value() {
            if is_directories(&key) {
                let named = directories_in(&value).into_iter();
                all.extend(named.map(|(name, path)| (below(&name), plain(&path.into()))));
            } else {
                all.insert(key, plain(&value));
            }
        }
    }
    all
}

/// The paths of the replicated directories, by their names.
pub(crate) fn directories(settings: &DocumentMut) -> BTreeMap<String, String> {
    let item = settings.get("app").and_then(|it| it.get("directories"));
    let value = item.and_then(|it| it.clone().into_value().ok());
    value.as_ref().map(directories_in).unwrap_or_default()
}

/// The setting is a list of paths, or a table of them by name.
fn directories_in(value: &Value) -> BTreeMap<String, String> {
    let listed = value
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|it| it.as_str());
    let named = value.as_inline_table().into_iter().flatten();
    let named = named.filter_map(|(name, path)| Some((name.to_owned(), path.as_str()?.to_owned())));
    let mut all = BTreeMap::from_iter(named);
    for path in listed {
        let name = directory_name(path, |name| all.contains_key(name));
        all.insert(name.unwrap_or_default(), path.to_owned());
    }
    all
}

fn is_directories(key: &[String]) -> bool {
    matches!(key, [table, name, ..] if table == "app" && name == "directories")
}

/// A value without its comments and its layout.
fn plain(value: &Value) -> String {
    let mut value = value.clone();
    value.decor_mut().clear();
    match &mut value {
        Value::Array(list) => list.fmt(),
        Value::InlineTable(table) => table.fmt(),
        _ => {}
    }
    value.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: &str =
        "# Ours.\n[app]\ndirectories = [\"/srv/a/uploads\"]\nignore = [\"*.tmp\"] # why\n";
    const SECOND: &str = "[app]\ndirectories = { uploads = \"/mnt/files\" }\n";

    /// The file of a node after a command on the first one.
    fn after(operation: Operation, argument: &str, file: &str) -> Result<String> {
        let edits = of_argument(&parse(FIRST)?, operation, argument)?;
        let mut settings = parse(file)?;
        apply(&mut settings, &edits)?;
        let once = settings.to_string();
        apply(&mut settings, &edits)?;
        assert_eq!(settings.to_string(), once, "an edit can be repeated");
        Ok(once)
    }

    #[test]
    fn a_new_directory_leaves_each_hosts_own_paths_alone() {
        let added = |file| after(Operation::Add, "app.directories=/data/cv", file).unwrap();
        assert!(added(FIRST).contains(r#"directories = ["/data/cv", "/srv/a/uploads"]"#));
        assert!(added(SECOND).contains(r#"{ cv = "/data/cv", uploads = "/mnt/files" }"#));
        assert_eq!(
            after(Operation::Copy, "app.directories", SECOND).unwrap(),
            SECOND
        );
        let namesake = after(Operation::Add, "app.directories=/other/uploads", FIRST).unwrap();
        assert!(
            namesake.contains(r#"other-uploads = "/other/uploads", uploads = "/srv/a/uploads""#)
        );
        assert!(
            after(
                Operation::Add,
                "app.directories=uploads=/other/files",
                FIRST
            )
            .is_err()
        );
        assert!(after(Operation::Add, "app.directories=relative", FIRST).is_err());
    }

    #[test]
    fn ignored_files_are_not_merged_in_silence() {
        let passes = |operation, argument| {
            let old = parse(FIRST).unwrap();
            refuse_unignoring(&old, &of_argument(&old, operation, argument).unwrap()).is_ok()
        };
        assert!(!passes(Operation::Unset, "app.ignore"));
        assert!(!passes(Operation::Set, r#"app.ignore=["cache/"]"#));
        assert!(passes(Operation::Add, "app.ignore=cache/"));
        assert!(passes(Operation::Unset, "app.directories"));
    }

    #[test]
    fn a_list_grows_and_the_comments_stay() {
        let text = after(Operation::Add, "app.ignore=cache/", FIRST).unwrap();
        assert!(
            text.starts_with("# Ours.") && text.contains(r#"ignore = ["*.tmp", "cache/"] # why"#),
            "{text}"
        );
    }

    #[test]
    fn a_named_table_comes_and_goes_with_its_keys() {
        let text = after(
            Operation::Set,
            r#"jobs.report.command=["sh", "-c", "a, b"]"#,
            FIRST,
        )
        .unwrap();
        assert!(
            text.ends_with("[jobs.report]\ncommand = [\"sh\", \"-c\", \"a, b\"]\n"),
            "{text}"
        );
        for key in ["jobs.report", "jobs.report.command"] {
            assert_eq!(after(Operation::Unset, key, &text).unwrap(), FIRST);
        }
    }

    #[test]
    fn a_bad_argument_is_refused() {
        for argument in [
            "app.nothing=1",
            "app=1",
            "jobs.command=a",
            "app.run_on=some",
            "=",
            "a..b=1",
            "app.run_on",
        ] {
            assert!(
                after(Operation::Set, argument, FIRST).is_err(),
                "{argument}"
            );
        }
        assert!(after(Operation::Copy, "jobs", FIRST).is_err());
    }

    #[test]
    fn the_difference_of_two_files_leads_from_one_to_the_other() {
        let edited = "\u{feff}app.run_on = 'all'\r\napp.directories = []\r\n[routes.\"/a.b\"]\r\nretry = false\r\n[node.labels]\r\nzone = 'a'\r\n";
        let (mut old, new) = (parse(FIRST).unwrap(), parse(edited).unwrap());
        let edits = difference(&old, &new);
        apply(&mut old, &edits).unwrap();
        assert_eq!(flatten(&old), flatten(&new));
        assert_eq!(
            Vec::from_iter(edits.iter().filter(|it| it.is_own()).map(Edit::name)),
            ["node.labels"]
        );
        assert!(refuse_fixed(&old, &new).is_ok());
        assert!(refuse_fixed(&old, &parse("node.id = 'n9'").unwrap()).is_err());
    }
}
