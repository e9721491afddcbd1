//! Deltas: what one snapshot of a replica holds beyond a version vector.
//!
//! A delta is a spool: a JSON header, then one item per record. The delta from the empty vector is
//! the initial copy and the backup.

use std::collections::BTreeMap;
use std::sync::Arc;

use basic_database_types::{Code, Error};
use serde::{Deserialize, Serialize};
use tempfile::SpooledTempFile;

use super::shadow::{prefix, range, table_of};
use super::{Head, Lineage, read_state};
use crate::engine::{Dialect, Engine, HasDialect, Mode, columns};
use crate::error::Result;
use crate::object::Registers;
use crate::record::Record;
use crate::schema::{Schema, table_id};
use crate::spool::{Pages, Spool};
use crate::value::{Value, hash};
use crate::vector::{Dot, Vector};
use crate::{Config, codec};

/// The table id, the dot and the encoded record.
type Item = (u64, Dot, Arc<[u8]>);
type Page = Vec<(u64, (Dot, Record))>;

#[derive(Serialize, Deserialize)]
pub(super) struct Header {
    pub(super) engine: Dialect,
    pub(super) head: Head,
    /// The entries that the requester lacks.
    pub(super) schema: Schema,
    #[serde(default, skip_serializing_if = "Registers::is_empty")]
    pub(super) objects: Registers,
    /// It comes from outside the cluster, so no statement of it may run unchecked.
    #[serde(skip)]
    pub(super) is_foreign: bool,
}

pub(crate) struct Delta {
    pub(super) header: Header,
    items: Pages,
}

/// For each table, a hash of its records and their dots, as of a vector.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Digests {
    pub(crate) vector: Vector,
    pub(crate) tables: BTreeMap<String, (u64, Vector)>,
}

/// Reads the delta from `base`, of one table or all. After an error, the connection must not be used again.
pub(crate) fn export(
    db: &mut dyn Engine,
    config: &Config,
    base: &Vector,
    table: Option<u64>,
) -> Result<SpooledTempFile> {
    let engine = config.url.dialect();
    db.batch(engine.begin(Mode::Read))?;
    let head = Head::read(db, engine)?.head;
    // A peer that has the whole migration may still pull, and so withhold a row that blocks it.
    if head.lineage.is_none()
        || head
            .migrating
            .as_ref()
            .is_some_and(|vector| !base.covers(vector))
    {
        return Err(Error::new(
            Code::Busy,
            "the database is being copied or migrated",
        ));
    }
    let (mut schema, mut objects) = (Schema::new(), Registers::new());
    if !base.covers(&head.schema_dots) {
        schema = read_state(db, engine, "schema")?.0;
        schema.retain(|_, entry| !base.contains(entry.dot));
        objects = read_state(db, engine, "objects")?.0;
        objects.retain(|_, register| !base.contains(register.dot));
    }
    let mut sql = engine.sql(format!(
        "SELECT id, origin, seq, record FROM {}",
        engine.own("shadow")
    ));
    let origins: Vec<_> = head
        .vector
        .dots()
        .filter(|dot| !base.contains(*dot))
        .map(|dot| dot.origin)
        .collect();
    let mut delta = Header {
        schema,
        objects,
        ..Header::new(config, head)
    }
    .start(config)?;
    let mut push = |row: Vec<Value>| {
        let [id, origin, seq, record] = columns(row)?;
        let dot = Dot {
            origin: origin.number()?,
            seq: seq.number()?,
        };
        match table_of(id.bytes()) {
            id if table.is_some_and(|wanted| wanted != id) => Ok(()),
            id => delta.push(&(id, dot, record.bytes())),
        }
    };
    if base.total() == 0 {
        if let Some(table) = table {
            range(sql.push(" WHERE "), "id", &prefix(table), &[]);
        }
        db.stream(&sql.text, &sql.params, &mut push)?;
    } else {
        sql.push(" WHERE origin = ")
            .bind(0)
            .push(" AND seq > ")
            .bind(0);
        for origin in origins {
            db.stream(
                &sql.text,
                &[origin.into(), base.of(origin).into()],
                &mut push,
            )?;
        }
    }
    db.batch("COMMIT")?;
    delta.finish()
}

