//! Gives a new host the scripts of the cluster's deployments and jobs. One that the host has already stays as it is.

use std::path::Path;

use basic_agent_cluster::settings::named_file;
use basic_agent_config::Loaded;
use basic_os::atomic::directory_of;
use basic_os::process::is_executable;

use super::copies::Copies;
use super::facts::Facts;
use crate::error::{Result, about, refuse};
use crate::host::real::RealHost;
use crate::plan::{Origin, Request};
use crate::steps::Step;
use crate::{Operator, shown};

/// Refuses a host that could not install the deployed version.
pub(super) fn steps(
    request: &Request,
    loaded: &Loaded,
    output: &mut dyn Operator,
) -> Result<Vec<Step>> {
    let choices = match &request.origin {
        Origin::App => return Ok(Vec::new()),
        Origin::Cluster(choices) => &**choices,
        Origin::Backup(recovery) => &recovery.choices,
    };
    let update = Vec::from_iter(
        loaded
            .config
            .deploy
            .iter()
            .flat_map(|deploy| deploy.update.words()),
    );
    let mut copies = Copies::default();
    let mut files = std::collections::BTreeMap::new();
    for (path, is_argument) in named_file::in_commands(loaded) {
        if path.try_exists().map_err(about(&path))? {
            continue;
        }
        let is_of_update = update.iter().any(|word| path == Path::new(word));
        // Another script may be part of the code, and the update that installs that may need its place to be free.
        let is_code = choices
            .installation
            .code
            .iter()
            .any(|code| path.starts_with(code))
            || !directory_of(&path).is_dir();
        let may_copy = rustix::process::geteuid().is_root() && (is_of_update || !is_code);
        if let Some(script) = choices
            .scripts
            .iter()
            .find(|script| may_copy && script.path == path)
        {
            files.insert(path, copies.of(script)?);
        } else if !is_argument {
            output.remark(&format!(
                "note: this host lacks {}, which a job or a deployment runs",
                shown(&path.to_string_lossy())
            ));
        }
    }
    // A relative path is in the app's directory, and a bare name is in the app's own search path.
    if let Some(program) = update.first().filter(|program| program.starts_with('/'))
        && (choices.has_deployed || choices.version.is_some())
        && !files.contains_key(Path::new(program))
        && !is_executable(program)
    {
        return Err(refuse(
            format!(
                "{} installs the deployed version, and is missing here or not executable",
                shown(program)
            ),
            "install it as on the other hosts",
        ));
    }
    let facts = Facts::of_files(&mut RealHost::default(), files.values())?;
    Ok(copies
        .steps()
        .chain(files.values().map(|file| file.step(&facts)))
        .collect())
}
