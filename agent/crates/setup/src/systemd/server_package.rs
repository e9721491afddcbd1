//! Fits the distribution's package of MySQL or MariaDB to a server that the agent runs.

use std::fs;
use std::path::{Path, PathBuf};

use basic_agent_config::Config;

use super::host_file::{Content, HostFile, read};
use crate::error::{Result, about, refuse};
use crate::host::Host;
use crate::steps::{AppendText, Saved};

const PROFILES_DIR: &str = "/etc/apparmor.d";
/// The AppArmor profiles of the packages. Each includes the file of the same name in `local/`.
const PROFILES: [&str; 3] = ["usr.sbin.mysqld", "usr.sbin.mariadbd", "mariadbd"];
/// It exists while the kernel enforces AppArmor's profiles.
const APPARMOR_ACTIVE: &str = "/sys/kernel/security/apparmor/profiles";
const RULES_COMMENT: &str =
    "# Basic Agent prepares copies, replays and drills beside the data directory.";

const PACKAGED_DATA_DIR: &str = "/var/lib/mysql";
pub(crate) const FROZEN: &str = "/etc/mysql/FROZEN";
/// The start script of a package that knows [`FROZEN`] names that file.
const START_SCRIPT: &str = "/usr/share/mysql/mysql-systemd-start";
const FROZEN_TEXT: &str = "\
Basic Agent runs this MySQL server, and nothing is wrong with it.

While this file exists, upgrades of the package install the new programs, and
leave the running server and its data alone. Restart the agents afterwards, one
at a time. `basic-agent uninstall` deletes this file, so that
mysql.service can start again.
";

/// The local rules that the installed profiles lack. They admit only the data directory itself.
pub(super) fn apparmor_rules(settings: &Config) -> Result<Vec<HostFile>> {
    let data_dirs = mysql_data_dirs(settings);
    if data_dirs.is_empty() {
        return Ok(Vec::new());
    }
    let mut files = Vec::new();
    for name in PROFILES {
        let profile = Path::new(PROFILES_DIR).join(name);
        let include = format!("<local/{name}>");
        if !read(&profile)?.is_some_and(|text| text.contains(&include)) {
            continue;
        }
        let path = Path::new(PROFILES_DIR).join("local").join(name);
        let before = read(&path)?.unwrap_or_default();
        let mut text = String::new();
        for data_dir in &data_dirs {
            text.extend(missing_rules(&format!("{before}{text}"), data_dir)?);
        }
        if text.is_empty() {
            continue;
        }
        let purpose = "so that AppArmor lets the server work on copies of its data";
        let mut file = HostFile {
            content: Content::Appended(text),
            ..HostFile::new(path, "", purpose)
        };
        if Path::new(APPARMOR_ACTIVE).exists() {
            file.reload = reload_of(&profile);
        }
        files.push(file);
    }
    Ok(files)
}

/// The steps that have added the agent's rules to the profiles, as far as those have them.
pub(crate) fn added_rules(host: &mut dyn Host) -> Result<Vec<AppendText>> {
    let mut steps = Vec::new();
    for name in PROFILES {
        let path = Path::new(PROFILES_DIR).join("local").join(name);
        let text = Saved::read(host, &path)?
            .map(|it| it.text)
            .unwrap_or_default();
        let Some(start) = text.find(RULES_COMMENT) else {
            continue;
        };
        let is_active = host.look(APPARMOR_ACTIVE.as_ref())?.is_some();
        let reload = is_active.then(|| reload_of(&Path::new(PROFILES_DIR).join(name)));
        steps.push(AppendText {
            path,
            // The comment, and two rules.
            text: text[start..].split_inclusive('\n').take(3).collect(),
            // The profile includes the file, so it must stay.
            existed: true,
            purpose: String::new(),
            reload: reload.unwrap_or_default(),
        });
    }
    Ok(steps)
}

fn reload_of(profile: &Path) -> Vec<String> {
    let profile = profile.display().to_string();
    let words = [
        "apparmor_parser",
        "--replace",
        "--skip-read-cache",
        "--write-cache",
        &profile,
    ];
    words.map(str::to_owned).into()
}

