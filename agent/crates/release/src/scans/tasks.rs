//! Hashes what the agent runs for the app: the names of its jobs and services, and its systemd units.
//!
//! The hashes have absolute names, so one counts only if both nodes list it, or a name above it.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use basic_agent_config::{Loaded, RunOn};
use basic_os::host::signals::Validity;
use basic_os::paths;

use super::files::Hashes;

/// An administrator's units and drop-ins. Those of a package follow its version.
const UNIT_DIRECTORY: &str = "/etc/systemd/system";

pub(crate) struct Tasks {
    /// The agent's configuration file. It stands for `names`, because its other keys differ from host to host.
    pub(crate) file: Option<PathBuf>,
    /// What runs only on the writer, and so nowhere if the writer's settings lack it.
    names: BTreeSet<String>,
    units: BTreeSet<String>,
}

impl Tasks {
    pub(crate) fn of(loaded: &Loaded) -> Self {
        let settings = &loaded.config;
        let services = settings.services.iter();
        let on_writer = services.filter(|(_, service)| service.run_on == RunOn::Writer);
        let names = settings.jobs.keys().chain(on_writer.map(|(name, _)| name));
        Self {
            file: loaded.file.clone().filter(|file| file.is_absolute()),
            names: names.cloned().collect(),
            units: settings
                .units()
                .into_iter()
                .flat_map(with_related)
                .collect(),
        }
    }

    /// Ends `validity` when a unit's files change.
    pub(super) fn follow(&self, validity: &mut Validity) {
        for unit in &self.units {
            let path = Path::new(UNIT_DIRECTORY).join(unit);
            let drop_ins = path.with_added_extension("d");
            validity.follow_path(&path);
            validity.follow_path(&drop_ins);
            validity.follow_entries(&drop_ins, |_| true);
        }
    }

    /// It blocks.
    pub(crate) fn add_to(&self, hashes: &mut Hashes) {
        let mut insert = |path: &Path, hash| hashes.insert(path.display().to_string(), hash);
        if let Some(file) = &self.file {
            insert(file, hash_lines(self.names.iter().map(String::as_str)));
        }
        for unit in &self.units {
            let path = Path::new(UNIT_DIRECTORY).join(unit);
            insert(&path, hash_unit(&path));
        }
    }
}

/// A unit, the service of a timer or the socket of a service, and their templates.
fn with_related(unit: &str) -> Vec<String> {
    let mut units = vec![unit.to_owned()];
    match unit.rsplit_once('.') {
        Some((name, "timer")) => units.push(format!("{name}.service")),
        Some((name, "service")) => units.push(format!("{name}.socket")),
        _ => {}
    }
    let templates = Vec::from_iter(units.iter().filter_map(|unit| {
        let (prefix, instance) = unit.split_once('@')?;
        let (_, suffix) = instance.rsplit_once('.')?;
        Some(format!("{prefix}@.{suffix}"))
    }));
    units.extend(templates);
    units
}

/// Hashes the settings in a unit's file and its drop-ins. Any of them may be missing.
fn hash_unit(path: &Path) -> blake3::Hash {
    let directory = path.with_added_extension("d");
    let entries = paths::read_dir(&directory).into_iter().flatten().flatten();
    let names = BTreeSet::from_iter(entries.map(|entry| PathBuf::from(entry.file_name())));
    let is_drop_in = |name: &&PathBuf| {
        name.extension()
            .is_some_and(|extension| extension == "conf")
    };
    let drop_ins = names
        .iter()
        .filter(is_drop_in)
        .map(|name| directory.join(name));
    let files = [path.to_owned()].into_iter().chain(drop_ins);
    let texts = Vec::from_iter(files.filter_map(|file| paths::read_to_string(file).ok()));
    let lines = texts.iter().flat_map(|text| text.lines()).map(str::trim);
    hash_lines(lines.filter(|line| !line.is_empty() && !line.starts_with(['#', ';'])))
}

fn hash_lines<'a>(lines: impl Iterator<Item = &'a str>) -> blake3::Hash {
    let mut hasher = blake3::Hasher::new();
    for line in lines {
        hasher.update(line.as_bytes()).update(b"\n");
    }
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_drop_in_changes_a_units_hash_and_a_comment_does_not() {
        let directory = tempfile::tempdir().unwrap();
        let unit = directory.path().join("shop.service");
        let drop_ins = directory.path().join("shop.service.d");
        fs::write(&unit, "[Service]\nExecStart=/srv/shop\n").unwrap();
        let plain = hash_unit(&unit);
        fs::write(&unit, "# The shop\r\n[Service]\r\n\r\nExecStart=/srv/shop").unwrap();
        fs::create_dir(&drop_ins).unwrap();
        fs::write(drop_ins.join("override.conf~"), "[Unit]\n").unwrap();
        assert_eq!(hash_unit(&unit), plain);
        fs::write(drop_ins.join("override.conf"), "[Service]\nEnvironment=A=1").unwrap();
        assert_ne!(hash_unit(&unit), plain);
    }

    #[test]
    fn templates_and_sockets_are_compared_with_their_units() {
        assert_eq!(
            with_related("shop.service"),
            ["shop.service", "shop.socket"]
        );
        assert_eq!(
            with_related("mail@a.b.timer"),
            [
                "mail@a.b.timer",
                "mail@a.b.service",
                "mail@.timer",
                "mail@.service"
            ]
        );
    }

    #[test]
    fn a_missing_job_changes_the_hash_of_the_configuration_file() {
        let hashes = |names: &[&str]| {
            let tasks = Tasks {
                file: Some("/etc/agent.toml".into()),
                names: names.iter().map(|name| (*name).to_owned()).collect(),
                units: BTreeSet::new(),
            };
            let mut hashes = Hashes::new();
            tasks.add_to(&mut hashes);
            hashes["/etc/agent.toml"]
        };
        assert_ne!(hashes(&["mail", "report"]), hashes(&["mail"]));
        assert_ne!(hashes(&["mail", "report"]), hashes(&["mailreport"]));
    }
}
