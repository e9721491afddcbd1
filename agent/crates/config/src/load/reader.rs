//! Reads single keys, and collects their errors.

use std::collections::BTreeMap;

use crate::family::{Family, Named};
use crate::key::{Key, KeyId};
use crate::layer::{Assignment, Layer};
use crate::origin::Origin;
use crate::origins::Effective;
use crate::problem::{Fault, Problem};
use crate::value::{Raw, Setting, ValueError};

/// Gives each key the value of the last source that has one.
#[derive(Default)]
pub(super) struct Reader {
    /// The table whose keys are read, if it is one whose name the user has chosen.
    pub(super) table: Option<(&'static Family, String)>,
    /// In order: the later wins.
    pub(super) assignments: Vec<Assignment>,
    /// The same for each table whose name the user has chosen.
    pub(super) named: BTreeMap<Named, Vec<Assignment>>,
    pub(super) problems: Vec<Problem>,
    pub(super) effective: Vec<Effective>,
    pub(super) effective_of_named: BTreeMap<Named, Vec<Effective>>,
    /// Keys with a refused value, which are not worth comparing with others.
    pub(super) faulty: Vec<KeyId>,
    pub(super) is_witness: bool,
}

impl Reader {
    pub(super) fn new(layer: Layer) -> Self {
        Self {
            assignments: layer.assignments,
            named: layer.named,
            problems: layer.problems,
            ..Self::default()
        }
    }

    /// The settings in each table of a family, by its name.
    pub(super) fn tables<T>(
        &mut self,
        family: &'static Family,
        read: impl Fn(&mut Self) -> T,
    ) -> BTreeMap<String, T> {
        let mut settings = BTreeMap::new();
        let own = self.named.extract_if(.., |(of, _), _| *of == family.name);
        for ((_, name), assignments) in own.collect::<Vec<_>>() {
            let mut reader = Self {
                table: Some((family, name.clone())),
                assignments,
                ..Self::default()
            };
            settings.insert(name.clone(), read(&mut reader));
            self.problems.append(&mut reader.problems);
            let named = (family.name, name);
            self.effective_of_named.insert(named, reader.effective);
        }
        settings
    }

    /// Reports a value that does not fit the others, unless its table already has an invalid one.
    pub(super) fn refuse(&mut self, key: KeyId, value: String, expected: &'static str) {
        self.report(key, ValueError::Malformed { value, expected }.into());
    }

    /// Notes a fault of a key that has been read, unless its table has an invalid value.
    pub(super) fn report(&mut self, key: KeyId, fault: Fault) {
        if self.faulty.iter().any(|faulty| faulty.table == key.table) {
            return;
        }
        let given = self.effective.iter().find(|given| given.key.id() == key);
        self.problems.push(Problem {
            origin: given.map_or(Origin::Default, |given| given.origin.clone()),
            subject: Some(key.to_string()),
            fault,
        });
    }

    /// A key as messages call it.
    pub(super) fn subject(&self, key: KeyId) -> String {
        match &self.table {
            Some((family, name)) => format!("{} {}", family.header(name), key.name),
            None => key.to_string(),
        }
    }

    /// Whether any source gives the key a value.
    pub(super) fn is_given(&self, key: KeyId) -> bool {
        self.assignments.iter().any(|given| given.key.id() == key)
    }

    /// The valid value that the last source gives a key. Unlike [`Self::optional`], it notes nothing.
    pub(super) fn peek<T: Setting>(&self, key: &'static Key<T>) -> Option<T> {
        let mut given = self.assignments.iter();
        key.parse(&given.rfind(|given| given.key.id() == key.id())?.raw)
            .ok()
    }

    /// The value of a key that has a default.
    pub(super) fn required<T: Setting>(&mut self, key: &'static Key<T>) -> T {
        self.optional(key)
            .expect("a key that is always read has a default")
    }

    /// The value of a key, noting what is wrong with any that was given to it. If the last one is wrong the default
    /// stands in, so that reading can go on to the next problem.
    pub(super) fn optional<T: Setting>(&mut self, key: &'static Key<T>) -> Option<T> {
        let mut last = None;
        for assignment in self.assignments.iter().filter(|a| a.key.id() == key.id()) {
            match key.parse(&assignment.raw) {
                Ok(value) => last = Some((value, assignment.origin.clone())),
                Err(error) => {
                    self.faulty.push(key.id());
                    self.problems.push(Problem {
                        origin: assignment.origin.clone(),
                        subject: Some(self.subject(key.id())),
                        fault: error.into(),
                    });
                }
            }
        }
        let default = || {
            let value = key.parse(&Raw::Text(key.default()?.to_owned()));
            Some((
                value.expect("the schema's defaults are valid"),
                Origin::Default,
            ))
        };
        let (value, origin) = last.or_else(default)?;
        self.effective.push(Effective {
            key,
            value: value.to_redacted_toml(),
            unredacted: value.to_toml(),
            origin,
        });
        Some(value)
    }
}
