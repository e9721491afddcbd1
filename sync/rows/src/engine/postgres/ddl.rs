//! Statements that create and alter PostgreSQL tables. Roles that do not exist here are left out.

use std::collections::BTreeSet;

use super::SQL;
use crate::engine::{Edits, Phase, joined};
use crate::fragment;
use crate::schema::{Column, EnumType, Kind, Part, PartKind, Sequence, SequenceOptions, Table};

type Roles = BTreeSet<String>;

/// The extensions that are installed on a peer's word.
const EXTENSIONS: [&str; 10] = [
    "btree_gin",
    "btree_gist",
    "citext",
    "hstore",
    "ltree",
    "pg_trgm",
    "pgcrypto",
    "unaccent",
    "uuid-ossp",
    "vector",
];
const PRIVILEGES: [&str; 7] = [
    "SELECT",
    "INSERT",
    "UPDATE",
    "DELETE",
    "TRUNCATE",
    "REFERENCES",
    "TRIGGER",
];

pub(super) fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

pub(super) fn sequence(column: &Column) -> Option<String> {
    let (namespace, name) = column.sequence.as_ref()?;
    Some(format!("{}.{}", SQL.quote(namespace), SQL.quote(name)))
}

pub(super) fn prerequisites(table: &Table, roles: &Roles) -> Vec<String> {
    let owner = owner(table.owner.as_ref(), roles);
    let schema = |name: &str| {
        format!(
            "CREATE SCHEMA IF NOT EXISTS {} AUTHORIZATION {owner}",
            SQL.quote(name)
        )
    };
    let extensions = table
        .extensions
        .iter()
        .filter(|name| EXTENSIONS.contains(&name.as_str()));
    let mut statements = vec![schema(table.namespace.as_deref().unwrap_or("public"))];
    statements.extend(
        extensions.map(|name| format!("CREATE EXTENSION IF NOT EXISTS {}", SQL.quote(name))),
    );
    for kind in table
        .columns
        .iter()
        .filter_map(|column| column.labels.as_ref())
    {
        let name = enum_name(kind);
        let create = format!(
            "BEGIN CREATE TYPE {name} AS ENUM (); ALTER TYPE {name} OWNER TO {owner}; EXCEPTION WHEN duplicate_object THEN NULL; END"
        );
        statements.extend([schema(&kind.namespace), format!("DO {}", literal(&create))]);
        statements.extend(add_labels(kind));
    }
    statements
}

fn enum_name(kind: &EnumType) -> String {
    format!("{}.{}", SQL.quote(&kind.namespace), SQL.quote(&kind.name))
}

fn add_labels(kind: &EnumType) -> Vec<String> {
    let (name, mut position) = (enum_name(kind), String::new());
    let add = |label: &String| {
        let label = literal(label);
        let position = std::mem::replace(&mut position, format!(" BEFORE {label}"));
        format!("ALTER TYPE {name} ADD VALUE IF NOT EXISTS {label}{position}")
    };
    kind.labels.iter().rev().map(add).collect()
}

/// Renames each vanished label to the new one in its place.
pub(super) fn rename_labels(old: &EnumType, new: &EnumType) -> Vec<String> {
    let is_renamed = |(was, now): &(&String, &String)| {
        enum_name(old) == enum_name(new) && !new.labels.contains(was) && !old.labels.contains(now)
    };
    let rename = |(was, now): (&String, &String)| {
        let block = format!(
            "BEGIN ALTER TYPE {} RENAME VALUE {} TO {}; EXCEPTION WHEN invalid_parameter_value OR duplicate_object THEN NULL; END",
            enum_name(old),
            literal(was),
            literal(now)
        );
        format!("DO {}", literal(&block))
    };
    old.labels
        .iter()
        .zip(&new.labels)
        .filter(is_renamed)
        .map(rename)
        .collect()
}

