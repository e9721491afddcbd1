//! One database as a replica: its persistent state and its transactions.
//!
//! The invariant: a row equals the visible instance of its shadow record, unless the outbox
//! explains the difference. Any other difference is drift, which pauses the replica.
//!
//! The head's `term`, `clocks`, `counters`, `unchecked`, `refilling` and `unlinked_objects`, a table's `history`,
//! and `objects` in a delta's header and in `state` default to zero and empty, because the data of older agents lacks them.
//!
//! A MySQL value whose bytes do not survive conversion to Unicode is stored as its text, U+FFFF and its bytes in
//! hex. The data that an older agent has stored has neither this form, nor histories, nor objects. The first upkeep
//! sets `is_upgraded` in its head. The objects are then
//! published, and the scan adds the bytes.

mod apply;
mod audit;
mod backup;
mod capture;
mod changes;
mod chunks;
mod clashes;
mod conflicts;
mod counters;
mod ddl;
mod deletions;
mod delta;
mod follow;
mod ids;
mod inspect;
mod install;
mod join;
mod keyless;
mod left_out;
mod merge;
mod migrate;
mod node_local;
mod objects;
mod overlap;
mod overwritten;
mod progress;
mod publish;
mod recent;
mod rejoin;
mod replicated;
mod reshape;
mod resolve;
mod restore;
mod rows;
mod saved;
mod shadow;
mod upkeep;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use basic_database_types::{Code, Error};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

pub(crate) use audit::Audit;
pub(crate) use backup::Inventory;
pub(crate) use changes::read_table;
pub use changes::{RowChange, RowChanges, TableCursor};
pub(crate) use delta::{Delta, Digests, export};
pub(crate) use follow::{Policy, WriterTables};
pub use install::{plan, uninstall};
pub(crate) use merge::Merge;
pub(crate) use overwritten::Journal;
pub use overwritten::{Loss, Overwritten};
pub(crate) use recent::Recent;
pub(crate) use rejoin::Former;
pub use resolve::{Conflict, Conflicts, Resolution};

use crate::Config;
use crate::engine::{self, Dialect, Engine, HasDialect, Mode, Select, Sql};
use crate::error::Result;
use crate::record::Stamp;
use crate::schema::{Catalog, Epoch};
use crate::spool::{Pages, Spool};
use crate::value::Value;
use crate::vector::{Dot, Vector};

/// The version of the agent's tables and of deltas.
const FORMAT: u32 = 1;

pub(crate) struct Replica {
    db: Box<dyn Engine>,
    dialect: Dialect,
    config: Arc<Config>,
    pub(crate) policy: Policy,
    /// New for each connection, so that a restored or cloned database never reuses a dot.
    pub(crate) origin: u64,
    /// When the agent's tables were created. A dump or a clone keeps it.
    installation: u64,
    pub(crate) head: Head,
    stored: Stored,
    /// What the cluster has, and what the database has.
    schema: replicated::Replicated,
    objects: objects::Objects,
    pub(crate) catalog: Catalog,
    inspection: inspect::Inspection,
    open: Transaction,
    pub(crate) recent: Arc<Mutex<Recent>>,
    pub(crate) upkeep: upkeep::Upkeep,
    progress: progress::Progress,
}

/// The open transaction.
#[derive(Default)]
struct Transaction {
    /// `None` if there is none.
    mode: Option<Mode>,
    /// Set once it has made a change.
    dot: Option<Dot>,
    written: recent::Written,
    logs: keyless::Logs,
}

/// The head as the database has it.
#[derive(Clone, Default)]
struct Stored {
    head: Head,
    /// Reveals writes by anyone else.
    revision: u64,
}

