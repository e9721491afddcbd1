//! Reads this host's files, packages and accounts into an index. Everything here blocks.

use std::collections::BTreeSet;

use super::{Mirror, units};
use crate::error::{Error, Result};
use crate::snapshot::{self, Contents, Index, Retained, Scope, State};
use crate::system::{Origin, System, cron, dpkg};

/// Another host's version could lock that host's operator out.
const SUDOERS: &str = "/etc/sudoers";

/// How much of the host a snapshot has.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Extent {
    /// Only an operator may extend the snapshots, because the other hosts' files may be the right ones.
    AsBefore,
    Widest,
}

impl Mirror {
    pub(super) fn may_be_whole(&self) -> bool {
        self.own.borrow().accepts_whole
            && self
                .reports
                .all()
                .values()
                .all(|report| report.accepts_whole)
    }

    /// The caller holds the store's lock.
    pub(super) fn read_host(&self, state: &State, extent: Extent) -> Result<Index> {
        let settings = self.settings();
        let store = &self.store;
        let lost = store.missing(state.history.iter().map(|head| head.index))?;
        let previous = state
            .history
            .iter()
            .find(|head| !lost.contains(&head.index))
            .map(|head| Index::scope_of(store, head.index))
            .transpose()?;
        let (mut scope, mut omitted) =
            Scope::find(store, &settings, self.compose.as_ref(), previous.as_ref())?;
        let was_whole = state.current().is_some_and(|head| head.trees.is_some());
        let begins = (extent == Extent::Widest || state.history.is_empty()) && self.may_be_whole();
        let uses_cron = cron::is_used();
        let retained = Retained::of_writer(store)?;
        if was_whole || begins {
            scope.widen(uses_cron);
            // What could not be one of the app's trees is copied with the rest.
            omitted.clear();
            require_idle_dpkg()?;
            if dpkg::is_edited(SUDOERS)? {
                omitted.push(format!(
                    "{SUDOERS} is edited, and belongs to the host; move your rules to {SUDOERS}.d"
                ));
            }
        }
        if scope.is_whole() && !was_whole {
            let sizes =
                snapshot::scan_host(store, scope.clone(), &retained, Contents::Measured, &|_| {})?;
            sizes.index.require_room(store, 1)?;
        }
        let mut scan = self.watching(&scope, |watch| {
            snapshot::scan_host(store, scope.clone(), &retained, Contents::Stored, watch)
        })?;
        omitted.append(&mut scan.omitted);
        let previous = previous.unwrap_or_default();
        // A file that is in use at one scan only is just being copied or downloaded.
        let lasting = scan.surroundings.in_use.intersection(&previous.excluded);
        omitted.extend(
            lasting
                .filter(|path| !scan.skipped.iter().any(|tree| path.starts_with(tree)))
                .take(1)
                .map(|path| format!("{} is being written all the time", path.display())),
        );
        omitted.dedup();
        if settings
            .dismiss
            .iter()
            .any(|entry| entry == "mirror-omissions")
        {
            omitted.clear();
        }
        self.update(|own| own.omitted = omitted);
        let mut index = scan.index;
        if scope.is_whole() {
            require_idle_dpkg()?;
            let owners = index.owners().into_iter().map(|owner| owner.user.as_str());
            let of_stores = settings
                .stores
                .values()
                .filter_map(|store| store.package.as_ref());
            let mut dismissed = Vec::from_iter(of_stores.map(|name| format!("package:{name}")));
            dismissed.extend(settings.dismiss.iter().cloned());
            let previous = previous.system.unwrap_or_default();
            let (timers, services) = units::of_team(&index, &settings, &previous, &retained)?;
            let origin = Origin {
                previous: &previous,
                lacking: &state.lacking_packages,
                own_logins: &retained.logins,
                owners: BTreeSet::from_iter(owners),
                uses_cron,
                timers,
                services,
                dismissed: &dismissed,
            };
            index.scope.system = Some(System::capture(store, &origin)?);
        }
        Ok(index)
    }
}

pub(super) fn require_idle_dpkg() -> Result<()> {
    if dpkg::is_working()? {
        return Err(Error::Installing);
    }
    Ok(())
}
