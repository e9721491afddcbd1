//! What a path suggests about a file. Nothing here reads the disk.

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};

use basic_os::host::names::{self, file_name};
use serde::{Deserialize, Serialize};

/// The system's trees that hold settings or programs. An app that writes there keeps state there.
const LASTING_TREES: [&str; 6] = ["/bin", "/boot", "/etc", "/lib", "/sbin", "/usr"];
/// Apache and PHP give their logs these names.
const SERVER_LOGS: [&str; 3] = ["access_log", "error_log", "php_errorlog"];

/// Why files need no replication.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Harmless {
    Logs,
    Cache,
    Temporary,
    /// A socket, a device, or what the system keeps for a running program.
    Runtime,
    /// Hidden files in a home directory, or an account's mailbox.
    Personal,
    Dependencies,
    Installation,
    Tracked,
}

impl fmt::Display for Harmless {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Logs => "it holds logs",
            Self::Cache => "it holds a cache",
            Self::Temporary => "it holds temporary files",
            Self::Runtime => "it holds files of running programs",
            Self::Personal => "it holds the account's own settings or mail",
            Self::Dependencies => "it holds dependencies",
            Self::Installation => "it holds code or files of the installation",
            Self::Tracked => "git tracks its files",
        })
    }
}

/// Why a file needs no replication, with the place to which that applies. The names of `roots` and of the directories
/// above them do not count, because an app may well be installed in `/opt/vendor`.
pub(crate) fn of_file(file: &Path, roots: &BTreeSet<PathBuf>) -> Option<(PathBuf, Harmless)> {
    let by_directory = of_directory(file.parent()?, roots);
    let by_name = if names::is_log(file) || SERVER_LOGS.contains(&file_name(file)) {
        Some(Harmless::Logs)
    } else {
        (names::is_disposable_file(file) || names::is_lock(file)).then_some(Harmless::Temporary)
    };
    by_directory.or(by_name.map(|why| (file.to_owned(), why)))
}

/// Like `of_file`, for all files in a directory. The nearest name that suggests anything decides: `cache/uploads` holds
/// uploads, and `uploads/cache` a cache.
pub fn of_directory(directory: &Path, roots: &BTreeSet<PathBuf>) -> Option<(PathBuf, Harmless)> {
    for path in directory.ancestors() {
        if let Some(why) = of_name(file_name(path)).filter(|_| !roots.contains(path)) {
            return Some((path.to_owned(), why));
        } else if names::means_uploads(file_name(path)) && !is_template_of_dependency(path)
            || roots.contains(path)
        {
            return None;
        }
    }
    let is_lasting = LASTING_TREES.iter().any(|tree| directory.starts_with(tree));
    (names::is_system(directory) && !is_lasting).then(|| (directory.to_owned(), Harmless::Runtime))
}

/// A library names the templates of its upload form after uploads too.
fn is_template_of_dependency(directory: &Path) -> bool {
    let mut above = directory.ancestors().map(file_name);
    above.any(|name| name == "templates")
        && above.any(|name| of_name(name) == Some(Harmless::Dependencies))
}

fn of_name(name: &str) -> Option<Harmless> {
    let name = name.to_ascii_lowercase();
    let has_word = |wanted: &[&str]| {
        let mut words = name.split(|c: char| !c.is_ascii_alphanumeric());
        words.any(|word| wanted.contains(&word))
    };
    if has_word(&["cache", "caches"]) {
        Some(Harmless::Cache)
    } else if matches!(&*name, "log" | "logs") {
        Some(Harmless::Logs)
    } else if has_word(&["tmp", "temp"]) {
        Some(Harmless::Temporary)
    } else if matches!(&*name, ".git" | ".hg") {
        Some(Harmless::Installation)
    } else if matches!(&*name, "run" | "pids") {
        Some(Harmless::Runtime)
    } else {
        names::is_disposable_name(&name).then_some(Harmless::Dependencies)
    }
}

