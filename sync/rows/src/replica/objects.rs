//! Copies views, routines, triggers, types and extensions between nodes.
//!
//! Receiving an object only marks it as pending. Pending objects are created in rounds until no more
//! succeed, which finds their order. One that fails does not stop the rows: it keeps its node out of
//! rotation, and is tried again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use basic_database_types::{Code, Error};

use super::Replica;
use super::saved::SavedFile;
use crate::engine::Mode;
use crate::error::Result;
use crate::object::{Object, Register, Registers, digest};

const RETRY_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Objects {
    pub(super) registers: Registers,
    /// Why a pending object was last refused.
    failures: BTreeMap<String, Error>,
    attempted: Option<Instant>,
}

/// When pending objects are created.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Pass {
    /// Only drops, and the objects that tables may need.
    BeforeTables,
    AfterRows,
    /// Leaves other objects alone.
    Retry,
}

impl Replica {
    /// A head that an older agent has stored must be upgraded first.
    pub(crate) fn copies_objects(&self) -> bool {
        self.head.is_upgraded && !self.config.shared
    }

    /// The objects that the application has created, changed or dropped.
    pub(super) fn changed_objects(&self) -> Vec<String> {
        let registers = &self.objects.registers;
        let known = self.registers().filter(|(label, register)| {
            !register.is_pending && register.found != digest(self.object(label))
        });
        let new = self.catalog.objects.iter().filter(|(label, object)| {
            !registers.contains_key(*label) && !self.excludes(&object.name)
        });
        let labels = known
            .map(|(label, _)| label)
            .chain(new.map(|(label, _)| label));
        labels.filter(|_| self.copies_objects()).cloned().collect()
    }

    /// Records [`Replica::changed_objects`] as local writes.
    pub(super) fn record_objects(&mut self) {
        for label in self.changed_objects() {
            let (dot, local) = (self.dot(), self.object(&label).cloned());
            // Of concurrent changes, the writer's wins.
            let step = if self.is_writer() { 2 } else { 1 };
            let register = self.objects.registers.entry(label).or_default();
            if let Some(object) = &local {
                register.name.clone_from(&object.name);
            }
            (register.version, register.dot) = (register.version + step, dot);
            (register.found, register.wanted) = (digest(local.as_ref()), local);
        }
    }

    /// Merges a peer's registers, and saves the local definitions that they replace.
    pub(super) fn receive_objects(&mut self, theirs: &Registers) -> Result<()> {
        let mut saved = SavedFile::new(&self.config)?;
        for (label, theirs) in theirs {
            let own = self.objects.registers.get(label);
            if own.is_some_and(|own| (own.version, own.dot) >= (theirs.version, theirs.dot)) {
                continue;
            }
            let local = self.object(label);
            if own.is_none() && local.is_some() && self.is_writer() {
                // Until an upgrade, each node had its own. The next inspection publishes the writer's.
                let register = Register {
                    found: None,
                    is_pending: false,
                    ..theirs.clone()
                };
                self.objects.registers.insert(label.clone(), register);
                self.inspection.is_current = false;
                continue;
            }
            let register = Register {
                found: digest(local),
                is_pending: local != theirs.wanted.as_ref(),
                ..theirs.clone()
            };
            if let Some(local) = local.filter(|local| {
                (theirs.wanted.as_ref()).is_none_or(|wanted| wanted.create != local.create)
            }) {
                saved.add_object(label, local)?;
            }
            self.objects.registers.insert(label.clone(), register);
        }
        saved.keep_for_a_while().map(drop)
    }

    /// Saves and drops the objects that `kept` does not know.
    pub(super) fn drop_objects_except(&mut self, kept: &Registers) -> Result<()> {
        let others = self
            .registers()
            .filter(|(label, _)| !kept.contains_key(*label));
        let dropped = |(label, own): (&String, &Register)| {
            (
                label.clone(),
                Register {
                    version: own.version + 1,
                    wanted: None,
                    ..own.clone()
                },
            )
        };
        self.receive_objects(&others.map(dropped).collect())?;
        self.follow_objects(Pass::BeforeTables)
    }