/// During an upgrade, the scripts of Debian's and Ubuntu's MySQL close the socket's directory, and start a second server
/// on the data. That fails, and leaves the package half configured. Their own switch for skipping that is a file.
pub(super) fn freeze(settings: &Config) -> Result<Option<HostFile>> {
    let packaged = fs::canonicalize(PACKAGED_DATA_DIR).ok();
    let is_packaged =
        packaged.is_some_and(|packaged| mysql_data_dirs(settings).contains(&packaged));
    let is_known = is_packaged && read(START_SCRIPT)?.is_some_and(|text| text.contains(FROZEN));
    // The package's own file is a link, which may dangle.
    let is_frozen = Path::new(FROZEN).symlink_metadata().is_ok();
    let purpose = "so that an upgrade of MySQL's package leaves the running server alone";
    Ok((is_known && !is_frozen).then(|| HostFile::new(FROZEN, FROZEN_TEXT, purpose)))
}

/// Lets the package's unit start the server on this data again.
pub fn thaw(data_dir: &Path) -> Result<()> {
    let is_packaged = fs::canonicalize(PACKAGED_DATA_DIR).is_ok_and(|it| it == real(data_dir));
    if is_packaged && read(FROZEN)?.is_some_and(|text| text.starts_with("Basic Agent")) {
        fs::remove_file(FROZEN).map_err(about(FROZEN.as_ref()))?;
    }
    Ok(())
}

fn mysql_data_dirs(settings: &Config) -> Vec<PathBuf> {
    let further = settings
        .further_databases()
        .filter(|(name, _)| {
            basic_agent_app::compose::server::Server::further(settings, name).is_none()
        })
        .filter_map(|(_, own)| mysql_data_dir(&own));
    mysql_data_dir(settings)
        .into_iter()
        .chain(further)
        .collect()
}

/// `None` unless the agent runs a MySQL or MariaDB that is installed on the host.
fn mysql_data_dir(settings: &Config) -> Option<PathBuf> {
    let is_mysql = !settings.database.endpoint()?.is_postgres;
    let is_in_image = settings
        .compose
        .as_ref()
        .is_some_and(|it| it.database.is_some());
    let server = settings
        .database
        .server
        .as_ref()
        .filter(|_| is_mysql && !is_in_image)?;
    Some(real(&server.data_dir))
}

fn real(path: &Path) -> PathBuf {
    path.canonicalize()
        .unwrap_or_else(|_| path.components().collect())
}

/// The lines to add to a file of local rules, or `None` if it has the agent's.
fn missing_rules(before: &str, data_dir: &Path) -> Result<Option<String>> {
    let is_plain = |c: char| !c.is_control() && !r#""\*?[]{}^@"#.contains(c);
    let Some(path) = data_dir.to_str().filter(|path| path.chars().all(is_plain)) else {
        let what = format!("an AppArmor rule cannot name the data directory {data_dir:?}");
        return Err(refuse(what, "rename it"));
    };
    let rules = format!("\"{path}.*/\" rw,\n\"{path}.*/**\" rwk,\n");
    let separator = if before.is_empty() { "" } else { "\n" };
    Ok((!before.contains(&rules)).then(|| format!("{separator}{RULES_COMMENT}\n{rules}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rules_are_added_once_and_keep_the_operators() {
        let data_dir = Path::new("/var/lib/mysql");
        let added = missing_rules("/data/** r,", data_dir).unwrap().unwrap();
        let text = format!("/data/** r,{added}");
        let lines = Vec::from_iter(text.lines().filter(|line| !line.starts_with('#')));
        let expected = [
            "/data/** r,",
            r#""/var/lib/mysql.*/" rw,"#,
            r#""/var/lib/mysql.*/**" rwk,"#,
        ];
        assert_eq!(lines, expected);
        assert_eq!(missing_rules(&text, data_dir).unwrap(), None);
        assert!(missing_rules("", "/a\" rw, /**".as_ref()).is_err());
    }
}
