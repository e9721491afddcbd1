//! Reads SQLite's tables from their CREATE statements and the pragmas.

use super::{SQL, Sqlite};
use crate::engine::{Engine, Select, joined};
use crate::error::Result;
use crate::fragment;
use crate::object::Object;
use crate::schema::{
    Catalog, Column, ForeignKey, Local, PREFIX, Part, PartKind, Skip, Table, Trigger, Unique,
};
use crate::value::Value;

pub(super) fn read(db: &mut Sqlite) -> Result<Catalog> {
    let mut catalog = Catalog::default();
    let sql = "SELECT m.name, l.type, m.sql, m.rowid || '/' || m.rootpage FROM sqlite_master m JOIN pragma_table_list l USING (name) \
        WHERE m.type IN ('table', 'view') AND l.type <> 'shadow' AND m.name NOT GLOB 'sqlite_*'";
    for [name, kind, create, storage] in db.select(sql, &[])? {
        let mut table = Table {
            name: name.text(),
            ..Table::default()
        };
        match kind.text().as_str() {
            _ if table.name.starts_with(PREFIX) => continue,
            "view" => {
                catalog.object_names.insert(format!("view {}", table.name));
                continue;
            }
            "virtual" => {
                table.skip = Some(Skip::Feature("virtual tables are not supported".to_owned()));
            }
            _ => {
                columns(db, &mut table, &fragment::uncommented(SQL, &create.text()))?;
                table.wording.0.push(create.text());
                indexes(db, &mut table)?;
                foreign_keys(db, &mut table)?;
            }
        }
        let sql = "SELECT name, sql FROM sqlite_master WHERE type = 'trigger' AND tbl_name = ? COLLATE NOCASE";
        let triggers = db
            .select(sql, &[name])?
            .iter()
            .map(|[name, sql]| Trigger {
                name: name.text(),
                sql: sql.text(),
            })
            .collect();
        catalog.insert(Local {
            table,
            triggers,
            storage: storage.text(),
            ..Local::default()
        });
    }
    let sql = "SELECT type, name, sql FROM sqlite_master WHERE type IN ('view', 'trigger') AND name NOT GLOB '_basic_agent*'";
    for [kind, name, create] in db.select(sql, &[])? {
        let (kind, name) = (kind.text(), name.text());
        let object = Object {
            is_dependent: true,
            create: vec![create.text()],
            drop: format!("DROP {kind} IF EXISTS {}", SQL.quote(&name)),
            name,
            ..Object::default()
        };
        catalog
            .objects
            .insert(format!("{kind} {}", object.name), object);
    }
    Ok(catalog)
}

pub(super) fn options(text: &str) -> String {
    let known = [("ROWID", "WITHOUT ROWID"), ("STRICT", "STRICT")];
    let present = known
        .iter()
        .filter(|(word, _)| text.to_ascii_uppercase().contains(word));
    joined(present, ", ", |(_, option)| (*option).to_owned())
}

fn primary_key(db: &mut Sqlite, table: &str) -> Result<Vec<String>> {
    let rows = db.query(
        "SELECT name FROM pragma_table_info(?) WHERE pk > 0 ORDER BY pk",
        &[table.into()],
    )?;
    Ok(rows.iter().flatten().map(Value::text).collect())
}

fn columns(db: &mut Sqlite, table: &mut Table, create: &str) -> Result<()> {
    let (items, rest) = fragment::list(SQL, create);
    table.options = options(rest);
    table.key = primary_key(db, &table.name)?;
    let sql =
        "SELECT name, lower(type), \"notnull\", dflt_value, hidden FROM pragma_table_xinfo(?)";
    for ([name, data_type, is_required, default, is_hidden], item) in db
        .select(sql, &[table.name.as_str().into()])?
        .iter()
        .zip(&items)
    {
        table.columns.push(Column {
            name: name.text(),
            data_type: data_type.text(),
            definition: fragment::after_name(SQL, item).to_owned(),
            nullable: !is_required.is_true(),
            default: default.optional(),
            computed: is_hidden.is_true(),
            auto: table.key == [name.text()]
                && data_type.text() == "integer"
                && !table.options.contains("ROWID"),
            ..Column::default()
        });
    }
    for item in &items[table.columns.len()..] {
        // A constraint needs no name, so its normalised text serves as one.
        let name = joined(fragment::tokens(SQL, item), " ", |token| {
            token
                .name()
                .map_or_else(|| token.text.to_owned(), |name| name.to_ascii_lowercase())
        });
        table.parts.push(Part {
            name,
            kind: PartKind::Constraint,
            definition: (*item).to_owned(),
        });
    }
    Ok(())
}

fn indexes(db: &mut Sqlite, table: &mut Table) -> Result<()> {
    let sql = "SELECT l.name, l.\"unique\", m.sql FROM pragma_index_list(?) l \
        LEFT JOIN sqlite_master m ON m.name = l.name AND m.type = 'index' ORDER BY 1";
    for [name, is_unique, written] in db.select(sql, &[table.name.as_str().into()])? {
        let create = fragment::uncommented(SQL, &written.text());
        let (terms, rest) = fragment::list(SQL, &create);
        let kind = if is_unique.is_true() {
            PartKind::UniqueIndex
        } else {
            PartKind::Index
        };
        if !terms.is_empty() {
            table.wording.0.push(written.text());
            let definition = format!("({}) {rest}", terms.join(", ")).trim().to_owned();
            table.parts.push(Part {
                name: name.text(),
                kind,
                definition,
            });
        }
        if kind == PartKind::UniqueIndex {
            let columns = db.select(
                "SELECT name, coll FROM pragma_index_xinfo(?) WHERE key",
                &[name],
            )?;
            let term = |(at, [column, collation]): (usize, &[Value; 2])| match column.optional() {
                Some(name) => format!(
                    "{} COLLATE {}",
                    SQL.quote(&name),
                    SQL.quote(&collation.text())
                ),
                None => fragment::unordered(SQL, terms.get(at).unwrap_or(&"NULL")).to_owned(),
            };
            let predicate = (!rest.is_empty()).then(|| fragment::after_name(SQL, rest).to_owned());
            if predicate.is_none() {
                table.offer_key(columns.iter().map(|[column, _]| column.text()).collect());
            }
            table.uniques.push(Unique {
                terms: columns.iter().enumerate().map(term).collect(),
                predicate,
                deferrable: false,
            });
        }
    }
    Ok(())
}

fn foreign_keys(db: &mut Sqlite, table: &mut Table) -> Result<()> {
    let sql = "SELECT k.id, m.name, k.\"from\", k.\"to\" FROM pragma_foreign_key_list(?) k \
        JOIN sqlite_master m ON m.type = 'table' AND m.name = k.\"table\" COLLATE NOCASE ORDER BY k.id, k.seq";
    for rows in db
        .select::<4>(sql, &[table.name.as_str().into()])?
        .chunk_by(|[one, ..], [other, ..]| one == other)
    {
        let [_, parent, _, _] = &rows[0];
        let parent = parent.text();
        let parent_columns = match rows.iter().map(|[.., to]| to.optional()).collect() {
            Some(named) => named,
            None => primary_key(db, &parent)?,
        };
        let columns = rows.iter().map(|[.., from, _]| from.text()).collect();
        table.foreign_keys.push(ForeignKey {
            columns,
            parent,
            parent_columns,
            silent: false,
        });
    }
    Ok(())
}
