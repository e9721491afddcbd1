//! The variables that an application server gives the app from its own files and arguments.
//!
//! A standby runs no such server, so the files are read here. Whatever is not understood becomes a warning, because a
//! migration that lacks a variable may use another database.

mod php_fpm;
#[cfg(test)]
mod tests;
mod uwsgi;

use std::io;
use std::path::{Path, PathBuf};

use basic_os::account::Account;
use basic_os::host::listing::matching;
use basic_os::program::Program;

use crate::service::context::Variables;

/// The files that are read for one app. It ends a cycle of includes.
const FILES_MAX: usize = 256;

/// How the app's server is started.
pub(crate) struct Server<'a> {
    pub(crate) words: &'a [String],
    pub(crate) start_directory: &'a Path,
    /// The variables with which it starts.
    pub(crate) inherited: &'a Variables,
    /// These three tell the app from the server's other apps.
    pub(crate) app_user: Option<&'a str>,
    pub(crate) app_directory: Option<&'a Path>,
    pub(crate) app_files: &'a [PathBuf],
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Found {
    pub(crate) variables: Variables,
    /// They quote no value.
    pub(crate) warnings: Vec<String>,
}

/// One of a server's apps: a pool of PHP-FPM, or an instance of uwsgi.
#[derive(Default)]
struct Hosted {
    file: PathBuf,
    user: Option<String>,
    directory: Option<PathBuf>,
    found: Found,
}

pub(crate) trait Files {
    fn read(&self, path: &Path) -> io::Result<String>;
    fn is_directory(&self, path: &Path) -> bool;
    /// The paths that match a pattern with wildcards, in order.
    fn matching(&self, pattern: &Path) -> Vec<PathBuf>;
}

/// Reads as the account that starts the server. The app may be able to edit its file, and name another's secret there.
pub(crate) struct HostFiles {
    pub(crate) user: Option<String>,
}

impl Server<'_> {
    pub(crate) fn variables(&self, files: &dyn Files) -> Found {
        for (index, word) in self.words.iter().enumerate() {
            let arguments = &self.words[index + 1..];
            let hosted = match word.rsplit('/').next().unwrap_or(word) {
                "uwsgi" | "uwsgi-core" | "uwsgi-emperor" | "uwsgi_python3" => {
                    uwsgi::apps(self, word, arguments, files)
                }
                "gunicorn" | "gunicorn3" => {
                    let assignments = values_of(arguments, &["--env", "-e"]);
                    return Found {
                        variables: assignments.filter_map(assignment).collect(),
                        ..Found::default()
                    };
                }
                name if index == 0 && name.starts_with("php-fpm") => {
                    php_fpm::pools(self, arguments, files)
                }
                _ => continue,
            };
            return hosted.map_or_else(Found::warning, |hosted| self.choose(hosted));
        }
        Found::default()
    }

    /// Another app's variables are its secrets, so a doubt gives none.
    fn choose(&self, mut hosted: Vec<Hosted>) -> Found {
        let tests: [&dyn Fn(&Hosted) -> bool; 3] = [
            &|app| app.user.is_some() && app.user.as_deref() == self.app_user,
            &|app| app.directory.is_some() && app.directory.as_deref() == self.app_directory,
            &|app| self.app_files.contains(&app.file),
        ];
        for test in tests {
            if hosted.iter().any(test) {
                hosted.retain(test);
            }
        }
        if hosted.windows(2).any(|pair| pair[0].found != pair[1].found) {
            return Found::warning(
                "its server has several apps with different variables".to_owned(),
            );
        }
        hosted.pop().map(|app| app.found).unwrap_or_default()
    }

    fn inherited(&self, name: &str) -> Option<&str> {
        self.inherited
            .iter()
            .rfind(|(own, _)| own == name)
            .map(|(_, value)| value.as_str())
    }
}

impl Found {
    fn warning(cause: String) -> Self {
        let mut found = Self::default();
        found.warn(&cause);
        found
    }

    fn warn(&mut self, cause: &str) {
        self.warnings.push(format!("this command may lack variables that the app has, because {cause}; put them in [app] environment_file"));
    }
}

impl Files for HostFiles {
    fn read(&self, path: &Path) -> io::Result<String> {
        let Some(name) = self
            .user
            .as_ref()
            .filter(|_| rustix::process::geteuid().is_root())
        else {
            return Ok(String::from_utf8_lossy(&basic_os::paths::read(path)?).into_owned());
        };
        let account = Account::find(name)?.ok_or(io::ErrorKind::PermissionDenied)?;
        let mut reader = Program::new("timeout");
        reader
            .args(["5", "head", "-c", "1M", "--"])
            .arg(path)
            .user(account.user, account.group);
        reader.run().map_err(io::Error::other)
    }

    fn is_directory(&self, path: &Path) -> bool {
        path.is_dir()
    }

    fn matching(&self, pattern: &Path) -> Vec<PathBuf> {
        let mut paths = matching(pattern);
        paths.retain(|path| path.exists());
        paths.sort();
        paths
    }
}

fn read(files: &dyn Files, path: &Path) -> Result<String, String> {
    files
        .read(path)
        .map_err(|error| format!("{} cannot be read: {error}", path.display()))
}

/// The values of an option, as in `--name value` and `--name=value`.
fn values_of<'a>(arguments: &'a [String], names: &'a [&str]) -> impl Iterator<Item = &'a str> {
    arguments
        .iter()
        .enumerate()
        .filter_map(|(index, word)| match word.split_once('=') {
            Some((name, value)) => names.contains(&name).then_some(value),
            None => Some(
                arguments
                    .get(index + 1)
                    .filter(|_| names.contains(&word.as_str()))?
                    .as_str(),
            ),
        })
}

fn assignment(text: &str) -> Option<(String, String)> {
    let (name, value) = text
        .split_once('=')
        .filter(|(name, _)| !name.is_empty() && !text.contains('\0'))?;
    Some((name.to_owned(), value.to_owned()))
}

/// Replaces each `{open}NAME{close}`. It fails if `lookup` does.
fn substitute(
    text: &str,
    open: &str,
    close: char,
    lookup: impl Fn(&str) -> Option<String>,
) -> Option<String> {
    let mut result = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once(open)
        && let Some((name, after)) = after.split_once(close)
    {
        result += before;
        result += &lookup(name)?;
        rest = after;
    }
    Some(result + rest)
}
