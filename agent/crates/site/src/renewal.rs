//! What certbot and acme.sh need outside their own directories. Without it, a renewal fails on another writer, and only
//! weeks after the failover.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use basic_agent_cluster::settings::named_file::{self, NamedFile};
use basic_agent_cluster::settings::ownership::NamedAccess;
use basic_agent_config::Config;
use basic_os::host::listing::matching;
use basic_os::paths;
use basic_os::process::is_executable;
use serde::{Deserialize, Serialize};

use crate::front::text::Text;

/// The name of acme.sh's job, and of its home among the directories. Those of its installed certificates begin with it.
pub const ACME_SH: &str = "acme-sh";

/// Where certbot keeps its files.
pub mod certbot {
    pub const DIRECTORY: &str = "/etc/letsencrypt";
    /// The file of options in [`DIRECTORY`].
    pub const OPTIONS: &str = "cli.ini";
    /// The directory in [`DIRECTORY`] that has the settings of each certificate.
    pub const RENEWALS: &str = "renewal";
}

/// It holds credentials.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Renewal {
    /// The hooks' scripts, and the credentials for DNS providers.
    pub files: Vec<NamedFile>,
    /// The hooks' programs that cannot be copied.
    pub programs: BTreeSet<String>,
    /// certbot's plugins.
    pub plugins: BTreeSet<String>,
    /// The directories into which the challenges are written.
    pub web_roots: BTreeMap<PathBuf, NamedAccess>,
}

/// What the clients' settings name.
#[derive(Debug, Default)]
struct Named {
    /// The files of those settings, and the directories that may get more.
    sources: Vec<PathBuf>,
    /// Lines for a shell.
    commands: Vec<String>,
    /// The programs that certbot runs from its directories for hooks.
    hooks: Vec<PathBuf>,
    credentials: BTreeSet<PathBuf>,
    plugins: BTreeSet<String>,
    web_roots: BTreeSet<PathBuf>,
}

impl Renewal {
    /// What this host lacks too is left out, because no other host would be worse for it.
    pub(super) fn gather(settings: &Config) -> io::Result<Self> {
        let named = Named::read(settings)?;
        let is_local = |path: &Path| {
            path.is_absolute()
                && !settings
                    .directories
                    .paths
                    .values()
                    .any(|top| path.starts_with(top))
        };
        let mut this = Self::default();
        for path in named.files().into_iter().filter(|path| is_local(path)) {
            let name = path.display().to_string();
            match NamedFile::read(path, false).map_err(io::Error::other)? {
                Some(file) => this.files.push(file),
                None => this.programs.extend(is_executable(&name).then_some(name)),
            }
        }
        for root in named.web_roots.into_iter().filter(|root| is_local(root)) {
            if let Some(metadata) = paths::if_present(root.metadata())? {
                let access =
                    NamedAccess::of_directory(&metadata, &root).map_err(io::Error::other)?;
                this.web_roots.insert(root, access);
            }
        }
        Ok(Self {
            plugins: named.plugins,
            ..this
        })
    }

    /// The hooks' programs and the credentials, wherever they are.
    pub fn named_files(settings: &Config) -> io::Result<BTreeSet<PathBuf>> {
        Ok(Named::read(settings)?.files())
    }

    /// The paths whose change can change the result of [`Self::gather`], which also reports any error.
    pub(super) fn sources(settings: &Config) -> Vec<PathBuf> {
        Named::read(settings).map_or(Vec::new(), |named| {
            named.files().into_iter().chain(named.sources).collect()
        })
    }
}

impl Named {
    fn read(settings: &Config) -> io::Result<Self> {
        let mut this = Self::default();
        let directories = &settings.directories.paths;
        let certbot = Path::new(certbot::DIRECTORY);
        let mut patterns = Vec::new();
        if directories.values().any(|path| path == certbot) {
            patterns.extend([
                certbot.join("renewal/*.conf"),
                certbot.join(certbot::OPTIONS),
            ]);
            this.sources.push(certbot.join(certbot::RENEWALS));
            this.sources
                .extend(matching(&certbot.join("renewal-hooks/*")));
            // A hook there may be a link to a script elsewhere.
            for hook in matching(&certbot.join("renewal-hooks/*/*")) {
                this.hooks.extend(paths::if_present(hook.canonicalize())?);
            }
        }
        if let Some(home) = directories.get(ACME_SH) {
            patterns.push(home.join("*/*.conf"));
            this.sources.push(home.clone());
            this.commands.extend(
                settings
                    .jobs
                    .get(ACME_SH)
                    .and_then(|job| job.command.words().last().cloned()),
            );
        }
        for file in patterns.iter().flat_map(|pattern| matching(pattern)) {
            if let Some(content) = paths::if_present(Text::read(&file))? {
                this.add(&content.text);
            }
            this.sources.push(file);
        }
        Ok(this)
    }

    fn add(&mut self, text: &str) {
        for (key, value) in assignments(text) {
            let key = key.replace('-', "_");
            if key.ends_with("_hook") || key.ends_with("Hook") || key == "Le_ReloadCmd" {
                self.commands.push(value);
            } else if key.ends_with("_credentials") {
                self.credentials.insert(value.into());
            } else if matches!(&*key, "authenticator" | "installer") && value != "None" {
                self.plugins.insert(value);
            } else if matches!(&*key, "webroot_path" | "Le_Webroot") || key.contains('.') {
                // A key with a dot is a domain in certbot's `webroot_map`.
                let roots = value
                    .split(',')
                    .map(str::trim)
                    .filter(|root| root.starts_with('/'));
                self.web_roots.extend(roots.map(PathBuf::from));
            }
        }
    }

