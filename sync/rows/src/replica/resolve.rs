//! Listing and resolving withheld rows.

use std::collections::BTreeMap;
use std::slice::from_ref;
use std::sync::Arc;

use basic_database_types::{Code, Error, Outcome};
use serde::{Deserialize, Serialize};

use super::capture::Change;
use super::conflicts::OnConflict;
use super::rows::{key_of, row_json};
use super::shadow::{CONFLICTS, record_id, table_of};
use super::{Replica, now_micros};
use crate::engine::Mode;
use crate::error::Result;
use crate::record::{Instance, Reason};
use crate::schema::{Kind, Table};
use crate::spool::PAGE_ROWS;
use crate::value::{Key, Value, hash};

/// A withheld row.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(as = database::Conflict)]
pub struct Conflict {
    /// The same on every node.
    pub id: String,
    /// The row's table.
    pub table: String,
    /// The row's key, by column.
    pub key: serde_json::Value,
    /// `unique`, `id-collision`, `orphan` or `constraint`.
    pub reason: String,
    /// The row's values. Lists leave them out.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub row: Option<serde_json::Value>,
}

/// One page of conflicts.
#[derive(Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(as = database::Conflicts)]
pub struct Conflicts {
    /// The conflicts of up to 500 keys.
    pub items: Vec<Conflict>,
    /// The cursor of the next page.
    pub next: Option<String>,
}

/// What to do with a withheld row.
#[derive(Debug)]
pub enum Resolution {
    /// Delete it.
    Discard,
    /// Insert it again, with these columns changed. `None` is NULL.
    Restore(BTreeMap<String, Option<String>>),
}

impl Conflict {
    fn new(table: &Table, key: &Key, instance: &Instance) -> Option<Self> {
        let created = hash::<4>(&crate::codec::encode(&instance.created));
        Some(Self {
            reason: instance.withheld?.as_str().to_owned(),
            id: format!(
                "{}-{}",
                hex::encode(record_id(table.id(), key)),
                hex::encode(created)
            ),
            table: table.label(),
            key: table.key_json(key),
            row: None,
        })
    }
}

impl Replica {
    pub(crate) fn conflicts(&mut self, after: &str) -> Result<Conflicts> {
        let after =
            hex::decode(after).map_err(|_| Error::new(Code::Invalid, "the cursor is malformed"))?;
        let ids = self.shadow().linked(CONFLICTS, &after)?;
        let mut page = Conflicts {
            items: Vec::new(),
            next: ids.get(PAGE_ROWS - 1).map(hex::encode),
        };
        for (table, ids) in self
            .schema
            .by_table(ids.into_iter().map(|id| (table_of(&id), id)).collect())
        {
            self.in_portions(
                &ids,
                |this, ids| this.shadow().get(ids.iter().cloned()),
                |_, shadows| {
                    for (key, shadow) in shadows {
                        page.items.extend(
                            shadow
                                .record
                                .instances
                                .iter()
                                .filter_map(|instance| Conflict::new(&table, &key, instance)),
                        );
                    }
                    Ok(())
                },
            )?;
        }
        Ok(page)
    }

    pub(crate) fn count_conflicts(&mut self) -> Result<u64> {
        if let Some(count) = self.upkeep.conflict_count {
            return Ok(count);
        }
        let (mut count, mut next) = (0, Some(String::new()));
        while let Some(after) = next {
            let page = self.conflicts(&after)?;
            (count, next) = (count + page.items.len() as u64, page.next);
        }
        Ok(*self.upkeep.conflict_count.insert(count))
    }

    pub(crate) fn conflict(&mut self, id: &str) -> Result<Conflict> {
        let (conflict, table, _, instance) = self.find_conflict(id)?;
        Ok(Conflict {
            row: Some(row_json(&table, &instance.row())),
            ..conflict
        })
    }

    pub(crate) fn resolve(&mut self, id: &str, resolution: Resolution) -> Result<Outcome> {
        self.inspect()?;
        let (conflict, table, key, instance) = self.find_conflict(id)?;
        let refused = |cause: String| Error::new(Code::Constraint, cause).table(&conflict.table);
        let resolved = self.transaction(Mode::Apply, |this| {
            let mut work = this.work(OnConflict::Fail);
            this.edit(&table, from_ref(&key), &mut work, |record| {
                record
                    .instances
                    .retain(|other| other.created != instance.created);
                None
            })?;
            let Resolution::Restore(changes) = resolution else {
                return Ok(());
            };
            let mut row = instance.row();
            for (name, text) in changes {
                let column = table
                    .resolve(&name)
                    .ok_or_else(|| refused(format!("it has no column {name}")))?;
                let integer = matches!(column.kind, Kind::Int | Kind::Bit)
                    || matches!(row.get(&column.id), Some(Value::Int(_)));
                row.insert(
                    column.id,
                    match text {
                        Some(text) if integer => Value::Int(
                            text.parse()
                                .map_err(|_| refused(format!("column {name} needs an integer")))?,
                        ),
                        Some(text) => text.as_str().into(),
                        None => Value::Null,
                    },
                );
            }
            let new = match table.is_keyless() {
                true => this.key_of_new_copy(&table, &row)?,
                false => key_of(&table, &row),
            };
            let collided = new == key && instance.withheld == Some(Reason::Id);
            if collided || this.lock_pairs(&table, from_ref(&new))?[0].row.is_some() {
                return Err(refused("the key was also given to another row".to_owned()));
            }
            let stamp = this.stamp(now_micros());
            this.edit(&table, from_ref(&new), &mut work, |record| {
                record.write(Some(&row), stamp);
                None
            })?;
            this.settle(&mut work)?;
            // The database may have normalised the new values.
            if this.capture_keys(&table, &[(new, Change::at(stamp.micros))].into())? {
                return Err(refused(
                    "the key is not written as the database stores it".to_owned(),
                ));
            }
            Ok(())
        });
        match resolved {
            Err(error) if error.code == Code::Constraint => {
                Err(error
                    .next("change the row with --set COLUMN=VALUE, or restore its parent first"))
            }
            other => other.map(|()| Outcome {
                tables: [table.label()].into(),
                saved: None,
            }),
        }
    }

    pub(super) fn find_conflict(
        &mut self,
        id: &str,
    ) -> Result<(Conflict, Arc<Table>, Key, Instance)> {
        let record = hex::decode(id.split('-').next().unwrap_or_default()).unwrap_or_default();
        let table = self.schema.tables.get(&table_of(&record)).cloned();
        let found = table
            .zip(self.shadow().get([record])?.pop_first())
            .and_then(|(table, (key, shadow))| {
                shadow.record.instances.into_iter().find_map(|instance| {
                    let conflict = Conflict::new(&table, &key, &instance)
                        .filter(|conflict| conflict.id == id)?;
                    Some((conflict, table.clone(), key.clone(), instance))
                })
            });
        found.ok_or_else(|| {
            Error::new(Code::NotFound, "there is no such conflict")
                .next("see `basic-agent database conflicts list`")
        })
    }
}
