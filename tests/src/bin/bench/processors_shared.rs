//! Systems without CPU affinity, where all nodes share the CPUs.

/// Cannot be constructed on this system.
pub(crate) enum Halves {}

impl Halves {
    pub(crate) fn confine() -> anyhow::Result<Option<Self>> {
        Ok(None)
    }

    pub(crate) fn in_second<T>(&self, _: impl FnOnce() -> T) -> anyhow::Result<T> {
        match *self {}
    }
}
