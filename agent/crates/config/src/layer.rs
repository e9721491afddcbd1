//! The values and errors read from one configuration source.

use std::collections::BTreeMap;
use std::fmt;

use toml_edit::Item;

use super::family::{Family, Named};
use super::key::AnyKey;
use super::origin::Origin;
use super::problem::{Fault, Problem};
use super::schema::{self, FAMILIES};
use super::suggestion::{self, Hint};
use super::value::Raw;

/// The assignments and problems from one source.
#[derive(Clone, Default)]
pub(super) struct Layer {
    pub(super) assignments: Vec<Assignment>,
    /// The assignments in user-named tables. Every such table has an entry, even if it has no keys.
    pub(super) named: BTreeMap<Named, Vec<Assignment>>,
    pub(super) problems: Vec<Problem>,
}

/// A value given to a key.
#[derive(Clone)]
pub(super) struct Assignment {
    pub(super) key: &'static dyn AnyKey,
    pub(super) raw: Raw,
    pub(super) origin: Origin,
}

impl fmt::Debug for Layer {
    /// Shows no values, since some are passwords.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Layer").finish_non_exhaustive()
    }
}

impl Layer {
    /// Adds a source that overrides this one. Its named tables replace those of the same name whole.
    pub(super) fn then(mut self, later: Layer) -> Self {
        self.assignments.extend(later.assignments);
        self.named.extend(later.named);
        self.problems.extend(later.problems);
        self
    }

    /// Assigns a value to the key `name` of `table`, or records that the key is unknown.
    pub(super) fn assign(&mut self, table: &str, name: &str, raw: Raw, origin: Origin) {
        match schema::find(table, name) {
            Some(key) => self.assignments.push(Assignment { key, raw, origin }),
            None => {
                let table_header = format!("[{table}]");
                let hint = key_hint(&table_header, schema::names(table), name);
                let subject = format!("{table_header} {name}");
                self.refuse(origin, Some(subject), Fault::UnknownKey { hint });
            }
        }
    }

    /// Adds a table of this family. It is added even if its name was rejected, so that its keys are
    /// still validated.
    pub(super) fn add_table(&mut self, family: &Family, table: &str) {
        let named = (family.name, table.to_owned());
        self.named.entry(named).or_default();
    }

    /// Assigns `item` to the key `name` of a table of this family, or records that the key is
    /// unknown.
    pub(super) fn assign_to_table(
        &mut self,
        (family, table): (&Family, &str),
        name: &str,
        item: &Item,
        origin: Origin,
    ) {
        let Some(key) = family.key(name) else {
            let header = family.header(table);
            let hint = dotted_name_hint(family, table, name, item).unwrap_or_else(|| {
                let own = family.keys.iter().map(|key| key.id().name);
                key_hint(&header, own, name)
            });
            let subject = format!("{header} {name}");
            return self.refuse(origin, Some(subject), Fault::UnknownKey { hint });
        };
        // An item lacks a value only after being removed from its table, which the parser never
        // does.
        if let Ok(value) = item.clone().into_value() {
            let named = (family.name, table.to_owned());
            let assignments = self.named.entry(named).or_default();
            let raw = Raw::Toml(value);
            assignments.push(Assignment { key, raw, origin });
        }
    }

    /// Records a problem.
    pub(super) fn refuse(&mut self, origin: Origin, subject: Option<String>, fault: Fault) {
        self.problems.push(Problem {
            origin,
            subject,
            fault,
        });
    }
}

/// A suggestion for an unknown table.
pub(super) fn table_hint(table: &str) -> Hint {
    let tables = schema::tables()
        .into_iter()
        .chain(FAMILIES.map(|family| family.name));
    match suggestion::nearest(table, tables.clone()) {
        Some(nearest) => Hint::Nearest(format!("[{nearest}]")),
        None => Hint::OneOf {
            whose: "the tables are".to_owned(),
            names: tables.map(|table| format!("[{table}]")).collect(),
        },
    }
}

/// A suggestion for a key before the first table: the tables that have such a key.
pub(super) fn homeless_key_hint(name: &str) -> Hint {
    let homes: Vec<_> = schema::homes(name).collect();
    match homes.as_slice() {
        [] => table_hint(name),
        [home] => Hint::Nearest(home.to_string()),
        homes => Hint::OneOf {
            whose: "there are".to_owned(),
            names: homes.iter().map(ToString::to_string).collect(),
        },
    }
}

/// A suggestion for an unknown key. `own` lists the table's valid keys.
fn key_hint(
    table_header: &str,
    own: impl Iterator<Item = &'static str> + Clone,
    name: &str,
) -> Hint {
    if let Some(nearest) = suggestion::nearest(name, own.clone()) {
        return Hint::Nearest(nearest.to_owned());
    }
    match schema::homes(name).next() {
        Some(id) => Hint::Nearest(id.to_string()),
        None => Hint::OneOf {
            whose: format!("{table_header} takes"),
            names: own.map(str::to_owned).collect(),
        },
    }
}

/// Suggests quoting a dotted name. TOML reads `[collections.a.b]` as the table `b` inside `a`.
fn dotted_name_hint(family: &Family, table: &str, name: &str, item: &Item) -> Option<Hint> {
    let dotted = format!("{table}.{name}");
    let is_meant = item.is_table_like() && (family.check_name)(&dotted).is_ok();
    is_meant.then(|| Hint::Nearest(family.header(&dotted)))
}