impl Header {
    pub(super) fn new(config: &Config, head: Head) -> Self {
        Self {
            engine: config.url.dialect(),
            head,
            schema: Schema::new(),
            objects: Registers::new(),
            is_foreign: false,
        }
    }

    /// A delta without records yet.
    pub(super) fn start(&self, config: &Config) -> Result<Spool> {
        let mut delta = Spool::new(&config.directory);
        delta.push(&serde_json::to_vec(self)?)?;
        Ok(delta)
    }

    pub(super) fn changes_schema(&self) -> bool {
        !self.schema.is_empty() || !self.objects.is_empty()
    }
}

impl Delta {
    pub(crate) fn open(file: SpooledTempFile, engine: Dialect) -> Result<Self> {
        let mut items = Pages::new(file)?;
        let json: Vec<u8> = codec::decode(&items.item()?.ok_or_else(codec::corrupt)?)?;
        let header: Header = serde_json::from_slice(&json)?;
        header.head.check_format()?;
        if header.engine != engine {
            let message = format!(
                "the rows come from {}, but this node uses {}",
                header.engine.as_str(),
                engine.as_str()
            );
            return Err(Error::new(Code::Invalid, message)
                .next("use the same database engine on all nodes"));
        }
        if header.schema.iter().any(|(label, entry)| {
            entry
                .table
                .as_ref()
                .is_some_and(|table| table.label() != *label)
        }) {
            return Err(codec::corrupt());
        }
        Ok(Self { header, items })
    }

    pub(crate) fn rewind(self) -> Result<Self> {
        let mut delta = Self::open(self.items.into_file(), self.header.engine)?;
        delta.header = self.header;
        Ok(delta)
    }

    pub(crate) fn term(&self) -> u64 {
        self.header.head.term
    }

    /// The newest term of which it may hold writes.
    pub(crate) fn newest_term(&self) -> u64 {
        self.term().max(self.header.head.merged_term)
    }

    /// Marks it as another cluster's, whose terms mean nothing here.
    pub(crate) fn mark_foreign(&mut self) {
        self.header.is_foreign = true;
        (self.header.head.term, self.header.head.merged_term) = (0, 0);
    }

    pub(crate) fn lineage(&self) -> Option<Lineage> {
        self.header.head.lineage
    }

    /// Raises the priority of the delta's lineage above that of `other`.
    pub(crate) fn outrank(&mut self, other: Option<Lineage>) {
        if let Some((own, other)) = self.header.head.lineage.as_mut().zip(other) {
            own.priority = own.priority.max(other.priority.saturating_add(1));
        }
    }

    /// The next records, each with its table id.
    pub(super) fn page(&mut self) -> Result<Option<Page>> {
        let decode = |(table, dot, record): Item| Ok((table, (dot, codec::decode(&record)?)));
        self.items
            .page()?
            .map(|page| page.into_iter().map(decode).collect())
            .transpose()
    }

    /// Summarises a full delta. Tombstones are not hashed, as nodes collect them at different times.
    pub(crate) fn digests(mut self) -> Result<Digests> {
        let mut found = BTreeMap::<u64, (u64, Vector)>::new();
        while let Some(page) = self.page()? {
            for (table, (dot, record)) in page {
                let (digest, dots) = found.entry(table).or_default();
                dots.insert(dot);
                if !record.instances.is_empty() {
                    *digest ^= u64::from_be_bytes(hash(&codec::encode(&record.instances)));
                }
            }
        }
        let mut digests = Digests {
            vector: self.header.head.vector,
            ..Digests::default()
        };
        for (label, entry) in self
            .header
            .schema
            .into_iter()
            .filter(|(_, entry)| entry.replicated().is_some())
        {
            let mut digest = found.remove(&table_id(&label)).unwrap_or_default();
            digest.1.insert(entry.dot);
            digests.tables.insert(label, digest);
        }
        Ok(digests)
    }
}
