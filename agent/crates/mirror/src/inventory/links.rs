//! Finds the other names of a file that has hard links. No event of the kernel shows those.
//!
//! An app that publishes a file that way, as a maildir does, has written it nearby. So the search begins in the file's own
//! directory and widens level by level, within its file system. It compares inode numbers, which a listing has already.

use std::collections::{HashSet, VecDeque};
use std::fs::{self, Metadata};
use std::os::unix::fs::{DirEntryExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

/// All names of the file that has been written at `origin`. `None` if they were not all found within `budget` entries,
/// of which the search takes its share. `mount_points` are not crossed.
pub(super) fn find(
    origin: &Path,
    file: &Metadata,
    mount_points: &HashSet<PathBuf>,
    budget: &mut usize,
) -> Option<Vec<PathBuf>> {
    let mut names = Vec::new();
    let mut searched = origin;
    for top in origin.ancestors().skip(1) {
        let mut queue = VecDeque::from([top.to_owned()]);
        while let Some(directory) = queue.pop_front() {
            // A directory that has gone holds no name, and one that cannot be read leaves the count short.
            for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
                *budget = budget.checked_sub(1)?;
                let path = entry.path();
                if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                    queue.extend(
                        (path != searched && !mount_points.contains(&path)).then_some(path),
                    );
                } else if entry.ino() == file.ino()
                    && entry
                        .metadata()
                        .is_ok_and(|metadata| metadata.dev() == file.dev())
                {
                    names.push(path);
                    if names.len() as u64 >= file.nlink() {
                        return Some(names);
                    }
                }
            }
        }
        if mount_points.contains(top) {
            break;
        }
        searched = top;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_is_found_after_the_written_name_is_gone() {
        let directory = tempfile::tempdir().unwrap();
        let top = directory.path();
        let (draft, published) = (top.join("box/tmp/1"), top.join("other/2027/a.pdf"));
        for path in [&draft, &published] {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
        }
        fs::write(&draft, "").unwrap();
        fs::hard_link(&draft, &published).unwrap();
        fs::remove_file(&draft).unwrap();
        let search = |mount_point: &Path, mut budget| {
            find(
                &draft,
                &published.metadata().unwrap(),
                &[mount_point.to_owned()].into(),
                &mut budget,
            )
        };
        assert_eq!(search(top, 100), Some(vec![published.clone()]));
        assert_eq!(search(top, 2), None);
        assert_eq!(search(&top.join("box"), 100), None);
    }
}