/// The state that commits with every transaction.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Head {
    format: u32,
    /// `None` until the database has founded or joined a cluster.
    pub(crate) lineage: Option<Lineage>,
    pub(crate) vector: Vector,
    /// The time of each origin's latest stamp within `vector`. It tells which updates were concurrent.
    clocks: Vector,
    /// The newest term whose fenced writer has accepted what this replica holds. Zero after a join.
    pub(crate) term: u64,
    /// The newest term of any delta that it has merged. It may hold acknowledged writes of that term.
    merged_term: u64,
    /// Tombstones up to here may be missing, and up to `collected` this replica has deleted its own.
    low_watermark: Vector,
    collected: Vector,
    /// The next low watermark, and when it was the vector.
    checkpoint: (u64, Vector),
    /// A summary of the schema: its dots, its epochs above zero, and the tables not replicated.
    schema_dots: Vector,
    pub(crate) epochs: BTreeMap<String, Epoch>,
    skipped: BTreeSet<String>,
    /// The vector of a delta whose schema change has been committed in part.
    pub(crate) migrating: Option<Vector>,
    drifted: BTreeSet<String>,
    /// The tables whose rows a migration may have changed, with the differences that are to be captured.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    unchecked: BTreeMap<String, audit::Trust>,
    /// The tables that an unfinished migration fills from the shadow. MySQL may have emptied them for good.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    refilling: BTreeSet<String>,
    /// The objects of a linked cluster.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    unlinked_objects: BTreeSet<String>,
    counters: counters::Counters,
    /// The replica has histories, objects and the bytes of legacy character sets. A stored head may lack it.
    is_upgraded: bool,
}

/// Identifies a history. Databases of different lineages never merge: the lower rank must rejoin.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lineage {
    /// The time and origin of the founding.
    pub(crate) id: (u64, u64),
    /// Raised by `adopt --as-source`.
    pub(crate) priority: u64,
    /// When it received its first row.
    pub(crate) populated: Option<u64>,
}

impl Lineage {
    pub(crate) fn rank(&self) -> impl Ord + use<> {
        (self.priority, self.populated.map(Reverse), Reverse(self.id))
    }
}

impl Head {
    fn read(db: &mut dyn Engine, dialect: Dialect) -> Result<Stored> {
        let (head, revision) = read_state::<Self>(db, dialect, "head")?;
        head.check_format()?;
        Ok(Stored { head, revision })
    }

    fn check_format(&self) -> Result<()> {
        if self.format > FORMAT {
            let message = format!(
                "the replication data has format {}, from a newer agent",
                self.format
            );
            return Err(Error::new(Code::Invalid, message).next("upgrade this agent"));
        }
        Ok(())
    }

    fn epoch(&self, table: &str) -> Epoch {
        self.epochs.get(table).copied().unwrap_or_default()
    }
}

impl Replica {
    /// Connects and reads the state. Changes nothing.
    pub(crate) fn open(config: Arc<Config>) -> Result<Self> {
        let random =
            getrandom::u64().map_err(|error| Error::new(Code::Other, error.to_string()))?;
        let mut replica = Self {
            db: engine::connect(&config.url)?,
            dialect: config.url.dialect(),
            config,
            origin: random >> 11,
            installation: 0,
            head: Head::default(),
            stored: Default::default(),
            policy: Policy::default(),
            schema: Default::default(),
            objects: Default::default(),
            catalog: Catalog::default(),
            inspection: Default::default(),
            open: Transaction::default(),
            recent: Arc::default(),
            upkeep: Default::default(),
            progress: Default::default(),
        };
        replica.reload()?;
        replica.load_progress()?;
        Ok(replica)
    }

    /// The head that the database has now. In a shared database, another agent writes it.
    pub(crate) fn read_head(&mut self) -> Result<Head> {
        match self.db.is_installed()? {
            true => Ok(Head::read(&mut *self.db, self.dialect)?.head),
            false => Ok(Head::default()),
        }
    }

    /// Makes sure that no other agent replicates this database, and that this one may apply.
    pub(crate) fn claim(&mut self) -> Result<()> {
        if !self.db.lock()? {
            let message = format!(
                "another running agent uses the same database, {}",
                self.config.url
            );
            return Err(Error::new(Code::SameDatabase, message));
        }
        self.read_catalog()?;
        self.transaction(Mode::Apply, |_| Ok(()))
    }