    /// Marks the objects that a change to their tables has altered, so that they are created again.
    pub(super) fn restore_objects(&mut self) {
        for label in self.changed_objects() {
            if let Some(register) = self.objects.registers.get_mut(&label)
                && register.found.is_some()
            {
                register.is_pending = true;
            }
        }
    }

    /// Creates, replaces and drops the pending objects, as far as possible.
    pub(super) fn follow_objects(&mut self, pass: Pass) -> Result<()> {
        let mut may_drop_others = pass != Pass::Retry;
        loop {
            let mut done = Vec::new();
            for label in self.due_objects(pass) {
                match self.define_object(&label, may_drop_others)? {
                    Some(error) => drop(self.objects.failures.insert(label, error)),
                    None => {
                        self.objects
                            .registers
                            .entry(label.clone())
                            .or_default()
                            .is_pending = false;
                        done.push(label);
                    }
                }
            }
            self.read_catalog()?;
            for (label, register) in &mut self.objects.registers {
                let found = digest(self.catalog.objects.get(label));
                if done.contains(label) {
                    register.found = found;
                } else if register.found.is_some() && found.is_none() && may_drop_others {
                    // It went with the object that it belongs to.
                    register.is_pending = true;
                }
            }
            if done.is_empty() && !may_drop_others {
                self.objects.attempted = Some(Instant::now());
                return Ok(());
            }
            may_drop_others = false;
        }
    }

    pub(crate) fn retry_objects(&mut self) -> Result<()> {
        let is_early = (self.objects.attempted).is_some_and(|at| at.elapsed() < RETRY_INTERVAL);
        if is_early || !self.lacks_objects() {
            return Ok(());
        }
        self.inspect()?;
        self.transaction(Mode::Apply, |this| {
            this.follow_objects(Pass::Retry)?;
            this.save_schema()
        })
    }

    /// Drops the views and triggers that mention `name` until they are restored, because PostgreSQL
    /// refuses to change what they use.
    pub(super) fn drop_dependents(&mut self, name: &str) -> Result<()> {
        if !self.dialect.tracks_dependencies() {
            return Ok(());
        }
        let (mut dependents, mut names) = (BTreeMap::new(), vec![name]);
        while let Some(name) = names.pop() {
            for (label, _) in self.registers() {
                if let Some(object) = self.object(label)
                    && object.is_dependent
                    && object.mentions(name)
                    && dependents
                        .insert(label.clone(), object.drop.clone())
                        .is_none()
                {
                    names.push(&object.name);
                }
            }
        }
        let mut remaining = usize::MAX;
        while dependents.len() < remaining {
            remaining = dependents.len();
            for (label, statement) in dependents.clone() {
                if self.try_ddl(&[statement])?.is_none() {
                    dependents.remove(&label);
                    self.catalog.objects.remove(&label);
                    self.objects.registers.entry(label).or_default().is_pending = true;
                }
            }
        }
        Ok(())
    }

    /// Whether a trigger is created again from its register.
    pub(super) fn is_copied(&self, name: &str) -> bool {
        self.registers().any(|(_, register)| register.name == name)
    }

    pub(crate) fn lacks_objects(&self) -> bool {
        self.lacking().next().is_some()
    }

    pub(super) fn object_problems(&self) -> Vec<Error> {
        let pending = self.lacking().filter_map(|label| {
            let cause = self.objects.failures.get(label)?;
            let message =
                format!("{label} differs from the cluster's, so this node does not serve: {cause}");
            let next =
                "remove the cause on that node, or add the name to [database] exclude on all nodes";
            Some(Error::new(Code::MissingObjects, message).next(next))
        });
        let unlinked = self.head.unlinked_objects.iter();
        let unlinked = unlinked
            .filter(|label| self.object(label).is_none())
            .map(|label| {
                let message = format!("the linked cluster has {label}, which a link does not copy");
                Error::new(Code::MissingObjects, message).next("create it on this cluster's writer")
            });
        pending.chain(unlinked).collect()
    }

