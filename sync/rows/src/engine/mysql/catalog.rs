//! Reads MySQL's tables from `SHOW CREATE TABLE` and `information_schema`.

use std::collections::BTreeMap;

use basic_database_types::{Code, Error};

use super::{Mysql, SQL, literals, objects};
use crate::engine::{Engine, Select, joined};
use crate::error::Result;
use crate::fragment::{self, Class, Token};
use crate::schema::{
    Catalog, Column, ForeignKey, Kind, Local, PREFIX, Part, PartKind, Sequence, SequenceOptions,
    Skip, Table, Unique,
};
use crate::value::Value;

const COLUMNS: &str = "SELECT column_name, data_type, column_type, collation_name, is_nullable, column_default, \
    extra, generation_expression FROM information_schema.columns \
    WHERE table_schema = DATABASE() AND table_name = ? ORDER BY ordinal_position";

pub(super) fn fingerprint(db: &mut Mysql) -> Result<String> {
    let flags = db.query("SELECT @@global.read_only, @@global.innodb_read_only", &[])?;
    if flags
        .iter()
        .flatten()
        .any(|flag| !matches!(flag.text().as_str(), "0" | "OFF"))
    {
        return Err(Error::new(Code::ReadOnly, "the database is read-only"));
    }
    Ok(format!(
        "{:?}{:?}{}",
        definitions(db)?,
        storage(db)?,
        objects::fingerprint(db)?
    ))
}

pub(super) fn read(db: &mut Mysql) -> Result<Catalog> {
    let mut catalog = Catalog::default();
    let (storage, triggers) = (storage(db)?, objects::triggers(db)?);
    for (name, definition) in definitions(db)? {
        let Some(definition) = definition else {
            objects::read_view(db, name, &mut catalog)?;
            continue;
        };
        if definition.starts_with("CREATE SEQUENCE") {
            catalog.object_names.insert(format!("sequence {name}"));
            catalog
                .sequences
                .insert(name.clone(), sequence(name, &definition));
            continue;
        }
        let columns = db.list(COLUMNS, &[name.as_str().into()])?;
        let storage = storage.get(&folded(&name)).cloned().unwrap_or_default();
        let mut local = Local {
            table: table(name, &definition, &columns),
            storage,
            ..Local::default()
        };
        objects::read_triggers(db, &triggers, &mut local, &mut catalog)?;
        literals::restore(db, &mut local)?;
        catalog.insert(local);
    }
    db.is_encrypted =
        db.is_installed()? && encryption(&show_create(db, "_basic_agent_shadow")?).is_some();
    objects::read_routines(db, &mut catalog)?;
    Ok(catalog)
}

/// The table options that are copied. Others can name files or remote servers.
pub(super) fn options(text: &str) -> String {
    let any = |token: &Token<'_>, words: &[&str]| words.iter().any(|word| token.is(word));
    let tokens = fragment::tokens(SQL, text);
    let copied = tokens.windows(3).filter(|option| {
        let known = any(&option[0], &["charset", "collate", "row_format", "comment"])
            || option[0].is("engine") && any(&option[2], &["innodb", "myisam", "aria", "memory"]);
        known
            && option[1].is("=")
            && option[1].depth == 0
            && matches!(option[2].class, Class::Word | Class::String)
    });
    let copied = copied.map(|option| format!("{}={}", option[0].text, option[2].text));
    joined(copied.chain(encryption(text)), " ", String::from)
}

/// The table options that encrypt a table, if it has them.
pub(super) fn encryption(text: &str) -> Option<String> {
    let tokens = fragment::tokens(SQL, text);
    let value = |name: &str| {
        let is_named = |option: &&[Token<'_>]| {
            option[0]
                .name()
                .is_some_and(|own| own.eq_ignore_ascii_case(name))
                && option[1].is("=")
        };
        Some(
            tokens.windows(3).find(is_named)?[2]
                .text
                .trim_matches('\'')
                .to_ascii_uppercase(),
        )
    };
    if value("encryption").is_some_and(|value| value == "Y") {
        return Some("ENCRYPTION='Y'".to_owned());
    }
    value("encrypted").filter(|value| value == "YES")?;
    let key = value("encryption_key_id").and_then(|id| id.parse::<u32>().ok());
    let key = key.map(|id| format!(" ENCRYPTION_KEY_ID={id}"));
    Some(format!("ENCRYPTED=YES{}", key.unwrap_or_default()))
}

pub(super) fn show_create(db: &mut Mysql, table: &str) -> Result<String> {
    let sql = format!("SHOW CREATE TABLE {}", SQL.quote(table));
    let [_, create] = db.select_one(&sql, &[])?;
    Ok(create.text())
}