    /// Updates the tables that an older agent has stored. Most databases work without it, so the next connection may retry.
    pub(crate) fn upgrade_installation(&mut self) {
        if self.head.lineage.is_some() {
            for statement in self.db.complete_install() {
                if let Err(error) = self.db.batch(&statement) {
                    tracing::warn!(%error, "could not update the agent's tables");
                }
            }
        }
    }

    /// Whether the outbox has entries. Fails if the database is no longer the one that was opened.
    pub(crate) fn has_changes(&mut self) -> Result<bool> {
        let (outbox, state) = (self.dialect.own("outbox"), self.dialect.own("state"));
        let sql = format!(
            "SELECT revision, (SELECT event FROM {outbox} LIMIT 1) FROM {state} WHERE name = 'head'"
        );
        match self.db.select_one(&sql, &[]) {
            Ok([revision, event]) if revision == self.stored.revision.into() => {
                self.inspection.rowids_are_stable |= event == Value::Null;
                Ok(event != Value::Null)
            }
            Err(error) if error.code != Code::Other => Err(error),
            _ => Err(replaced()),
        }
    }

    /// Declares that what this replica holds is the state in which `term` begins.
    pub(crate) fn begin_term(&mut self, term: u64) -> Result<()> {
        self.transaction(Mode::Apply, |this| {
            this.head.term = term;
            Ok(())
        })
    }

    /// Upgrades a head that an older agent has stored.
    pub(crate) fn note_upgraded(&mut self) -> Result<()> {
        if self.head.is_upgraded {
            return Ok(());
        }
        self.transaction(Mode::Capture, |this| {
            (this.head.is_upgraded, this.inspection.is_current) = (true, false);
            Ok(())
        })
    }

    fn reload(&mut self) -> Result<()> {
        (self.stored, self.schema.entries, self.objects.registers) = Default::default();
        if self.db.is_installed()? {
            self.stored = Head::read(&mut *self.db, self.dialect)?;
            (self.schema.entries, self.installation) =
                read_state(&mut *self.db, self.dialect, "schema")?;
            self.objects.registers = read_state(&mut *self.db, self.dialect, "objects")?.0;
        }
        self.head = self.stored.head.clone();
        *self.recent.lock() = Recent::default();
        (self.inspection.is_current, self.upkeep.conflict_count) = (false, None);
        self.inspection.rowids_are_stable = false;
        self.schema.index();
        Ok(())
    }

    /// Runs `work` in a transaction. After a failure, the state is again what the database holds.
    fn transaction<T>(
        &mut self,
        mode: Mode,
        work: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let result = self.begin(mode).and_then(|()| work(self));
        let error = match result.and_then(|value| self.commit().map(|()| value)) {
            Ok(value) => return Ok(value),
            Err(error) if error.code == Code::Connection => return Err(error),
            Err(error) => error,
        };
        if self.rollback().is_err() {
            return Err(Error {
                code: Code::Connection,
                ..error
            });
        }
        if let (Code::Drift, Some(table)) = (error.code, &error.table) {
            self.head.drifted.insert(table.clone());
            self.save_head()?;
        }
        Err(error)
    }

    fn begin(&mut self, mode: Mode) -> Result<()> {
        self.open = Transaction {
            mode: Some(mode),
            ..Transaction::default()
        };
        self.db.batch(self.dialect.begin(mode))
    }

    fn commit(&mut self) -> Result<()> {
        let before = self.stored.clone();
        self.save_head()?;
        self.open.mode = None;
        self.db
            .batch("COMMIT")
            .inspect_err(|_| self.stored = before.clone())?;
        self.recent.lock().commit(
            before.head,
            std::mem::take(&mut self.open.written),
            &self.head,
        );
        Ok(())
    }

    fn rollback(&mut self) -> Result<()> {
        if self.open.mode.take() == Some(Mode::Apply) {
            // The catalog may show DDL that is about to be undone.
            self.inspection.fingerprint.clear();
        }
        // SQLite may have rolled back by itself. A broken connection fails in `reload`.
        let _ = self.db.batch("ROLLBACK");
        let revision = self.stored.revision;
        // What a database held before it lost the agent's tables is needed to join again.
        let is_intact = self.stored.head.lineage.is_none() || self.db.is_installed() == Ok(true);
        if is_intact && self.reload().is_ok() && self.stored.revision == revision {
            Ok(())
        } else {
            Err(replaced())
        }
    }

