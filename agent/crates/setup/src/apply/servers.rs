//! Compares this host's database servers with the cluster's, before anything is copied.

use std::collections::{BTreeMap, BTreeSet};

use basic_agent_app::compose::Compose;
use basic_agent_app::compose::server::Server;
use basic_agent_cluster::stores::primary;
use basic_agent_config::Config;
use serde::{Deserialize, Serialize};

use crate::error::{Error, Obstacles, Result, refuse};
use crate::{Operator, block_on};

/// What a host needs to run a copy of one server.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Requirements {
    /// The product and its major version.
    pub(crate) version: Option<String>,
    /// The PostgreSQL extensions that its databases use. `None` if the server could not be asked.
    pub(crate) extensions: Option<BTreeSet<String>>,
}

/// The servers that are installed on the host, by their tables in the settings.
fn installed(settings: &Config) -> BTreeMap<String, basic_database::Config> {
    let is_in_image = (settings.compose.as_ref()).is_some_and(|compose| compose.database.is_some());
    let has_first = settings.database.server.is_some() && !is_in_image;
    let first = has_first.then(|| ("database".to_owned(), settings.clone()));
    let further = settings
        .further_databases()
        .filter(|(name, _)| Server::further(settings, name).is_none())
        .map(|(name, own)| (format!("databases.{name}"), own));
    let server = |(table, own): (String, Config)| Some((table, primary::settings(&own, "")?));
    first
        .into_iter()
        .chain(further)
        .filter_map(server)
        .collect()
}

/// The versions of the further servers that run from images, by their tables in the settings.
async fn image_versions(settings: &Config) -> BTreeMap<String, std::io::Result<String>> {
    let mut versions = BTreeMap::new();
    let Some(compose) = Compose::of(settings) else {
        return versions;
    };
    for name in settings.databases.keys() {
        if let Some(server) = Server::further(settings, name) {
            let version = compose.version_of(&server).await;
            versions.insert(format!("databases.{name}"), version);
        }
    }
    versions
}

/// On a member: what each of its servers requires.
pub(crate) async fn requirements(settings: &Config) -> BTreeMap<String, Requirements> {
    let mut all = BTreeMap::new();
    for (table, server) in installed(settings) {
        let requirements = Requirements {
            version: basic_database::installed_version(server.clone()).await.ok(),
            extensions: basic_database::used_extensions(server).await.ok(),
        };
        all.insert(table, requirements);
    }
    for (table, version) in image_versions(settings).await {
        let requirements = Requirements {
            version: version.ok(),
            extensions: None,
        };
        all.insert(table, requirements);
    }
    all
}

/// On a joining host that has copied its images: refuses a further server of another version than the cluster's.
pub(crate) fn check_images(
    settings: &Config,
    clusters: &BTreeMap<String, Requirements>,
) -> Result<()> {
    for (table, own) in block_on(image_versions(settings))? {
        if let Some(required) = clusters.get(&table) {
            let own = own.map_err(|error| Error::Failed(format!("[{table}]: {error}")))?;
            compare_versions(&table, &own, required)?;
        }
    }
    Ok(())
}

/// On a joining host: refuses a server that could not run a copy of the cluster's.
pub(super) fn check(
    settings: &Config,
    clusters: &BTreeMap<String, Requirements>,
    obstacles: &mut Obstacles,
    output: &mut dyn Operator,
) {
    for (table, mut server) in installed(settings) {
        // The checks do not log in, and the password's file is not written yet.
        server.url = server.url.with_password_file(None);
        // An older member says nothing.
        let Some(required) = clusters.get(&table) else {
            continue;
        };
        // The first server's version is compared for images too, elsewhere.
        if table != "database"
            && obstacles
                .note(check_version(&table, &server, required))
                .is_none()
        {
            continue;
        }
        let checked = check_extensions(&table, server, required);
        if let Some(warning) = obstacles.note(checked).flatten() {
            output.remark(&warning);
        }
    }
}

/// The same for one further server. Returns a warning, if there is one.
pub(crate) fn check_one(
    table: &str,
    server: &basic_database::Config,
    required: &Requirements,
) -> Result<Option<String>> {
    check_version(table, server, required)?;
    check_extensions(table, server.clone(), required)
}

fn check_version(
    table: &str,
    server: &basic_database::Config,
    required: &Requirements,
) -> Result<()> {
    let own = block_on(basic_database::installed_version(server.clone()))?;
    let own = own.map_err(|error| {
        refuse(
            format!("[{table}]: {}", error.message),
            "install the cluster's server here",
        )
    })?;
    compare_versions(table, &own, required)
}

fn compare_versions(table: &str, own: &str, required: &Requirements) -> Result<()> {
    match required.version.as_ref().filter(|theirs| *theirs != own) {
        Some(theirs) => Err(refuse(
            format!("this host's server for [{table}] is {own}, and the cluster's is {theirs}"),
            "install the cluster's version here, in place of this one",
        )),
        None => Ok(()),
    }
}

/// Returns a warning if they cannot be compared.
fn check_extensions(
    table: &str,
    server: basic_database::Config,
    required: &Requirements,
) -> Result<Option<String>> {
    let missing = match &required.extensions {
        Some(used) if used.is_empty() => return Ok(None),
        Some(used) => block_on(basic_database::missing_extensions(server, used))?
            .map_err(|error| error.message),
        None => Err("the cluster's server could not be asked".to_owned()),
    };
    match missing {
        Ok(missing) if missing.is_empty() => Ok(None),
        Ok(missing) => Err(refuse(
            format!(
                "the data of [{table}] uses PostgreSQL extensions that this host lacks, so it would fail here after a failover: {}",
                missing.join(", ")
            ),
            "install their packages as on the other hosts, such as postgresql-17-pgvector for vector",
        )),
        Err(cause) => Ok(Some(format!(
            "warning: the extensions of [{table}] are not compared: {cause}"
        ))),
    }
}