/// Creates an enum type or gives it these labels. A label cannot be removed, so the columns then
/// move to a new type of the same name.
pub(super) fn define_enum(kind: &EnumType) -> String {
    let (name, labels) = (
        enum_name(kind),
        joined(&kind.labels, ", ", |label| literal(label)),
    );
    let (text, namespace) = (literal(&name), SQL.quote(&kind.namespace));
    let additions = joined(add_labels(kind), "", |statement| statement + ";");
    let block = format!(
        "DECLARE old regtype := to_regtype({text}); moves text; BEGIN \
        IF old IS NULL THEN CREATE TYPE {name} AS ENUM ({labels}); \
        ELSIF ARRAY(SELECT enumlabel::text FROM pg_enum WHERE enumtypid = old) <@ ARRAY[{labels}]::text[] THEN {additions} \
        ELSE moves := (SELECT string_agg(format('ALTER TABLE %s ALTER %2$I DROP DEFAULT, ALTER %2$I TYPE %3$s USING %2$I::text::%3$s%4$s', \
        attrelid::regclass, attname, atttypid::regtype, ', ALTER ' || quote_ident(attname) || ' SET DEFAULT ' || pg_get_expr(adbin, adrelid)), '; ') \
        FROM pg_attribute JOIN pg_class c ON c.oid = attrelid AND relkind = 'r' LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum) \
        WHERE atttypid IN (old, (SELECT typarray FROM pg_type WHERE oid = old))); \
        ALTER TYPE {name} RENAME TO _basic_agent_old; CREATE TYPE {name} AS ENUM ({labels}); \
        EXECUTE coalesce(moves, ''); DROP TYPE {namespace}._basic_agent_old; END IF; END"
    );
    format!("DO {}", literal(&block))
}

/// Drops the sequence of a dropped column, unless another uses it. Left behind, it would count as new.
pub(super) fn drop_unowned_sequence(column: &Column) -> Option<String> {
    let name = sequence(column).filter(|_| column.has_unowned_sequence)?;
    let block = format!(
        "BEGIN DROP SEQUENCE IF EXISTS {name}; EXCEPTION WHEN dependent_objects_still_exist THEN NULL; END"
    );
    Some(format!("DO {}", literal(&block)))
}

pub(super) fn reshape(from: &Table, to: &Table, edits: &Edits<'_>) -> Option<Vec<String>> {
    // Columns can only be appended.
    let kept = from
        .columns
        .iter()
        .filter(|column| !edits.dropped.contains(column));
    if !kept.zip(&to.columns).all(|(old, new)| old.name == new.name) {
        return None;
    }
    let (table, namespace) = (
        SQL.table(to),
        SQL.quote(to.namespace.as_deref().unwrap_or("public")),
    );
    let drop_part = |part: &&Part| {
        let is_renamed = |new: &&Part| {
            (new.kind, &new.definition) == (part.kind, &part.definition) && !from.has_part(new)
        };
        let (name, new) = (SQL.quote(&part.name), to.parts.iter().find(is_renamed));
        let is_index = matches!(part.kind, PartKind::Index | PartKind::UniqueIndex);
        match (new.map(|new| SQL.quote(&new.name)), is_index) {
            (Some(new), true) => format!("ALTER INDEX {namespace}.{name} RENAME TO {new}"),
            (Some(new), false) => format!("ALTER TABLE {table} RENAME CONSTRAINT {name} TO {new}"),
            (None, true) => format!("DROP INDEX {namespace}.{name}"),
            (None, false) => format!("ALTER TABLE {table} DROP CONSTRAINT {name}"),
        }
    };
    let mut statements: Vec<_> = edits.parts.iter().map(drop_part).collect();
    for column in &edits.dropped {
        statements.push(format!(
            "ALTER TABLE {table} DROP COLUMN {}",
            SQL.quote(&column.name)
        ));
        statements.extend(drop_unowned_sequence(column));
    }
    for old in &edits.redefined {
        let (new, name) = (to.column(&old.name)?, SQL.quote(&old.name));
        if old.default.is_some() {
            statements.push(format!("ALTER TABLE {table} ALTER {name} DROP DEFAULT"));
        }
        // Every type converts from text. A cast to a string would truncate, and cost a widening a rewrite.
        let cast = match new.data_type.starts_with("character") && !new.data_type.ends_with("[]") {
            true => String::new(),
            false if new.data_type == "text" => String::new(),
            false => format!(" USING {name}::text::{}", new.data_type),
        };
        let tokens = fragment::tokens(SQL, &new.definition);
        let identity = tokens
            .iter()
            .find(|token| token.depth == 0 && token.is("generated"));
        let declared =
            &new.definition[..identity.map_or(new.definition.len(), |token| token.span.start)];
        statements.push(format!(
            "ALTER TABLE {table} ALTER {name} TYPE {declared}{cast}"
        ));
        let widened = sequence(old).filter(|_| new.kind == Kind::Int);
        statements
            .extend(widened.map(|name| format!("ALTER SEQUENCE {name} AS {}", new.data_type)));
    }
    Some(statements)
}

