//! Decides whether a write to a file that is still open is evidence of data, such as an append-only store.

use std::collections::BTreeSet;
use std::fs::{self, File, Metadata};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

use basic_os::host::names;
use nix::libc::{O_NOFOLLOW, O_PATH};

use crate::inspect::suggest;

/// The file whose data a write to `written` changes. `None` for a log, a cache or a temporary file, and for an embedded
/// store, which cannot be copied while it is open.
pub(super) fn data_of(written: &Path) -> Option<&Path> {
    let database = written.to_str().and_then(|path| path.strip_suffix("-wal"));
    let file = database.map_or(written, Path::new);
    let is_data =
        suggest::of_file(file, &BTreeSet::new()).is_none() && names::embedded_store(file).is_none();
    is_data.then_some(file)
}

/// A descriptor that follows the file's renames. `None` if it has gone, and if it takes the process's standard output or
/// error, which makes it a log under any name. `descriptors` is the process's directory `fd` in /proc.
pub(super) fn open_unless_output(path: &Path, descriptors: &Path) -> Option<(File, Metadata)> {
    let mut options = File::options();
    options.read(true).custom_flags(O_PATH | O_NOFOLLOW);
    let file = options.open(path).ok()?;
    let metadata = file.metadata().ok().filter(Metadata::is_file)?;
    (!is_output(&metadata, descriptors)).then_some((file, metadata))
}

pub(super) fn is_output(file: &Metadata, descriptors: &Path) -> bool {
    ["1", "2"].iter().any(|number| {
        fs::metadata(descriptors.join(number))
            .is_ok_and(|output| (output.dev(), output.ino()) == (file.dev(), file.ino()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_to_the_log_of_sqlite_counts_for_its_database() {
        for (written, expected) in [
            ("/data/orders.jsonl", Some("/data/orders.jsonl")),
            ("/data/site.db-wal", Some("/data/site.db")),
            ("/data/site.db-journal", None),
            ("/data/cache/site.db-wal", None),
            ("/data/app.log", None),
            ("/data/index/data.mdb", None),
        ] {
            assert_eq!(data_of(written.as_ref()), expected.map(Path::new));
        }
    }

    #[test]
    fn the_output_of_a_process_is_no_data() {
        let [output, data] = [(); 2].map(|()| tempfile::NamedTempFile::new().unwrap());
        let descriptors = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink(&output, descriptors.path().join("1")).unwrap();
        assert!(open_unless_output(output.path(), descriptors.path()).is_none());
        assert!(open_unless_output(data.path(), descriptors.path()).is_some());
    }
}