    /// Notes which objects another cluster has, without running its statements.
    pub(super) fn note_unlinked_objects(&mut self, theirs: &Registers) {
        let is_needed = |label: &String| {
            (theirs[label].wanted.as_ref()).is_some_and(|wanted| !wanted.is_optional)
        };
        let (present, dropped): (BTreeSet<_>, _) = theirs.keys().cloned().partition(is_needed);
        self.head.unlinked_objects = &(&self.head.unlinked_objects | &present) - &dropped;
    }

    fn registers(&self) -> impl Iterator<Item = (&String, &Register)> {
        let registers = self.objects.registers.iter();
        registers.filter(|(_, register)| !self.excludes(&register.name))
    }

    /// Every status asks, so it matches no pattern unless an object is pending.
    fn lacking(&self) -> impl Iterator<Item = &String> {
        let registers = self.objects.registers.iter();
        let lacking = registers
            .filter(|(_, register)| register.is_lacking() && !self.excludes(&register.name));
        lacking.map(|(label, _)| label)
    }

    fn is_writer(&self) -> bool {
        self.head.lineage.is_some() && self.policy.writer.is_none()
    }

    fn object(&self, label: &str) -> Option<&Object> {
        self.catalog.objects.get(label)
    }

    /// Drops come first, then what tables may need.
    fn due_objects(&self, pass: Pass) -> Vec<String> {
        let rank = |register: &Register| {
            (register.wanted.as_ref()).map(|wanted| (wanted.is_dependent, wanted.order))
        };
        let mut due: Vec<_> = self
            .registers()
            .filter(|(_, register)| register.is_pending)
            .map(|(label, register)| (rank(register), label.clone()))
            .filter(|(rank, _)| pass != Pass::BeforeTables || !matches!(rank, Some((true, _))))
            .collect();
        due.sort();
        due.into_iter().map(|(_, label)| label).collect()
    }

    /// Returns why the database refuses, if it does.
    fn define_object(&mut self, label: &str, may_drop_others: bool) -> Result<Option<Error>> {
        let local = self.object(label).cloned();
        let Some(wanted) = self.objects.registers[label].wanted.clone() else {
            return local.map_or(Ok(None), |local| {
                self.replace_object(label, &local, &[], may_drop_others)
            });
        };
        if wanted.create.is_empty() {
            let message = "the agent cannot read or copy its definition; create it by hand";
            return Ok(local
                .is_none()
                .then(|| Error::new(Code::Unsupported, message)));
        }
        let refusal = match (self.try_ddl(&wanted.create)?, &local) {
            (Some(error), _) if error.code == Code::Privilege => return Ok(Some(error)),
            (Some(_), Some(local)) => {
                self.replace_object(label, local, &wanted.create, may_drop_others)?
            }
            (result, _) => result,
        };
        if refusal.is_some() && self.dialect.commits_ddl() {
            // Nothing was rolled back, and an object with a missing definer would break the application.
            let before = local.map(|local| local.create).unwrap_or_default();
            self.try_ddl(&[vec![wanted.drop], before].concat())?;
        }
        Ok(refusal)
    }

    /// Drops an object that `create` could not replace, or that is no longer wanted.
    fn replace_object(
        &mut self,
        label: &str,
        local: &Object,
        create: &[String],
        may_drop_others: bool,
    ) -> Result<Option<Error>> {
        if may_drop_others && self.dialect.tracks_dependencies() {
            // A view uses a type through a table's column, and so does not mention it.
            self.drop_dependents(if label.starts_with("type ") {
                ""
            } else {
                &local.name
            })?;
            if !create.is_empty() && self.try_ddl(create)?.is_none() {
                return Ok(None);
            }
        }
        self.try_ddl(&[std::slice::from_ref(&local.drop), create].concat())
    }
}
