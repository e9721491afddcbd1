//! The configuration file: read with a limit, parsed as TOML, every entry with its line and column.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use toml_edit::{Document, Item, Table, TableLike};

use super::family::Family;
use super::layer::{self, Layer};
use super::origin::Origin;
use super::problem::{Fault, FileError};
use super::schema;
use super::suggestion::Hint;
use super::value::{self, Raw, ValueError};

/// Maximum file size in bytes; real files have a few thousand.
const FILE_MAX: u64 = 1024 * 1024;

/// Reads a file. Errors are recorded as the layer's problems.
pub(super) fn read(path: &Path) -> Layer {
    let mut layer = Layer::default();
    match read_bytes(path) {
        Ok(bytes) => parse(path, &bytes, &mut layer),
        Err(error) => {
            let origin = Origin::WholeFile {
                path: path.to_owned(),
            };
            layer.refuse(origin, None, Fault::File(error));
        }
    }
    layer
}

fn read_bytes(path: &Path) -> Result<Vec<u8>, FileError> {
    let file = File::open(path).map_err(FileError::of_io)?;
    let metadata = file.metadata().map_err(FileError::of_io)?;
    if metadata.is_dir() {
        return Err(FileError::Directory);
    }
    // Limit the read rather than checking the length, which a pipe does not have.
    let mut bytes = Vec::new();
    file.take(FILE_MAX + 1)
        .read_to_end(&mut bytes)
        .map_err(FileError::of_io)?;
    if bytes.len() as u64 > FILE_MAX {
        return Err(FileError::TooLarge);
    }
    Ok(bytes)
}

impl FileError {
    fn of_io(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::NotFound => Self::NotFound,
            io::ErrorKind::IsADirectory => Self::Directory,
            _ => Self::Unreadable {
                cause: error.to_string(),
            },
        }
    }
}

/// Parses the bytes of a file into `layer`.
pub(super) fn parse(path: &Path, bytes: &[u8], layer: &mut Layer) {
    let line_index = LineIndex::new(path, bytes);
    let text = match std::str::from_utf8(bytes) {
        Ok(text) => text,
        Err(error) => {
            let origin = line_index.origin(error.valid_up_to());
            return layer.refuse(origin, None, Fault::File(FileError::NotUtf8));
        }
    };
    match Document::parse(text) {
        Ok(document) => {
            for (name, item) in document.as_table() {
                read_table(document.as_table(), name, item, &line_index, layer);
            }
        }
        Err(error) => {
            let offset = error.span().map_or(0, |span| span.start);
            let origin = line_index.origin(offset);
            let number = text.bytes().take(offset).filter(|b| *b == b'\n').count();
            let line = text
                .trim_start_matches('\u{feff}')
                .lines()
                .nth(number)
                .unwrap_or_default();
            layer.refuse(
                origin,
                None,
                Fault::Syntax {
                    message: format!("{}{}", error.message(), value::space_hint(line)),
                },
            );
        }
    }
}

fn read_table(
    root: &Table,
    name: &str,
    item: &Item,
    line_index: &LineIndex<'_>,
    layer: &mut Layer,
) {
    let family = schema::family(name);
    let is_known = family.is_some() || schema::tables().contains(&name);
    let Some(table) = item.as_table_like().filter(|_| is_known) else {
        let (subject, fault) = if is_known {
            (
                format!("[{name}]"),
                Fault::NotATable {
                    found: item_type_name(item),
                },
            )
        } else if item.is_value() && !item.is_inline_table() {
            (
                name.to_owned(),
                Fault::KeyOutsideTable {
                    hint: layer::homeless_key_hint(name),
                },
            )
        } else {
            (
                format!("[{name}]"),
                Fault::UnknownTable {
                    hint: layer::table_hint(name),
                },
            )
        };
        return layer.refuse(
            line_index.origin_of_key(root, name, item),
            Some(subject),
            fault,
        );
    };
    if let Some(family) = family {
        if table.len() > family.tables_max {
            let fault = ValueError::TooMany {
                count: table.len(),
                max: family.tables_max,
            };
            let origin = line_index.origin_of_key(root, name, item);
            layer.refuse(origin, Some(format!("[{name}]")), fault.into());
        }
        for (name, item) in table.iter() {
            read_named_table(family, table, name, item, line_index, layer);
        }
        return;
    }
    for (key, item) in table.iter() {
        let origin = line_index.origin_of_value(table, key, item);
        // An item lacks a value only after being removed from its table, which the parser never
        // does.
        if let Ok(value) = item.clone().into_value() {
            layer.assign(name, key, Raw::Toml(value), origin);
        }
    }
}