pub(super) fn create(table: &Table, roles: &Roles) -> Vec<String> {
    let name = SQL.table(table);
    let columns = joined(&table.columns, ", ", |column| {
        format!(
            "{} {}{}",
            SQL.quote(&column.name),
            column.definition,
            if column.nullable { "" } else { " NOT NULL" }
        )
    });
    let owner = owner(table.owner.as_ref(), roles);
    let mut statements = vec![format!(
        "CREATE TABLE {name} ({columns}); ALTER TABLE {name} OWNER TO {owner}"
    )];
    let defaults = table
        .columns
        .iter()
        .filter(|column| column.default.is_some());
    statements.extend(defaults.map(|column| set_default(table, column, &owner)));
    let parts = table.parts.iter().filter(|part| {
        part.kind != PartKind::ForeignKey && !part.definition.ends_with("NOT VALID")
    });
    statements.extend(parts.map(|part| add_part(table, part)));
    statements
}

pub(super) fn alter(from: &Table, to: &Table, phase: Phase, roles: &Roles) -> Option<Vec<String>> {
    let table = SQL.table(to);
    let mut statements = Vec::new();
    for column in &to.columns {
        let (name, old) = (SQL.quote(&column.name), from.column(&column.name));
        match old {
            None => {
                let default = column
                    .default
                    .as_ref()
                    .filter(|_| column.sequence.is_none());
                let default = default
                    .map(|value| format!(" DEFAULT {value}"))
                    .unwrap_or_default();
                statements.push(format!(
                    "ALTER TABLE {table} ADD COLUMN {name} {}{default}",
                    column.definition
                ));
            }
            Some(old) if old.definition != column.definition && !column.computed => return None,
            Some(old) if old.nullable == column.nullable => {}
            Some(_) if column.nullable => {
                statements.push(format!("ALTER TABLE {table} ALTER {name} DROP NOT NULL"));
            }
            Some(_) if phase == Phase::Constrain => {
                statements.push(format!("ALTER TABLE {table} ALTER {name} SET NOT NULL"));
            }
            Some(_) => {}
        }
        if let Some((was, (_, now))) = old.and_then(sequence).zip(column.sequence.as_ref())
            && old.is_some_and(|old| old.sequence != column.sequence)
        {
            // Otherwise the new default would create a sequence, and leave the old one behind.
            let block = format!(
                "BEGIN IF pg_get_serial_sequence({}, {})::regclass = to_regclass({}) THEN ALTER SEQUENCE {was} RENAME TO {}; END IF; \
                EXCEPTION WHEN duplicate_table THEN NULL; END",
                literal(&table),
                literal(&column.name),
                literal(&was),
                SQL.quote(now)
            );
            statements.push(format!("DO {}", literal(&block)));
        }
        if let Some((old, increment)) = old.zip(column.increment)
            && old.increment != column.increment
        {
            statements.extend(
                sequence(old).map(|name| format!("ALTER SEQUENCE {name} INCREMENT BY {increment}")),
            );
        }
        // The defaults are never restored, because a schema that an older agent has stored has no options.
        if let Some((old, options)) = old.zip(column.sequence_options)
            && old.sequence_options != column.sequence_options
        {
            statements.extend(sequence(old).map(|name| set_sequence_options(&name, options)));
        }
        if phase == Phase::Expand
            && old.and_then(|old| old.default.as_ref()) != column.default.as_ref()
        {
            statements.push(set_default(to, column, &owner(from.owner.as_ref(), roles)));
        }
    }
    if phase == Phase::Constrain {
        let namespace = SQL.quote(to.namespace.as_deref().unwrap_or("public"));
        let dropped = from
            .parts
            .iter()
            .filter(|part| part.kind == PartKind::Index && !to.has_part(part));
        statements.extend(
            dropped.map(|part| format!("DROP INDEX {namespace}.{}", SQL.quote(&part.name))),
        );
        for (role, privilege) in to
            .grants
            .iter()
            .filter(|grant| !from.grants.contains(grant))
        {
            if roles.contains(role) && PRIVILEGES.contains(&privilege.as_str()) {
                let role = SQL.quote(role);
                statements.push(format!("GRANT {privilege} ON {table} TO {role}"));
                statements.extend(
                    to.namespace
                        .iter()
                        .map(|_| format!("GRANT USAGE ON SCHEMA {namespace} TO {role}")),
                );
                let sequences = from
                    .columns
                    .iter()
                    .filter_map(sequence)
                    .filter(|_| privilege == "INSERT");
                statements.extend(
                    sequences.map(|name| format!("GRANT USAGE ON SEQUENCE {name} TO {role}")),
                );
            }
        }
    }
    let added = to
        .parts
        .iter()
        .filter(|part| !from.has_part(part) && Phase::of(part) == phase);
    statements.extend(added.map(|part| add_part(to, part)));
    Some(statements)
}