/// The directory that an operator would replicate for a file's sake, or the file itself if `may_replicate` refuses that.
///
/// Apps spread their files over directories such as `2027/01` or `a3/f0`, and the next file may be in another.
pub fn place_of(file: &Path, may_replicate: &dyn Fn(&Path) -> bool) -> PathBuf {
    const LEVELS_MAX: usize = 6;
    let above = Vec::from_iter(file.ancestors().skip(1).take(LEVELS_MAX));
    let uploads = above.iter().position(|ancestor| {
        names::means_uploads(file_name(ancestor)) && !names::is_shared(ancestor)
    });
    let named = above
        .iter()
        .position(|ancestor| !is_generated(file_name(ancestor)));
    let allowed = |top: usize| {
        above
            .iter()
            .take(top + 1)
            .take_while(|ancestor| may_replicate(ancestor))
            .count()
    };
    let level = match uploads {
        Some(top) if allowed(top) > top => top + 1,
        _ => allowed(named.unwrap_or(above.len().saturating_sub(1))),
    };
    file.ancestors().nth(level).unwrap_or(file).to_owned()
}

/// A pattern such as `/srv/shop/compiled/*.php`, which stands for the files that an app makes in the same way as this one.
pub(crate) fn series_of(file: &Path) -> Option<PathBuf> {
    let directory = file
        .ancestors()
        .skip(1)
        .find(|ancestor| !is_generated(file_name(ancestor)))?;
    let extension = file
        .extension()
        .and_then(|extension| extension.to_str())
        .filter(|extension| extension.chars().all(char::is_alphabetic));
    Some(
        directory
            .join("*")
            .with_extension(extension.unwrap_or_default()),
    )
}

/// Whether a name is a number, a date, a hash or an id, and not a word that somebody has chosen.
fn is_generated(name: &str) -> bool {
    let is_hexadecimal = name
        .chars()
        .all(|c| c.is_ascii_hexdigit() || "-_".contains(c));
    let digit_count = name.chars().filter(char::is_ascii_digit).count();
    name.len() <= 2 || is_hexadecimal && digit_count > 0 || digit_count >= 4
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_name_suggests_the_class() {
        let roots = BTreeSet::from(["/opt/vendor/shop".into()]);
        for (file, expected) in [
            ("/var/cache/shop/a", Some(Harmless::Cache)),
            ("/var/cache/shop/uploads/a", None),
            ("/var/cache/mediawiki/a", Some(Harmless::Cache)),
            ("/data/uploads/cache/a", Some(Harmless::Cache)),
            ("/data/upload_tmp/a", Some(Harmless::Temporary)),
            ("/data/travel-log/a", None),
            ("/data/app.log", Some(Harmless::Logs)),
            ("/data/error_log", Some(Harmless::Logs)),
            ("/etc/shop/secret-key", None),
            ("/usr/lib/shop/notes.json", None),
            ("/var/lib/nginx/body/1", Some(Harmless::Runtime)),
            ("/opt/vendor/shop/scans/a", None),
            ("/srv/env/site-packages/cms/uploads/a", None),
            ("/srv/shop/templates/uploads/a", None),
            (
                "/srv/env/site-packages/cms/templates/multiple_upload/form.html",
                Some(Harmless::Dependencies),
            ),
            ("/opt/vendor/shop/vendor/a", Some(Harmless::Dependencies)),
        ] {
            let suggested = of_file(file.as_ref(), &roots).map(|(_, why)| why);
            assert_eq!(suggested, expected, "{file}");
        }
    }

    #[test]
    fn a_place_covers_the_next_file_too_and_no_directory_that_is_refused() {
        for (file, expected) in [
            ("/d/app/scans/2027/01/a.pdf", "/d/app/scans"),
            ("/d/app/blobs/a3/f0/a3f0", "/d/app/blobs"),
            ("/d/app/uploads/ann/photos/a.png", "/d/app/uploads"),
            ("/d/app/2027/a.pdf", "/d/app/2027"),
            ("/c1/d/a.pdf", "/c1"),
            ("/d/app/notes.json", "/d/app/notes.json"),
        ] {
            let place = place_of(file.as_ref(), &|it| {
                it != Path::new("/d/app") && it.parent().is_some()
            });
            assert_eq!(place, Path::new(expected));
        }
    }
}
