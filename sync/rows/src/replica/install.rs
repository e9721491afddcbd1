//! Installing and removing the agent's tables and triggers.

use std::collections::BTreeSet;
use std::sync::Arc;

use basic_database_types::{Error, Outcome, Plan};

use super::{Replica, now_micros};
use crate::engine::HasDialect;
use crate::error::Result;
use crate::schema::{Local, PREFIX};
use crate::value::Value;
use crate::{Config, ID_STRIDE};

const ADVICE_NAMES_MAX: usize = 8;

/// Examines a database and changes nothing. Blocks. Unless this node's agent is `running`, it also
/// checks that no other agent uses the database.
///
/// # Errors
/// If the database cannot be read.
pub fn plan(config: Arc<Config>, running: bool) -> Result<Plan> {
    let (database, shared) = (config.url.to_string(), config.shared);
    if config.url.dialect().is_embedded() && !std::fs::exists(&config.url.name)? {
        let error = Error::new(
            basic_database_types::Code::NotFound,
            format!("{database} does not exist yet"),
        );
        return Err(error.next("check the path; the agent creates the file when it starts"));
    }
    let mut replica = Replica::open(config)?;
    let Config {
        require_majority,
        id_stride,
        writes_anywhere,
        ..
    } = *replica.config;
    replica.policy.is_fenced = (require_majority || !id_stride) && !writes_anywhere && !shared;
    replica.read_catalog()?;
    let tables: Vec<_> = replica.catalog.replicable().cloned().collect();
    let (mut statements, mut problems) = (replica.db.install(), replica.problems());
    statements.extend(replica.db.complete_install());
    statements.extend(tables.iter().flat_map(|table| replica.db.triggers(table)));
    if !shared {
        let step = if replica.config.id_stride {
            ID_STRIDE
        } else {
            1
        };
        match replica
            .db
            .stride(&tables.iter().collect::<Vec<_>>(), step, 1)
        {
            Ok(stride) => statements.extend(stride.unwrap_or_default()),
            Err(error) => problems.push(error),
        }
        problems.extend(advice(&replica));
        if !running {
            problems.extend(replica.claim().err());
        }
    }
    let tables = tables.iter().map(|table| table.label()).collect();
    Ok(Plan {
        database,
        installed: replica.db.is_installed()?,
        tables,
        grants: replica.db.grants(),
        statements,
        problems,
    })
}

/// Recommends the engine's own replication for a schema with parts that rows do not carry.
fn advice(replica: &Replica) -> Option<Error> {
    let problems = replica.problems().into_iter();
    let tables = problems.filter(|problem| problem.code != basic_database_types::Code::Advice);
    let tables = tables.filter_map(|problem| Some(format!("table {}", problem.table?)));
    let missed: Vec<_> = tables
        .chain(
            replica
                .catalog
                .object_names
                .iter()
                .filter(|name| name.starts_with("sequence "))
                .cloned(),
        )
        .collect();
    if missed.is_empty() || replica.dialect.is_embedded() {
        return None;
    }
    let mut names = missed[..missed.len().min(ADVICE_NAMES_MAX)].join(", ");
    if missed.len() > ADVICE_NAMES_MAX {
        names += &format!(" and {} more", missed.len() - ADVICE_NAMES_MAX);
    }
    let message = format!("topology \"per-node\" would miss {names}");
    let next = "set [database] topology = \"primary\", which copies the whole database exactly";
    Some(Error::new(basic_database_types::Code::Advice, message).next(next))
}

/// Removes everything that the agent installed, while the agent is stopped. Blocks.
///
/// # Errors
/// If the database cannot be changed, or an agent is using it.
pub fn uninstall(config: Arc<Config>) -> Result<Outcome> {
    config.create_directory()?;
    let mut replica = Replica::open(config)?;
    if !replica.config.shared {
        replica.claim()?;
    }
    replica.uninstall()
}

impl Replica {
    /// Replaces any earlier installation with empty tables.
    pub(super) fn install(&mut self) -> Result<()> {
        self.remove()?;
        self.progress = Default::default();
        self.ddl(&[self.db.install(), self.db.complete_install()].concat())?;
        let rows = ["head", "schema"]
            .map(|name| vec![name.into(), now_micros().into(), Value::blob(b"{}")]);
        self.db.execute(
            self.dialect
                .sql(format!("INSERT INTO {} ", self.dialect.own("state")))
                .rows(&rows),
        )?;
        self.reload()?;
        self.read_catalog()
    }

    /// Removes an installation that has lost a table, so that the application can write again.
    /// Returns whether there was one.
    pub(crate) fn remove_remnants(&mut self) -> Result<bool> {
        if self.db.is_installed()? || !self.catalog.tables.values().any(Local::is_captured) {
            return Ok(false);
        }
        tracing::warn!("one of the agent's tables was dropped; the database must join again");
        self.remove().map(|_| true)
    }

    pub(crate) fn uninstall_if_installed(&mut self) -> Result<()> {
        if self.db.is_installed()? {
            self.uninstall()?;
        }
        Ok(())
    }

    pub(crate) fn uninstall(&mut self) -> Result<Outcome> {
        let outcome = self.remove()?;
        if !self.config.shared {
            self.remove_stride()?;
        }
        Ok(outcome)
    }

    /// The triggers go first, because the application's writes would fail without the outbox.
    fn remove(&mut self) -> Result<Outcome> {
        self.read_catalog()?;
        let tables: BTreeSet<_> = self
            .schema
            .tables
            .values()
            .map(|table| table.label())
            .collect();
        let saved = self.save_tables(&tables, false)?;
        let triggers = self
            .catalog
            .tables
            .values()
            .flat_map(|local| self.drop_triggers(local));
        self.ddl(&triggers.chain(self.dialect.uninstall()).collect::<Vec<_>>())?;
        self.reload()?;
        Ok(Outcome { tables, saved })
    }

    /// Gives a table exactly the capture triggers that it needs.
    pub(super) fn trigger_statements(&self, local: &Local) -> Vec<String> {
        let (table, mut statements) = (&local.table, self.drop_triggers(local));
        if table.skip.is_none() {
            // A table that was renamed away still has triggers of these names.
            statements.extend(
                ["insert", "update", "delete"]
                    .map(|event| self.dialect.drop_trigger(table, &table.trigger(event))),
            );
            statements.extend(self.db.triggers(table));
        }
        statements
    }

    fn drop_triggers(&self, local: &Local) -> Vec<String> {
        let own = local
            .triggers
            .iter()
            .filter(|trigger| trigger.name.starts_with(PREFIX));
        own.map(|trigger| self.dialect.drop_trigger(&local.table, &trigger.name))
            .collect()
    }
}