/// The CREATE statement of each table and sequence, without its id counter. A view has none.
fn definitions(db: &mut Mysql) -> Result<BTreeMap<String, Option<String>>> {
    let mut found = BTreeMap::new();
    for [name, kind] in db.list("SHOW FULL TABLES", &[])? {
        let (name, kind) = (name.text(), kind.text());
        if kind == "VIEW" {
            found.insert(name, None);
        } else if kind == "SEQUENCE" {
            let [_, create] =
                db.select_one(&format!("SHOW CREATE SEQUENCE {}", SQL.quote(&name)), &[])?;
            found.insert(name, Some(create.text()));
        } else if !name.starts_with(PREFIX) {
            let mut text = show_create(db, &name)?;
            if let Some(end) = text.rfind("\n) ENGINE=")
                && let Some((before, after)) = text[end..].split_once(" AUTO_INCREMENT=")
            {
                text = [
                    &text[..end],
                    before,
                    after.trim_start_matches(|c: char| c.is_ascii_digit()),
                ]
                .concat();
            }
            found.insert(name, Some(text));
        }
    }
    Ok(found)
}

/// InnoDB's ids of each table and its partitions, by [`folded`] name. Without the PROCESS privilege,
/// only the background scan notices a TRUNCATE.
fn storage(db: &mut Mysql) -> Result<BTreeMap<String, String>> {
    let sql = format!(
        "SELECT name, table_id, DATABASE() FROM information_schema.{} \
        WHERE name LIKE CONCAT(REGEXP_REPLACE(DATABASE(), '[^A-Za-z0-9_]', '%'), '/%') ORDER BY 2",
        if db.mariadb {
            "innodb_sys_tables"
        } else {
            "innodb_tables"
        }
    );
    let rows = match db.select(&sql, &[]) {
        Err(error) if error.code == Code::Privilege => Vec::new(),
        rows => rows?,
    };
    let mut found = BTreeMap::<_, String>::new();
    for [path, id, database] in rows {
        let path = path.text();
        // The partition follows a `#`.
        let mut names = path
            .split(['/', '#'])
            .map(|name| folded(&from_file_name(name)));
        if names.next() == Some(folded(&database.text())) {
            let ids = found.entry(names.next().unwrap_or_default()).or_default();
            ids.extend([if ids.is_empty() { "" } else { "," }, &id.text()]);
        }
    }
    Ok(found)
}

/// InnoDB writes other characters as `@` and four hex digits, and some letters as `@` and a code of
/// two characters. Those letters become U+FFFD.
fn from_file_name(mut rest: &str) -> String {
    let mut name = String::new();
    while let Some((plain, code)) = rest.split_once('@') {
        let number = code
            .get(..4)
            .and_then(|hex| u32::from_str_radix(hex, 16).ok());
        name.push_str(plain);
        name.push(
            number
                .and_then(char::from_u32)
                .unwrap_or(char::REPLACEMENT_CHARACTER),
        );
        rest = code.get(number.map_or(2, |_| 4)..).unwrap_or_default();
    }
    name + rest
}

/// A name without the characters that [`from_file_name`] may lose.
fn folded(name: &str) -> String {
    name.replace(|c| matches!(c, '\u{80}'..'\u{3000}' | '\u{ff00}'..), "?")
}

/// `None` if its numbers exceed 64 bits, or follow the server's id stride.
fn sequence(name: String, definition: &str) -> Option<Sequence> {
    let options = &definition[definition.find(&SQL.quote(&name))? + SQL.quote(&name).len()..];
    let number = |option: &str| {
        options
            .split_once(option)?
            .1
            .split(' ')
            .next()?
            .parse()
            .ok()
    };
    Some(Sequence {
        increment: number(" increment by ").filter(|increment| *increment != 0)?,
        options: SequenceOptions {
            bytes: 8,
            min: number(" minvalue ")?,
            max: number(" maxvalue ")?,
            start: number(" start with ")?,
            cache: number(" cache ").unwrap_or(0),
            cycle: options.contains(" cycle"),
        },
        name,
        ..Sequence::default()
    })
}