fn read_named_table(
    family: &Family,
    tables: &dyn TableLike,
    name: &str,
    item: &Item,
    line_index: &LineIndex<'_>,
    layer: &mut Layer,
) {
    let origin = line_index.origin_of_key(tables, name, item);
    let Some(table) = item.as_table_like() else {
        let (subject, fault) = if let Some(key) = family.key(name) {
            // A key directly in the family's table does not say which named table it belongs to.
            let hint = Hint::Nearest(key.id().to_string());
            (
                format!("[{}] {name}", family.name),
                Fault::UnknownKey { hint },
            )
        } else {
            let found = item_type_name(item);
            (family.header(name), Fault::NotATable { found })
        };
        return layer.refuse(origin, Some(subject), fault);
    };
    if let Err(fault) = (family.check_name)(name) {
        layer.refuse(origin, Some(format!("[{}]", family.name)), fault);
    }
    layer.add_table(family, name);
    for (key, item) in table.iter() {
        let origin = line_index.origin_of_value(table, key, item);
        layer.assign_to_table((family, name), key, item, origin);
    }
}

fn item_type_name(item: &Item) -> &'static str {
    match item {
        Item::Value(value) => value::type_name(value),
        Item::ArrayOfTables(_) => "an array of tables",
        Item::Table(_) | Item::None => "a table",
    }
}

/// Converts byte offsets in a file to lines and columns.
struct LineIndex<'a> {
    path: PathBuf,
    bytes: &'a [u8],
    line_starts: Vec<usize>,
}

impl<'a> LineIndex<'a> {
    fn new(path: &Path, bytes: &'a [u8]) -> Self {
        let after_breaks = bytes
            .iter()
            .enumerate()
            .filter(|(_, b)| **b == b'\n')
            .map(|(i, _)| i + 1);
        let line_starts = std::iter::once(0).chain(after_breaks).collect();
        Self {
            path: path.to_owned(),
            bytes,
            line_starts,
        }
    }

    fn origin(&self, offset: usize) -> Origin {
        let offset = offset.min(self.bytes.len());
        let line = self.line_starts.partition_point(|start| *start <= offset);
        let start = self
            .line_starts
            .get(line.wrapping_sub(1))
            .copied()
            .unwrap_or(0);
        let before = self.bytes.get(start..offset).unwrap_or_default();
        // Every character has exactly one byte that is not a continuation byte.
        let column = before
            .iter()
            .filter(|b| **b & 0b1100_0000 != 0b1000_0000)
            .count()
            + 1;
        Origin::File {
            path: self.path.clone(),
            line,
            column,
        }
    }

    fn origin_of_value(&self, table: &dyn TableLike, name: &str, item: &Item) -> Origin {
        let key = table.key(name).and_then(|key| key.span());
        self.origin(key.or(item.span()).map_or(0, |span| span.start))
    }

    fn origin_of_key(&self, table: &dyn TableLike, name: &str, item: &Item) -> Origin {
        // Prefer the table's own header, because its key may first occur in another header, such as
        // [node.labels].
        let header = item.as_table().and_then(Table::span);
        let key = table.key(name).and_then(|key| key.span());
        self.origin(header.or(key).map_or(0, |span| span.start))
    }
}