    fn save_head(&mut self) -> Result<()> {
        if self.head == self.stored.head {
            return Ok(());
        }
        self.head.format = FORMAT;
        let mut sql = self.dialect.sql(format!(
            "UPDATE {} SET revision = revision + 1, content = ",
            self.dialect.own("state")
        ));
        sql.bind(Value::blob(&serde_json::to_vec(&self.head)?));
        if self.db.execute(
            sql.push(" WHERE name = 'head' AND revision = ")
                .bind(self.stored.revision),
        )? != 1
        {
            return Err(replaced());
        }
        self.stored = Stored {
            head: self.head.clone(),
            revision: self.stored.revision + 1,
        };
        Ok(())
    }

    fn save_schema(&mut self) -> Result<()> {
        self.head.skipped.clear();
        for (label, entry) in &self.schema.entries {
            self.head.schema_dots.insert(entry.dot);
            if entry.epoch != Epoch::default() {
                self.head.epochs.insert(label.clone(), entry.epoch);
            }
            if entry.table.is_some() && entry.replicated().is_none() {
                self.head.skipped.insert(label.clone());
            }
        }
        for register in self.objects.registers.values() {
            self.head.schema_dots.insert(register.dot);
        }
        self.schema.index();
        let mut sql = self.dialect.sql(format!(
            "UPDATE {} SET content = ",
            self.dialect.own("state")
        ));
        sql.bind(Value::blob(&serde_json::to_vec(&self.schema.entries)?));
        self.db.execute(sql.push(" WHERE name = 'schema'"))?;
        let objects = Value::blob(&serde_json::to_vec(&self.objects.registers)?);
        self.shadow().upsert(
            "state",
            "name",
            &["content"],
            &[vec!["objects".into(), 0.into(), objects]],
        )
    }

    /// The dot of the open transaction.
    fn dot(&mut self) -> Dot {
        let next = Dot {
            origin: self.origin,
            seq: self.head.vector.of(self.origin) + 1,
        };
        let dot = *self.open.dot.get_or_insert(next);
        self.head.vector.insert(dot);
        dot
    }

    /// A stamp after those of this origin's earlier transactions.
    fn stamp(&self, micros: u64) -> Stamp {
        Stamp {
            micros: micros.max(self.stored.head.clocks.of(self.origin) + 1),
            origin: self.origin,
        }
    }

    fn spool(&self) -> Spool {
        Spool::new(&self.config.directory)
    }

    /// The result of a query of any size.
    fn spooled(&mut self, sql: &Sql) -> Result<Pages> {
        let mut rows = self.spool();
        self.db
            .stream(&sql.text, &sql.params, &mut |row| rows.push(&row))?;
        rows.pages()
    }
}

fn grouped<K: Ord, T>(items: impl IntoIterator<Item = (K, T)>) -> BTreeMap<K, Vec<T>> {
    let mut groups = BTreeMap::<K, Vec<T>>::new();
    for (key, item) in items {
        groups.entry(key).or_default().push(item);
    }
    groups
}

fn read_state<T: Default + serde::de::DeserializeOwned>(
    db: &mut dyn Engine,
    dialect: Dialect,
    name: &str,
) -> Result<(T, u64)> {
    let sql = format!(
        "SELECT content, revision FROM {} WHERE name = '{name}'",
        dialect.own("state")
    );
    match db.select(&sql, &[])?.first() {
        Some([content, revision]) => {
            Ok((serde_json::from_slice(content.bytes())?, revision.number()?))
        }
        None => Ok(Default::default()),
    }
}

fn replaced() -> Error {
    Error::new(
        Code::Connection,
        "the database was wiped, replaced, or written by another agent",
    )
}

fn now_micros() -> u64 {
    let since = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
}