fn table(name: String, definition: &str, columns: &[[Value; 8]]) -> Table {
    let definition = fragment::uncommented(SQL, definition);
    let (items, rest) = fragment::list(SQL, &definition);
    let mut table = Table {
        name,
        options: options(rest),
        ..Table::default()
    };
    for (row, item) in columns.iter().zip(&items) {
        let [
            name,
            family,
            data_type,
            collation,
            nullable,
            default,
            extra,
            expression,
        ] = row;
        let (name, kind) = (name.text(), kind(&family.text()));
        if kind.is_none() {
            table.skip = Some(Skip::ColumnType(format!(
                "column {name} has the unsupported type {}",
                data_type.text()
            )));
        }
        let collation = collation.optional().map(|name| format!(" COLLATE {name}"));
        table.columns.push(Column {
            name,
            kind: kind.unwrap_or_default(),
            data_type: fragment::uncommented(SQL, &data_type.text())
                + &collation.unwrap_or_default(),
            definition: fragment::after_name(SQL, item).to_owned(),
            nullable: nullable.text() == "YES",
            // Only compared, never executed. MySQL prints it unquoted, which is no valid fragment.
            default: default.optional().map(hex::encode),
            auto: extra.text().contains("auto_increment"),
            computed: !expression.bytes().is_empty(),
            ..Column::default()
        });
    }
    items
        .iter()
        .skip(columns.len())
        .for_each(|item| add_part(&mut table, item));
    if let Some(column) = table
        .key_columns()
        .iter()
        .find(|column| column.kind == Kind::Real)
    {
        table.skip = Some(Skip::ColumnType(format!(
            "key column {} has the inexact type {}",
            column.name, column.data_type
        )));
    }
    if rest.contains("WITH SYSTEM VERSIONING") {
        table.skip = Some(Skip::Feature(
            "system-versioned tables are not supported".to_owned(),
        ));
    } else if let Some(engine) = rest
        .split(' ')
        .next()
        .filter(|engine| *engine != "ENGINE=InnoDB")
    {
        table.skip = Some(Skip::Feature(format!(
            "it is not transactional ({engine}); convert it to InnoDB"
        )));
    }
    table
}

fn add_part(table: &mut Table, item: &str) {
    let tokens = fragment::tokens(SQL, item);
    let has = |word| {
        tokens
            .iter()
            .any(|token| token.depth == 0 && token.is(word))
    };
    let identifiers = tokens
        .iter()
        .filter(|token| token.depth == 0 && token.class == Class::Identifier);
    let identifiers: Vec<_> = identifiers.filter_map(Token::name).collect();
    let (terms, rest) = fragment::list(SQL, item);
    let names = |terms: &[&str]| -> Vec<String> {
        let name = |term| fragment::tokens(SQL, term).first().and_then(Token::name);
        terms
            .iter()
            .map(|term| name(*term).unwrap_or_default())
            .collect()
    };
    let kind = if has("foreign") {
        table.foreign_keys.push(ForeignKey {
            columns: names(&terms),
            parent: joined(identifiers.iter().skip(1), ".", String::clone),
            parent_columns: names(&fragment::list(SQL, rest).0),
            silent: has("cascade") || has("set"),
        });
        PartKind::ForeignKey
    } else if has("primary") || has("unique") {
        // The primary key is listed first.
        table.offer_key(names(&terms));
        let term = |term: &&str| match fragment::tokens(SQL, term).as_slice() {
            [column, open, length, ..] if column.class == Class::Identifier && open.is("(") => {
                format!("LEFT({}, {})", column.text, length.text)
            }
            _ => fragment::unordered(SQL, term).to_owned(),
        };
        table.uniques.push(Unique {
            terms: terms.iter().map(term).collect(),
            ..Unique::default()
        });
        PartKind::UniqueIndex
    } else if has("key") {
        PartKind::Index
    } else {
        PartKind::Constraint
    };
    let name = identifiers
        .first()
        .map_or("PRIMARY", String::as_str)
        .to_owned();
    table.parts.push(Part {
        name,
        kind,
        definition: item.to_owned(),
    });
}

fn kind(data_type: &str) -> Option<Kind> {
    Some(match data_type {
        "tinyint" | "smallint" | "mediumint" | "int" | "bigint" | "year" => Kind::Int,
        "float" | "double" => Kind::Real,
        "char" | "varchar" | "tinytext" | "text" | "mediumtext" | "longtext" => Kind::Text,
        "binary" | "varbinary" | "tinyblob" | "blob" | "mediumblob" | "longblob" => Kind::Blob,
        "date" | "time" | "datetime" | "uuid" | "inet4" | "inet6" => Kind::Printed,
        "timestamp" => Kind::Timestamp,
        "decimal" => Kind::Decimal,
        "bit" => Kind::Bit,
        "enum" | "set" => Kind::Enum,
        "json" => Kind::Json,
        _ => return None,
    })
}
