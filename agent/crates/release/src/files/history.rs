//! Derives a file's state from its versions. Nodes that have the same versions reach the same
//! result.

use basic_agent_types::files::{FileId, FileStatus, FileVersion, ReleaseState};

use super::FileError;

/// Versions retained per file.
const VERSIONS_MAX: usize = 50;

/// The versions of a file, newest first: by sequence number, then by time.
pub(super) struct History(pub(super) Vec<FileVersion>);

/// The sequence number of a version.
pub(super) fn number(version: &str) -> u64 {
    version
        .split('-')
        .next()
        .and_then(|number| number.parse().ok())
        .unwrap_or_default()
}

impl History {
    pub(super) fn new(mut versions: Vec<FileVersion>) -> Self {
        versions.sort_by(|a, b| {
            (number(&b.version), &b.time, &b.version).cmp(&(
                number(&a.version),
                &a.time,
                &a.version,
            ))
        });
        let mut history = Self(versions);
        let tips = history.tips();
        for version in &mut history.0 {
            version.conflict = tips.len() > 1 && tips.contains(&version.version);
        }
        history
    }

    /// The versions that are not the parent of any other.
    pub(super) fn tips(&self) -> Vec<String> {
        let followed = |version| self.0.iter().any(|other| other.parents.contains(version));
        self.0
            .iter()
            .map(|each| &each.version)
            .filter(|version| !followed(version))
            .cloned()
            .collect()
    }

    pub(super) fn has_conflict(&self) -> bool {
        self.0.iter().any(|version| version.conflict)
    }

    pub(super) fn next_number(&self) -> u64 {
        self.0
            .first()
            .map_or(1, |newest| number(&newest.version).saturating_add(1))
    }

    /// The version for nodes outside a gray release.
    pub(super) fn current(&self) -> Option<&FileVersion> {
        self.releases().next().filter(|version| !version.deleted)
    }

    pub(super) fn previous(&self) -> Option<&FileVersion> {
        self.releases().skip(1).find(|version| !version.deleted)
    }

    pub(super) fn gray(&self) -> Option<&FileVersion> {
        let newest = self
            .0
            .iter()
            .find(|version| version.state != ReleaseState::Aborted);
        newest.filter(|version| version.state == ReleaseState::Gray)
    }

    /// The newest version, if it was aborted.
    pub(super) fn aborted(&self) -> Option<&FileVersion> {
        self.0
            .first()
            .filter(|version| version.state == ReleaseState::Aborted)
    }

    /// Whether aborts may still leave the file without a version. Another node can abort the second, and a rollback the first.
    pub(super) fn may_need_original(&self) -> bool {
        self.releases()
            .take_while(|version| !version.deleted)
            .count()
            <= 2
    }

    /// Whether a version has been aborted since the file was created or last deleted.
    pub(super) fn has_aborted(&self) -> bool {
        self.0
            .iter()
            .take_while(|version| !version.deleted)
            .any(|version| version.state == ReleaseState::Aborted)
    }

    pub(super) fn released_to(&self, node: &str) -> Option<&FileVersion> {
        self.gray()
            .filter(|gray| gray.nodes.iter().any(|id| id == node))
            .or_else(|| self.current())
    }

    /// Whether the next version is secret by default.
    pub(super) fn is_secret(&self) -> bool {
        self.0
            .first()
            .into_iter()
            .chain(self.current())
            .any(|version| version.secret)
    }

    /// Finds a version with content by its full name or its number.
    pub(super) fn find(&self, name: &str) -> Result<&FileVersion, FileError> {
        let mut found = self.0.iter().filter(|each| {
            !each.deleted && (each.version == name || name.parse() == Ok(number(&each.version)))
        });
        match (found.next(), found.next()) {
            (Some(version), None) => Ok(version),
            _ => Err(FileError::NoVersion(name.to_owned())),
        }
    }

