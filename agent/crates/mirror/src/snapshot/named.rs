//! Finds the files that a program's settings name outside its own directory, such as Postfix's `/etc/mailname`.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use basic_os::paths::{self, if_present};

use super::scope::is_hosts;
use crate::error::{Result, about};

/// Whatever else they name belongs to a package, or is the program's own state.
const TREES: [&str; 4] = ["/etc/", "/opt/", "/srv/", "/usr/local/"];
/// A program creates its files here, but not their directories.
const OUTPUT_TREES: [&str; 2] = ["/var/cache/", "/var/log/"];
const DEPTH_MAX: usize = 4;
const FILE_BYTES_MAX: u64 = 256 << 10;

/// What some settings need on another host.
#[derive(Default)]
pub(super) struct Named {
    pub(super) files: BTreeSet<PathBuf>,
    /// The directories of logs and caches, without their content.
    pub(super) directories: BTreeSet<PathBuf>,
}

/// Only settings that no account but root can change count, so that no other account can have a file copied.
pub(super) fn named_in(settings: &Path) -> Result<Named> {
    let mut texts = Vec::new();
    let mut pending = vec![(settings.to_owned(), 0)];
    while let Some((path, depth)) = pending.pop() {
        let metadata = if_present(path.symlink_metadata()).map_err(about(&path))?;
        let Some(metadata) = metadata.filter(|own| own.uid() == 0 && own.mode() & 0o022 == 0)
        else {
            continue;
        };
        let is_script = metadata.mode() & 0o100 != 0;
        if metadata.is_dir() && depth < DEPTH_MAX {
            let names = paths::names(&path).map_err(about(&path))?;
            pending.extend(names.into_iter().map(|name| (path.join(name), depth + 1)));
        } else if metadata.is_file() && !is_script && metadata.len() <= FILE_BYTES_MAX {
            let bytes = if_present(paths::read(&path)).map_err(about(&path))?;
            texts.extend(bytes.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()));
        }
    }
    Ok(Named::from_texts(texts.iter().map(String::as_str)))
}

impl Named {
    pub(super) fn from_texts<'a>(texts: impl Iterator<Item = &'a str>) -> Self {
        let mut this = Self::default();
        for path in texts.flat_map(paths_in) {
            if path.starts_with("/var") {
                let directory = if path.is_dir() {
                    Some(&*path)
                } else {
                    path.parent()
                };
                let is_own = |path: &&Path| {
                    !OUTPUT_TREES
                        .iter()
                        .any(|tree| Path::new(tree).starts_with(path))
                };
                this.directories
                    .extend(directory.filter(is_own).map(Path::to_owned));
            } else {
                // Postfix reads a table from its compiled form.
                this.files
                    .extend(["db", "lmdb"].map(|end| path.with_added_extension(end)));
                this.files.insert(path);
            }
        }
        this.files.retain(|path| !is_hosts(path) && path.is_file());
        this.directories.retain(|path| path.is_dir());
        this
    }
}

fn paths_in(text: &str) -> Vec<PathBuf> {
    // Debian's package sets this variable.
    let text = text.replace("${APACHE_LOG_DIR}", "/var/log/apache2");
    let lines = text
        .lines()
        .filter(|line| !line.trim_start().starts_with(['#', ';']));
    let words =
        lines.flat_map(|line| line.split(|c: char| c.is_whitespace() || "\"',:;={}".contains(c)));
    words
        .filter(|word| {
            TREES
                .iter()
                .chain(&OUTPUT_TREES)
                .any(|tree| word.starts_with(tree))
                && !word.contains("..")
        })
        .map(PathBuf::from)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_found_in_the_syntax_of_postfix_exim_and_php() {
        let text = "myorigin = /etc/a\r\nmaps = hash:/etc/b, hash:/var/lib/x\n # /etc/x\nlsearch{/etc/c}\n;x=/opt/x\nfile=\"/opt/d\"";
        assert_eq!(
            paths_in(text),
            ["/etc/a", "/etc/b", "/etc/c", "/opt/d"].map(PathBuf::from)
        );
    }
}