    /// The credentials, and the programs in the commands. Any other path in a command may be its output.
    fn files(&self) -> BTreeSet<PathBuf> {
        let mut candidates = self.hooks.clone();
        for command in self
            .commands
            .iter()
            .flat_map(|line| line.split([';', '&', '|', '\n']))
        {
            let words = words(command);
            let own = words.first().map(|name| {
                ["/usr/local/sbin", "/usr/local/bin"].map(|top| Path::new(top).join(name))
            });
            candidates.extend(own.into_iter().flatten());
            for word in &words {
                // A word with a space is a path, or a command of its own, as after `sh -c`.
                candidates.push(word.into());
                candidates.extend(word.split_whitespace().map(PathBuf::from));
            }
        }
        candidates.retain(|path| {
            path.is_absolute()
                && (named_file::is_script(path) || is_executable(&path.to_string_lossy()))
        });
        self.credentials.iter().cloned().chain(candidates).collect()
    }
}

/// The files in the replicated directories with which a client can change the site's DNS records, or order certificates.
pub fn replicated_credentials(settings: &Config) -> io::Result<Vec<PathBuf>> {
    let directories = &settings.directories.paths;
    let mut files = Vec::from_iter(Named::read(settings)?.credentials);
    files.extend(matching(
        &Path::new(certbot::DIRECTORY).join("accounts/*/*/*/private_key.json"),
    ));
    if let Some(home) = directories.get(ACME_SH) {
        for pattern in [
            "account.conf",
            "*/*.conf",
            "ca/*/*/account.key",
            "ca/*/*/*/account.key",
        ] {
            files.extend(matching(&home.join(pattern)));
        }
    }
    files.retain(|file| file.is_file() && directories.values().any(|top| file.starts_with(top)));
    Ok(files)
}

/// The lines `KEY = VALUE` of either client's settings. acme.sh encodes its hooks.
pub fn assignments(text: &str) -> impl Iterator<Item = (&str, String)> {
    let decode = |value: &str| {
        let encoded = value
            .strip_prefix("__ACME_BASE64__START_")?
            .strip_suffix("__ACME_BASE64__END_")?;
        String::from_utf8(STANDARD.decode(encoded).ok()?).ok()
    };
    text.lines()
        .filter(|line| !line.trim_start().starts_with('#'))
        .filter_map(move |line| {
            let (key, value) = line.split_once('=')?;
            let value = unquote(value.trim());
            (!value.is_empty()).then(|| {
                (
                    key.trim(),
                    decode(value).unwrap_or_else(|| value.to_owned()),
                )
            })
        })
}

/// Removes the quotes that enclose a whole value. Those around a part of it are for the shell.
fn unquote(value: &str) -> &str {
    let enclosed = |quote: &str| {
        let inner = value.strip_prefix(quote)?.strip_suffix(quote)?;
        (!inner.contains(quote)).then_some(inner)
    };
    ["'''", "\"\"\"", "'", "\""]
        .into_iter()
        .find_map(enclosed)
        .unwrap_or(value)
}

/// The words of a shell command without their quotes. A command whose quotes do not match is split at every space.
pub fn words(command: &str) -> Vec<String> {
    shlex::split(command).unwrap_or_else(|| {
        command
            .split_whitespace()
            .map(|word| word.replace(['\'', '"'], ""))
            .collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hook_whose_path_has_a_space_is_found() {
        for value in [
            r#"'"/opt/my hooks/a.sh"'"#,
            r#""'/opt/my hooks/a.sh' --reload""#,
            r#""/opt/my hooks/a.sh" "an argument""#,
            r#"'''"/opt/my hooks/a.sh" 'b' >/dev/null'''"#,
            r"/opt/my\ hooks/a.sh",
        ] {
            let mut named = Named::default();
            named.add(&format!("renew_hook = {value}"));
            assert_eq!(
                named.files(),
                [PathBuf::from("/opt/my hooks/a.sh")].into(),
                "{value}"
            );
        }
    }

    #[test]
    fn the_scripts_of_a_quoted_command_are_found() {
        let mut named = Named::default();
        named.add("pre_hook = sh -c '/opt/a.sh now'\npost_hook = sh -c '/opt/b.sh; /opt/c.sh'");
        let mut files = named.files();
        files.retain(|file| !file.ends_with("sh"));
        assert_eq!(
            files,
            ["/opt/a.sh", "/opt/b.sh", "/opt/c.sh"]
                .map(PathBuf::from)
                .into()
        );
    }

    #[test]
    fn hooks_credentials_plugins_and_web_roots_are_found() {
        let mut named = Named::default();
        named.add(
            &[
                "authenticator = dns-cloudflare",
                "installer = None",
                "dns_cloudflare_credentials = /etc/dns.ini",
                "# pre_hook = /opt/old.sh",
                "deploy-hook = \"/opt/a.sh >> /var/log/hook; python3 /opt/b.py\"",
                "webroot_path = /srv/a,",
                "[[webroot_map]]",
                "b.test = /srv/b",
            ]
            .join("\n"),
        );
        named.add(&format!(
            "Le_Webroot='dns_cf,/srv/c'\nLe_ReloadCmd='__ACME_BASE64__START_{}__ACME_BASE64__END_'",
            STANDARD.encode("/opt/c.sh")
        ));
        let mut files = named.files();
        files.retain(|file| !file.ends_with("python3"));
        assert_eq!(
            files,
            ["/opt/a.sh", "/opt/b.py", "/opt/c.sh", "/etc/dns.ini"]
                .map(PathBuf::from)
                .into()
        );
        assert_eq!(named.plugins, ["dns-cloudflare".to_owned()].into());
        assert_eq!(
            named.web_roots,
            ["/srv/a", "/srv/b", "/srv/c"].map(PathBuf::from).into()
        );
    }
}