    /// The release to which a rollback returns. `is_same` compares the content of two versions.
    ///
    /// The releases form a stack, from which a return to earlier content removes the later ones. So a second rollback
    /// goes further back, and never to the version from which the first has fled.
    pub(super) fn rollback_target<E>(
        &self,
        is_same: impl Fn(&FileVersion, &FileVersion) -> Result<bool, E>,
    ) -> Result<Option<&FileVersion>, E> {
        let mut stack = Vec::<&FileVersion>::new();
        for release in self.releases().rev().filter(|release| !release.deleted) {
            for index in 0..stack.len() {
                if is_same(stack[index], release)? {
                    stack.truncate(index);
                    break;
                }
            }
            stack.push(release);
        }
        // A deleted file returns with its last content.
        if self.current().is_some() {
            stack.pop();
        }
        Ok(stack.pop())
    }

    /// What to prune when a version is added, oldest first. The current one stays, in case the new one is aborted.
    pub(super) fn excess(&self) -> impl Iterator<Item = &FileVersion> {
        let old = self.0.iter().skip(VERSIONS_MAX - 1).rev();
        old.filter(|version| Some(*version) != self.current())
            .take(2 * VERSIONS_MAX)
    }

    /// The parents of the next version. They include the current one, so that pruning cannot make it a tip.
    pub(super) fn parents(&self) -> Vec<String> {
        let mut parents = self.tips();
        let current = self.current().map(|current| current.version.clone());
        parents.extend(current.filter(|current| !parents.contains(current)));
        parents
    }

    /// `None` if no version is in force on any node.
    pub(super) fn status(&self, id: &FileId) -> Option<FileStatus> {
        self.current().or(self.gray())?;
        Some(self.status_even_if_deleted(id))
    }

    pub(super) fn status_even_if_deleted(&self, id: &FileId) -> FileStatus {
        let [_, namespace, name] = id.parts().map(str::to_owned);
        FileStatus {
            namespace,
            name,
            current: self.current().cloned(),
            gray: self.gray().cloned(),
            conflict: self.has_conflict(),
        }
    }

    fn releases(&self) -> impl DoubleEndedIterator<Item = &FileVersion> {
        self.0
            .iter()
            .filter(|version| version.state == ReleaseState::Released)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_rollback_goes_further_back() {
        // The size stands for the content, and 0 for a deletion.
        let target = |sizes: &[usize]| {
            let version = |(index, size): (usize, &usize)| FileVersion {
                version: format!("{}-a", index + 1),
                size: *size,
                deleted: *size == 0,
                state: ReleaseState::Released,
                ..FileVersion::default()
            };
            let history = History::new(sizes.iter().enumerate().map(version).collect());
            let found = history.rollback_target(|one, other| Ok::<_, ()>(one.size == other.size));
            found.unwrap().map(|version| version.size)
        };
        assert_eq!(target(&[1]), None);
        assert_eq!(target(&[1, 2, 3]), Some(2));
        assert_eq!(target(&[1, 2, 3, 2]), Some(1));
        assert_eq!(target(&[1, 2, 3, 2, 1]), None);
        assert_eq!(target(&[1, 2, 0]), Some(2));
    }

    #[test]
    fn aborted_versions_never_push_out_the_current_one() {
        let mut history = History::new(Vec::new());
        for number in 1..200 {
            let mut versions = history.0.clone();
            versions.retain(|version| history.excess().all(|old| old != version));
            versions.push(FileVersion {
                version: format!("{number}-a"),
                parents: history.parents(),
                state: if number > 3 {
                    ReleaseState::Aborted
                } else {
                    ReleaseState::Released
                },
                ..FileVersion::default()
            });
            history = History::new(versions);
            assert!(!history.has_conflict());
        }
        assert_eq!(history.current().unwrap().version, "3-a");
        assert_eq!(history.0.len(), VERSIONS_MAX + 1);
    }
}
