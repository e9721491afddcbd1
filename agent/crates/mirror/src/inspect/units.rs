//! The services and timers of this host that are active or enabled.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use super::files::small_text;
use super::service::Service;
use basic_os::host::facts::Fact;
use basic_os::host::listing::matching;
use basic_os::host::names::file_name;
use basic_os::host::units::{self, AGENT as UNIT, is_packaged};

const PROPERTIES: &str = "Id,LoadState,ActiveState,Transient,FragmentPath,Type,User,WorkingDirectory,\
    ExecStart,Environment,EnvironmentFiles,Unit,TriggeredBy,Requires,BindsTo,Requisite,PartOf,RequiredBy,BoundBy,WantedBy";

/// A service, or a timer with the facts of its service.
#[derive(Clone, Debug, Default)]
pub struct Unit {
    pub name: String,
    /// The service that it is, or that it starts.
    pub service: String,
    /// Empty for root.
    pub user: String,
    pub directory: PathBuf,
    /// Its command, directory and variables, in which it may name an app. They may hold secrets.
    pub mentions: String,
    /// Whether a package has installed it, rather than an administrator.
    pub is_packaged: bool,
    /// Whether it is a timer, or a service that runs now and is meant to stay.
    pub is_lasting: bool,
    /// The units without which it stops.
    pub needs: Vec<String>,
    /// The services that start it.
    pub needed_by: Vec<String>,
}

/// Asks systemd about each unit only once, for as long as that stays active or enabled.
#[derive(Debug, Default)]
pub struct Catalog(BTreeMap<String, Option<Unit>>);

/// A unit's properties. Some occur more than once.
struct Properties<'a>(&'a str);

impl Unit {
    pub fn is_timer(&self) -> bool {
        self.name.ends_with(".timer")
    }
}

impl Catalog {
    /// Leaves out transient units, database servers, and services that a timer starts. Empty without systemd.
    ///
    /// While systemd does not respond, the earlier list stands, and the snapshot has the unknown fact.
    pub fn units(&mut self) -> Vec<Unit> {
        let _ = self.refresh();
        let mut units = Vec::from_iter(self.0.values().flatten().cloned());
        let timed = units.iter().filter(|unit| unit.is_timer());
        let timed = BTreeSet::from_iter(timed.map(|timer| timer.service.clone()));
        units.retain(|unit| !timed.contains(&unit.name));
        units
    }

    fn refresh(&mut self) -> Fact<()> {
        let names = names()?;
        self.0.retain(|name, _| names.contains(name));
        let new = names.iter().filter(|name| !self.0.contains_key(*name));
        let new = Vec::from_iter(new.map(String::as_str));
        let shown = units::show(&new, PROPERTIES)?;
        let blocks = Vec::from_iter(shown.split("\n\n").map(Properties));
        let started = blocks.iter().map(|block| block.get("Unit"));
        let started = units::show(
            &Vec::from_iter(started.filter(|name| !name.is_empty())),
            PROPERTIES,
        )?;
        let started = Vec::from_iter(started.split("\n\n").map(Properties));
        for own in blocks.iter().filter(|block| !block.get("Id").is_empty()) {
            let service = started
                .iter()
                .find(|block| block.get("Id") == own.get("Unit"));
            let service = service.filter(|_| own.get("Id").ends_with(".timer"));
            self.0
                .insert(own.get("Id").to_owned(), unit(own, service.unwrap_or(own)));
        }
        Ok(())
    }
}

fn names() -> Fact<BTreeSet<String>> {
    let Some(active) = units::active()? else {
        return Ok(BTreeSet::new());
    };
    let active = active.iter().map(String::as_str);
    // `systemctl list-unit-files` would take a hundred times as long.
    let enabled = matching("/etc/systemd/system/*.wants/*".as_ref());
    let is_wanted = |name: &&str| {
        (name.ends_with(".service") || name.ends_with(".timer")) && !name.contains("@.")
    };
    let all = active.chain(enabled.iter().map(|link| file_name(link)));
    Ok(all.filter(is_wanted).map(str::to_owned).collect())
}

fn unit(own: &Properties<'_>, service: &Properties<'_>) -> Option<Unit> {
    let name = own.get("Id");
    let is_timer = name.ends_with(".timer");
    let commands = Vec::from_iter(service.all("ExecStart")).join("\n");
    let is_server = |word: &str| Service::of_program(file_name(word.as_ref())).is_some();
    let is_timed = !is_timer && own.get("TriggeredBy").contains(".timer");
    if own.get("LoadState") != "loaded"
        || own.get("Transient") == "yes"
        || is_timed
        || name == UNIT
        || commands
            .split(' ')
            .filter_map(|word| word.strip_prefix("path="))
            .any(is_server)
    {
        return None;
    }
    let directory = service
        .get("WorkingDirectory")
        .trim_start_matches(['!', '-']);
    let mut mentions = format!("{commands}\n{directory}\n{}", service.get("Environment"));
    for file in service
        .all("EnvironmentFiles")
        .filter_map(|entry| entry.rsplit_once(" ("))
    {
        mentions += &format!("\n{}\n{}", file.0, small_text(file.0.as_ref()));
    }
    let mut needed_by = service.words(&["RequiredBy", "BoundBy", "WantedBy"]);
    needed_by.retain(|unit| unit.ends_with(".service"));
    Some(Unit {
        name: name.to_owned(),
        service: service.get("Id").to_owned(),
        user: service.get("User").to_owned(),
        directory: directory.into(),
        mentions,
        is_packaged: is_packaged(own.get("FragmentPath")),
        is_lasting: is_timer || own.get("ActiveState") == "active" && own.get("Type") != "oneshot",
        needs: service.words(&["Requires", "BindsTo", "Requisite", "PartOf"]),
        needed_by,
    })
}

impl<'a> Properties<'a> {
    fn all(&self, name: &str) -> impl Iterator<Item = &'a str> {
        let lines = self.0.lines();
        lines.filter_map(move |line| line.strip_prefix(name)?.strip_prefix('='))
    }

    fn get(&self, name: &str) -> &'a str {
        self.all(name).next().unwrap_or_default()
    }

    fn words(&self, names: &[&str]) -> Vec<String> {
        let words = names
            .iter()
            .flat_map(|name| self.get(name).split_whitespace());
        words.map(str::to_owned).collect()
    }
}
