//! The paths that no snapshot has, because another part of the agent is in charge of them.

use std::collections::BTreeSet;
use std::path::PathBuf;

use basic_agent_cluster::stores::directories::adopted_paths;
use basic_agent_config::Config;
use basic_os::host::names;

use super::sqlite::database_files;
use crate::error::{Result, about};

/// The places that other parts of the agent replicate, or that are the agent's own or a store's.
pub(crate) fn managed_paths(settings: &Config) -> Result<BTreeSet<PathBuf>> {
    let mut paths = BTreeSet::from_iter(settings.directories.paths.values().cloned());
    paths.insert(settings.node.data_dir.clone());
    for path in adopted_paths(settings).map_err(about(&settings.node.data_dir))? {
        paths.extend(database_files(&path));
    }
    paths.extend(
        settings
            .database_servers()
            .map(|server| server.data_dir.clone()),
    );
    paths.extend(settings.redis.iter().map(|redis| redis.data_dir.clone()));
    paths.extend(settings.stores.values().flat_map(|own| own.paths.clone()));
    if let Some(compose) = &settings.compose {
        // The rest of a server's volume has the placeholders that the agent has put there.
        let of_servers = paths
            .iter()
            .filter(|path| path.ends_with("basic-agent/data") && **path != settings.node.data_dir);
        paths.extend(Vec::from_iter(
            of_servers.filter_map(|path| Some(path.ancestors().nth(2)?.to_owned())),
        ));
        paths.insert(compose.directory.join(&compose.override_file));
    }
    paths.extend(
        settings
            .backup
            .dir
            .iter()
            .chain(&settings.proxy.access_log)
            .chain(&settings.log_store.files)
            .cloned(),
    );
    if let Some(file) = settings.database.sqlite_file() {
        paths.extend(database_files(file));
    }
    for file in settings.files.values() {
        let name = names::file_name(&file.path);
        paths.insert(file.path.clone());
        paths.extend(
            ["absent", "created", "edited", "new", "original", "previous"]
                .map(|suffix| file.path.with_file_name(format!(".{name}.{suffix}"))),
        );
    }
    Ok(paths)
}
