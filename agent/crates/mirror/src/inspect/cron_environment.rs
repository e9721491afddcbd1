//! The variables that cron gives a command: those of PAM, then its own defaults, and then the crontab's.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use basic_os::host::facts::observe_secret;
use basic_os::host::redact;
use basic_os::paths;
use serde::{Deserialize, Serialize};

use super::crontab::{Daemon, Line};

const ENVIRONMENT_FILE: &str = "/etc/environment";
const RULES_FILE: &str = "/etc/security/pam_env.conf";
/// PAM's own limit on nested includes is higher, but no system comes near either.
const INCLUDE_DEPTH_MAX: usize = 8;

/// Returns a file's text, or `None` if it does not exist.
type Reader<'a> = &'a dyn Fn(&Path) -> io::Result<Option<String>>;

/// What PAM's module `pam_env` sets for cron on this host.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct PamEnvironment {
    variables: BTreeMap<String, String>,
    /// The files with rules that set further variables. Their syntax is not evaluated.
    pub unread: Vec<PathBuf>,
}

impl PamEnvironment {
    pub fn of(daemon: Daemon) -> io::Result<Self> {
        let read = |path: &Path| {
            let named = |error| io::Error::other(format!("{}: {error}", path.display()));
            let bytes = paths::if_present(fs::read(path)).map_err(named)?;
            Ok(bytes.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
        };
        let service = if daemon.is_cronie { "crond" } else { "cron" };
        let look = || {
            Self::read(service, &read)
                .map_err(|error| basic_os::host::facts::Unknown::new("/etc/pam.d", &error))
        };
        let redacted = |mut this: Self| {
            this.variables
                .values_mut()
                .for_each(|value| *value = redact::HIDDEN.to_owned());
            this
        };
        Ok(observe_secret(
            format_args!("pam {service}"),
            look,
            redacted,
        )?)
    }

    /// All variables of a line whose user has this home directory.
    pub fn of_line(&self, daemon: Daemon, line: &Line, home: &str) -> Vec<(String, String)> {
        let mut variables = self.variables.clone();
        let mut set = |name: &str, value: &str| variables.insert(name.to_owned(), value.to_owned());
        set("SHELL", "/bin/sh");
        set("HOME", home);
        match daemon {
            Daemon {
                inherits_path: true,
                ..
            } => None,
            Daemon {
                is_cronie: true, ..
            } => set("PATH", "/usr/bin:/bin:/usr/sbin:/sbin"),
            _ => set("PATH", "/usr/bin:/bin"),
        };
        for (name, value) in &line.variables {
            set(
                name,
                if daemon.is_cronie {
                    value
                } else {
                    as_debians_cron(value)
                },
            );
        }
        set("LOGNAME", &line.user);
        variables.into_iter().collect()
    }

    fn read(service: &str, read: Reader<'_>) -> io::Result<Self> {
        let mut this = Self::default();
        // cron sets the credentials, and then opens a session.
        for group in ["auth", "session"] {
            this.read_service(service, group, read, INCLUDE_DEPTH_MAX)?;
        }
        Ok(this)
    }

    fn read_service(
        &mut self,
        name: &str,
        group: &str,
        read: Reader<'_>,
        depth: usize,
    ) -> io::Result<()> {
        let too_deep = || io::Error::other(format!("PAM's file {name} includes itself"));
        let depth = depth.checked_sub(1).ok_or_else(too_deep)?;
        let text = read(&Path::new("/etc/pam.d").join(name))?.unwrap_or_default();
        for line in logical_lines(&text) {
            let words = Vec::from_iter(line.split_whitespace());
            match words[..] {
                ["@include", other] => self.read_service(other, group, read, depth)?,
                [own, ..] if own.trim_start_matches('-') != group => {}
                [_, "include" | "substack", other] => {
                    self.read_service(other, group, read, depth)?;
                }
                _ if words.iter().any(|word| word.ends_with("pam_env.so")) => {
                    self.read_module(&words, read)?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn read_module(&mut self, words: &[&str], read: Reader<'_>) -> io::Result<()> {
        let option = |name: &str| words.iter().rev().find_map(|word| word.strip_prefix(name));
        let rules = PathBuf::from(option("conffile=").unwrap_or(RULES_FILE));
        let has_rules = read(&rules)?.is_some_and(|text| !logical_lines(&text).is_empty());
        if has_rules && !self.unread.contains(&rules) {
            self.unread.push(rules);
        }
        if option("readenv=") != Some("0") {
            let path = option("envfile=").unwrap_or(ENVIRONMENT_FILE);
            self.assign(&read(path.as_ref())?.unwrap_or_default());
        }
        Ok(())
    }

    /// A name without `=` unsets the variable. Nothing is expanded, and only the outermost quotes are removed.
    fn assign(&mut self, text: &str) {
        const QUOTES: [char; 2] = ['"', '\''];
        for line in logical_lines(text) {
            let line = line.strip_prefix("export ").unwrap_or(&line);
            let Some((name, value)) = line.split_once('=') else {
                self.variables.remove(line);
                continue;
            };
            let inner = value.strip_prefix(QUOTES);
            let value = inner.map_or(value, |inner| inner.strip_suffix(QUOTES).unwrap_or(inner));
            if !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
                self.variables.insert(name.to_owned(), value.to_owned());
            }
        }
    }
}

/// PAM's lines that are not empty. A `#` begins a comment even within quotes, and a backslash joins two lines.
fn logical_lines(text: &str) -> Vec<String> {
    let mut lines = Vec::new();
    let mut joined = String::new();
    for line in text.split('\n') {
        let line = line.trim_start_matches([' ', '\t']);
        let line = line.split('#').next().unwrap_or_default();
        if let Some(start) = line.trim_end_matches([' ', '\t']).strip_suffix('\\') {
            joined += start;
        } else if !joined.is_empty() || !line.is_empty() {
            lines.push(std::mem::take(&mut joined) + line);
        }
    }
    lines
}

/// Once it has removed a value's quotes, Debian's cron also removes the blanks at its end, and a second pair of quotes.
fn as_debians_cron(value: &str) -> &str {
    let value = value.trim_end();
    let unquoted = |quote: char| value.strip_prefix(quote)?.strip_suffix(quote);
    unquoted('"').or_else(|| unquoted('\'')).unwrap_or(value)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const DEBIAN: &str = "@include common-auth\nsession required pam_env.so\n\
        session [success=ok default=ignore] pam_env.so envfile=/etc/default/locale\n";

    fn host(service: &str, files: &[(&str, &str)]) -> io::Result<PamEnvironment> {
        let read = |path: &Path| match files.iter().find(|(name, _)| path.ends_with(name)) {
            Some((_, "unreadable")) => Err(io::ErrorKind::PermissionDenied.into()),
            found => Ok(found.map(|(_, text)| (*text).to_owned())),
        };
        PamEnvironment::read(service, &read)
    }

    fn shown(variables: impl IntoIterator<Item = (String, String)>) -> String {
        let assignments = variables
            .into_iter()
            .map(|(name, value)| format!("{name}={value}"));
        Vec::from_iter(assignments).join("|")
    }

    #[test]
    fn the_crontab_and_crons_defaults_override_pam() {
        let environment = "PATH=\"/snap/bin\"\nexport A='a b'\nB=x#y\nC=1\nC\nD=pam\nLANG=C";
        let files = [
            ("cron", DEBIAN),
            ("environment", environment),
            ("locale", "LANG=zh_CN.UTF-8"),
        ];
        let pam = host("cron", &files).unwrap();
        let line =
            super::super::crontab::parse("/x".as_ref(), "D=own\n@daily shop a", None).remove(0);
        let of = |inherits_path| {
            let daemon = Daemon {
                is_cronie: false,
                inherits_path,
            };
            shown(pam.of_line(daemon, &line, "/srv"))
        };
        let expected = "A=a b|B=x|D=own|HOME=/srv|LANG=zh_CN.UTF-8|LOGNAME=shop|PATH=/usr/bin:/bin|SHELL=/bin/sh";
        assert_eq!(of(false), expected);
        assert!(of(true).contains("PATH=/snap/bin|"));
    }

    #[test]
    fn red_hats_cron_reads_the_file_through_an_include() {
        let files = [
            ("crond", "auth include system-auth\naccount include missing"),
            ("system-auth", "auth required pam_env.so"),
            ("environment", "A=1"),
            ("pam_env.conf", "# note\nB DEFAULT=2"),
        ];
        let pam = host("crond", &files).unwrap();
        assert_eq!(pam.unread, [Path::new(RULES_FILE)]);
        assert_eq!(shown(pam.variables), "A=1");
    }

    #[test]
    fn a_file_that_cannot_be_read_is_an_error() {
        for name in [
            "cron",
            "common-auth",
            "environment",
            "locale",
            "pam_env.conf",
        ] {
            assert!(
                host("cron", &[(name, "unreadable"), ("cron", DEBIAN)]).is_err(),
                "{name}"
            );
        }
        assert!(host("cron", &[("cron", "@include cron")]).is_err());
    }

    proptest! {
        #[test]
        fn no_text_makes_the_reader_panic(text in "[A=\\\\'\" \t\n#é]{0,40}") {
            let mut pam = PamEnvironment::default();
            pam.assign(&text);
            prop_assert!(pam.variables.keys().all(|name| name.chars().all(|c| c == 'A')));
        }
    }
}
