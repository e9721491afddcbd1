//! Remembers to which append-only files the server writes, so that its directory is searched only after a rewrite.

use basic_database::data::directory::Directory;

use super::files;
use crate::Result;

/// The fields of `INFO` that change when the server begins or renames a file.
pub(super) const REWRITE_FIELDS: [&str; 3] =
    ["aof_enabled", "aof_rewrites", "aof_rewrite_in_progress"];

#[derive(Clone, Default)]
pub(super) struct GrowingLogs {
    /// The values of [`REWRITE_FIELDS`] before the last search.
    searched_at: Option<[u64; 3]>,
    paths: Vec<String>,
}

impl GrowingLogs {
    /// The paths in `directory`. `rewrites` has the current values of [`REWRITE_FIELDS`]. Blocks.
    pub(super) fn find(&mut self, directory: &Directory, rewrites: [u64; 3]) -> Result<&[String]> {
        // `CONFIG RESETSTAT` can hide a rewrite, but not that it has deleted the former file.
        let are_present = self.paths.iter().all(|path| directory.join(path).exists());
        if self.searched_at != Some(rewrites) || !are_present {
            self.paths = files::growing_logs(directory)?;
            self.searched_at = Some(rewrites);
        }
        Ok(&self.paths)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_directory_is_searched_again_only_after_a_rewrite() {
        let scratch = tempfile::tempdir().unwrap();
        let directory = Directory::open(scratch.path()).unwrap();
        let create = |path| fs::write(directory.join(path), "").unwrap();
        let [first, second, third] = ["log/a.1.incr.aof", "log/a.2.incr.aof", "log/a.3.incr.aof"];
        fs::create_dir(directory.join("log")).unwrap();
        create("log/a.manifest");
        create(first);
        let mut logs = GrowingLogs::default();
        assert_eq!(logs.find(&directory, [1, 0, 0]).unwrap(), [first]);

        create(second);
        assert_eq!(logs.find(&directory, [1, 0, 0]).unwrap(), [first]);
        assert_eq!(logs.find(&directory, [1, 1, 0]).unwrap(), [second]);

        create(third);
        fs::remove_file(directory.join(second)).unwrap();
        assert_eq!(logs.find(&directory, [1, 1, 0]).unwrap(), [third]);
    }
}
