//! Command-line settings: the schema's named flags, and `--set table.key=value` for any key outside
//! the families.

use std::fmt;

use super::layer::{self, Layer};
use super::origin::Origin;
use super::problem::Fault;
use super::redact::redact;
use super::schema;
use super::value::Raw;

/// The flag that sets any key outside the families.
pub const SET: &str = "--set";

/// One flag as it was given.
#[derive(Clone, PartialEq, Eq)]
pub struct FlagValue {
    /// Its name with the dashes: a flag of the schema such as `--seed`, or `--set`.
    pub flag: String,
    /// Its value. Values of a flag that was repeated are joined by commas.
    pub value: String,
}

impl fmt::Debug for FlagValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FlagValue")
            .field("flag", &self.flag)
            .field("value", &redact(&self.value))
            .finish()
    }
}

/// Reads flags in the order in which they were given; of several for one key the last wins.
pub(super) fn read(flags: &[FlagValue]) -> Layer {
    let mut layer = Layer::default();
    for FlagValue { flag, value } in flags {
        if flag == SET {
            read_set(value, &mut layer);
        } else if let Some(key) = schema::KEYS.iter().find(|key| key.flag() == Some(flag)) {
            let origin = Origin::Flag { flag: flag.clone() };
            layer.assign(
                key.id().table,
                key.id().name,
                Raw::Text(value.clone()),
                origin,
            );
        } else {
            let hint = layer::homeless_key_hint(flag.trim_start_matches('-'));
            layer.refuse(
                Origin::Flag { flag: flag.clone() },
                None,
                Fault::UnknownKey { hint },
            );
        }
    }
    layer
}

fn read_set(argument: &str, layer: &mut Layer) {
    let parts = argument.split_once('=').and_then(|(path, value)| {
        let (table, name) = path.trim().split_once('.')?;
        // A URL in place of the key must not be echoed as an unknown key.
        (!path.contains(':')).then_some((table, name, value.trim()))
    });
    let Some((table, name, value)) = parts else {
        let fault = Fault::MalformedSet {
            argument: redact(argument),
        };
        return layer.refuse(
            Origin::Flag {
                flag: SET.to_owned(),
            },
            None,
            fault,
        );
    };
    let origin = Origin::Flag {
        flag: format!("{SET} {table}.{name}"),
    };
    if let Some(family) = schema::family(table) {
        let table = family.name;
        layer.refuse(origin, None, Fault::FileOnly { table });
    } else if schema::tables().contains(&table) {
        layer.assign(table, name, Raw::Text(value.to_owned()), origin);
    } else {
        let fault = Fault::UnknownTable {
            hint: layer::table_hint(table),
        };
        layer.refuse(origin, Some(format!("[{table}]")), fault);
    }
}
