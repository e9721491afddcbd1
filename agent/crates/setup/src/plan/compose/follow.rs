//! `join --detect` and `init --recover`: fits the cluster's `[compose]` to this host.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use basic_os::host::files::PathFacts as _;
use toml_edit::Array;

use super::{Found, Plan, Request, Result, engine, program, refuse};
use crate::plan::databases::{FAMILY, table_of};

/// Returns the places of this host's data, by the names that the cluster's have.
pub(in crate::plan) fn plan(
    plan: &mut Plan,
    request: &Request,
) -> Result<BTreeMap<String, PathBuf>> {
    let words = |plan: &Plan, key: &str| {
        let list = plan.settings["compose"]
            .get(key)
            .and_then(|it| it.as_array());
        Vec::from_iter(
            list.into_iter()
                .flatten()
                .filter_map(|it| it.as_str())
                .map(str::to_owned),
        )
    };
    let theirs = PathBuf::from(plan.get("compose", "directory").unwrap_or_default());
    let file = words(plan, "files")
        .into_iter()
        .next()
        .unwrap_or("compose.yaml".to_owned());
    let given = request.value("compose.directory").map(PathBuf::from);
    let candidates = given.map_or(
        [theirs.clone()]
            .into_iter()
            .chain(std::env::current_dir())
            .collect(),
        |it| vec![it],
    );
    let Some(directory) = Vec::into_iter(candidates).find(|it| it.join(&file).is_regular_file())
    else {
        let what = format!(
            "this host lacks the project {}",
            theirs.join(file).display()
        );
        return Err(refuse(
            what,
            "copy it here with its .env, or run this in its directory",
        ));
    };
    plan.set_path("compose", "directory", &directory)?;
    let usual = plan
        .get("compose", "engine")
        .map(Path::new)
        .filter(|it| it.is_present());
    let socket = engine(request)
        .map(|it| it.socket().to_owned())
        .or(usual.map(Path::to_owned));
    let missing = || {
        refuse(
            "no container engine runs on this host",
            "start Docker, or podman.socket; or give --set compose.engine=SOCKET",
        )
    };
    plan.set_path("compose", "engine", &socket.ok_or_else(missing)?)?;
    let options = words(plan, "command")
        .into_iter()
        .skip_while(|it| !it.starts_with('-'));
    plan.set(
        "compose",
        "command",
        Array::from_iter(program()?.into_iter().chain(options)),
    );

    let found = Found::open(plan, request)?;
    let tables =
        ["app", "database", "redis"].map(|table| plan.get(table, "container").map(str::to_owned));
    let services = [plan.named_tables(FAMILY), plan.named_tables("services")].concat();
    let services = services
        .iter()
        .map(|(_, table)| Some(table.get("container")?.as_str()?.to_owned()));
    for name in tables.into_iter().chain(services).flatten() {
        found.require_image(&name)?;
        plan.found("container", name, "as in the cluster");
    }
    found.finish(plan)?;
    Ok(found.paths(&plan.data_dir))
}

/// The tables of the further database servers that run from the project's images.
pub(in crate::plan) fn further_tables(plan: &Plan) -> Vec<String> {
    let mut tables = plan.named_tables(FAMILY);
    tables.retain(|(_, table)| table.contains_key("container"));
    tables.iter().map(|(name, _)| table_of(name)).collect()
}