pub(super) fn define_sequence(sequence: &Sequence, restart: Option<i64>, roles: &Roles) -> String {
    let (name, owner) = (
        SQL.sequence(sequence),
        owner(sequence.owner.as_ref(), roles),
    );
    let namespace = sequence.namespace.as_deref().map(|name| SQL.quote(name));
    let mut statements = Vec::from_iter(
        namespace
            .iter()
            .map(|name| format!("CREATE SCHEMA IF NOT EXISTS {name} AUTHORIZATION {owner}")),
    );
    let create = format!(
        "BEGIN CREATE SEQUENCE {name}; ALTER SEQUENCE {name} OWNER TO {owner}; EXCEPTION WHEN duplicate_table THEN NULL; END"
    );
    let restart = restart
        .map(|value| format!(" RESTART WITH {value}"))
        .unwrap_or_default();
    statements.extend([
        format!("DO {}", literal(&create)),
        format!(
            "{} INCREMENT BY {}{restart}",
            alter_sequence(&name, sequence.options),
            sequence.increment
        ),
    ]);
    for (role, privilege) in &sequence.grants {
        if roles.contains(role) && ["USAGE", "SELECT", "UPDATE"].contains(&privilege.as_str()) {
            let role = SQL.quote(role);
            statements.push(format!("GRANT {privilege} ON SEQUENCE {name} TO {role}"));
            statements.extend(
                namespace
                    .iter()
                    .map(|name| format!("GRANT USAGE ON SCHEMA {name} TO {role}")),
            );
        }
    }
    statements.join("; ")
}

fn alter_sequence(name: &str, options: SequenceOptions) -> String {
    let SequenceOptions {
        bytes,
        min,
        max,
        start,
        cache,
        cycle,
    } = options;
    let cycle = if cycle { "CYCLE" } else { "NO CYCLE" };
    format!(
        "ALTER SEQUENCE {name} AS int{bytes} MINVALUE {min} MAXVALUE {max} START WITH {start} CACHE {cache} {cycle}"
    )
}

/// Alters a column's sequence, and restarts it if it is unused or would be out of range.
fn set_sequence_options(name: &str, options: SequenceOptions) -> String {
    let (
        alter,
        SequenceOptions {
            min, max, start, ..
        },
    ) = (alter_sequence(name, options), options);
    let block = format!(
        "BEGIN IF (SELECT last_value NOT BETWEEN {min} AND {max} OR last_value < {start} AND NOT is_called FROM {name}) \
        THEN {alter} RESTART; ELSE {alter}; END IF; END"
    );
    format!("DO {}", literal(&block))
}

fn owner(wanted: Option<&String>, roles: &Roles) -> String {
    let known = wanted.filter(|owner| roles.contains(*owner));
    known.map_or_else(|| "CURRENT_USER".to_owned(), |owner| SQL.quote(owner))
}

fn set_default(table: &Table, column: &Column, owner: &str) -> String {
    let (table, name) = (SQL.table(table), SQL.quote(&column.name));
    let Some(default) = &column.default else {
        return format!("ALTER TABLE {table} ALTER {name} DROP DEFAULT");
    };
    let width = if column.kind == Kind::Int {
        &column.data_type
    } else {
        "bigint"
    };
    let create = sequence(column).map(|sequence| {
        let create = format!("CREATE SEQUENCE IF NOT EXISTS {sequence} AS {width}; ");
        match column.has_unowned_sequence {
            true => format!("{create}ALTER SEQUENCE {sequence} OWNER TO {owner}; "),
            false => format!("{create}ALTER SEQUENCE {sequence} OWNER TO {owner}; ALTER SEQUENCE {sequence} OWNED BY {table}.{name}; "),
        }
    });
    format!(
        "{}ALTER TABLE {table} ALTER {name} SET DEFAULT {default}",
        create.unwrap_or_default()
    )
}

fn add_part(table: &Table, part: &Part) -> String {
    let (table, name, definition) = (SQL.table(table), SQL.quote(&part.name), &part.definition);
    match part.kind {
        PartKind::Index => format!("CREATE INDEX {name} ON {table} {definition}"),
        PartKind::UniqueIndex => format!("CREATE UNIQUE INDEX {name} ON {table} {definition}"),
        _ => format!("ALTER TABLE {table} ADD CONSTRAINT {name} {definition}"),
    }
}
