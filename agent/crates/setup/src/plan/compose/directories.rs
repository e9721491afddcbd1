//! Turns the volumes and bind mounts that a project's services write into replicated directories.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use basic_agent_app::compose::engine::MountPoint;
use basic_agent_mirror::inspect::mounted::Nature;
use basic_agent_mirror::inspect::volumes::{files_in, is_disposable, is_sqlite};
use basic_agent_mirror::inventory::code::{Code, is_shipped_code};
use basic_os::host::files::PathFacts as _;
use basic_os::host::listing::children;
use basic_os::host::names::{self, file_name};
use toml_edit::InlineTable;

use super::{Found, Plan, Request, Result, as_text, refuse};
use crate::plan::NO_DATABASE;
use crate::plan::directories::is_on_network;

/// Of a directory's files, only the nearest are opened to find a database.
const OPENED_MAX: usize = 2000;

#[derive(Default)]
struct Places {
    /// By their paths, with their names.
    directories: BTreeMap<PathBuf, String>,
    /// Bind mounts with code, which may also hold a database.
    code: Vec<PathBuf>,
}

pub(super) fn decide(
    plan: &mut Plan,
    request: &Request,
    found: &Found,
    services: &[&str],
) -> Result<()> {
    let mut places = Places::default();
    for &name in services.iter().filter(|it| !request.dismisses(it)) {
        for mount in found.running[name]
            .mounts
            .iter()
            .filter(|it| it.is_writable)
        {
            plan.attempt(|plan| places.add(plan, request, found, name, mount));
        }
    }
    let servers = ["database", "redis"].map(|table| plan.get(table, "data_dir").map(PathBuf::from));
    let is_servers = |path: &Path| servers.iter().flatten().any(|data| data.starts_with(path));
    let all = Vec::from_iter(places.directories.keys().cloned());
    places.directories.retain(|path, _| {
        !is_servers(path)
            && !all
                .iter()
                .any(|other| other != path && path.starts_with(other))
    });
    decide_sqlite(plan, request, &places)?;
    if request.has("app.directories") {
        return Ok(());
    }
    let mut named = InlineTable::new();
    for (path, wanted) in &places.directories {
        let numbered = (2..).map(|number| format!("{wanted}-{number}"));
        let name = [wanted.clone()]
            .into_iter()
            .chain(numbered)
            .find(|it| !named.contains_key(it));
        named.insert(name.unwrap_or_default(), as_text(path)?.into());
        plan.found("directory", path.display(), "a container can write to it");
    }
    if !named.is_empty() {
        plan.set("app", "directories", named);
    }
    Ok(())
}

impl Places {
    fn add(
        &mut self,
        plan: &mut Plan,
        request: &Request,
        found: &Found,
        service: &str,
        mount: &MountPoint,
    ) -> Result<()> {
        let source = &mount.source;
        let subject = format!("{service}:{}", mount.destination.display());
        match Nature::of(mount) {
            _ if request.dismisses(&subject) => return Ok(()),
            Nature::File if is_sqlite(source) => {
                let what = format!(
                    "{subject} is an SQLite file that is mounted without its directory, so its journal is in no volume"
                );
                return Err(refuse(what, "mount the directory"));
            }
            // The inventory lists these.
            Nature::File | Nature::Harmless(_) | Nature::OfHost => return Ok(()),
            Nature::Directory => {}
        }
        let is_bind = mount.r#type == "bind";
        let mut definitions = found.project.volumes.iter();
        let key = definitions
            .find(|(_, it)| it.name == mount.volume_name())
            .map(|(key, _)| key);
        let path = match key {
            _ if is_bind => Some(source),
            Some(key) => found.volumes.get(key),
            // An image's VOLUME is anonymous too.
            None => {
                let what =
                    format!("{subject} is an anonymous volume, which no other host would have");
                let next = format!(
                    "copy its files to a named volume, and mount that. If the app can lose them, give --set app.dismiss={subject}"
                );
                return Err(refuse(what, next));
            }
        };
        let Some(path) = path.filter(|it| !is_on_network(it)) else {
            let what =
                format!("{subject} is a volume with a driver or options, or on another host");
            let next = format!(
                "move its files to a plain volume. If all nodes mount the same one, give --set app.dismiss={subject}"
            );
            return Err(refuse(what, next));
        };
        if is_bind && (found.compose.config.directory.starts_with(path) || is_shipped_code(path)) {
            self.add_code(plan, path);
        } else {
            let name = key.map_or(file_name(source), String::as_str);
            self.directories.insert(path.clone(), name.to_owned());
        }
        Ok(())
    }

    fn add_code(&mut self, plan: &mut Plan, path: &Path) {
        if self.code.iter().any(|known| known == path) {
            return;
        }
        self.code.push(path.to_owned());
        let near = children(path).filter(|it| !is_disposable(it));
        let near =
            Vec::from_iter(near.flat_map(|it| Vec::from_iter(children(&it).chain([it.clone()]))));
        for directory in near
            .iter()
            .filter(|it| names::means_state(file_name(it)) && !is_disposable(it))
        {
            if !is_shipped_code(directory) && !Code::default().is_program(directory, true) {
                self.directories
                    .insert(directory.clone(), file_name(directory).to_owned());
            }
        }
        plan.note(format!(
            "{} holds code, so only its directories for data are replicated; `status` names any other that is written. A container that can change the project's files can gain root on the host",
            path.display()
        ));
    }
}

/// The largest file is `[database] url`. The others are replicated with their directories.
fn decide_sqlite(plan: &mut Plan, request: &Request, places: &Places) -> Result<()> {
    let roots = places.directories.keys().chain(&places.code);
    let files = roots.flat_map(|it| files_in(it, &is_disposable).into_iter().take(OPENED_MAX));
    let files = files.filter(|it| is_sqlite(it) && !request.dismisses(it));
    let given = request.value("database.url");
    let largest = files.max_by_key(|it| it.stat().map_or(0, |it| it.size));
    let path = match (given.and_then(|it| it.strip_prefix("sqlite:")), &largest) {
        (Some(path), _) => path,
        (None, Some(path)) if given != Some(NO_DATABASE) => as_text(path)?,
        _ => return Ok(()),
    };
    if let Some(server) = plan.get("database", "container") {
        let what = format!(
            "the project has several databases, and they cannot all be replicated: {server} and {path}"
        );
        return Err(refuse(
            what,
            format!(
                "move that file's tables to {server}. If the app can lose it, give --set app.dismiss={path}"
            ),
        ));
    }
    crate::plan::database::decide_sqlite(plan, request, path, "it is among the containers' files")
}
