//! The checks of the cluster and the disks, before anything changes.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use basic_agent_cluster::os::resources::{DiskSpace, nearest_existing};
use basic_agent_config::Config;
use basic_os::atomic::directory_of;
use bytesize::ByteSize;

use crate::error::{Error, Obstacles, Refusal, Result, about};
use crate::reach::{self, Contact, Survey};
use crate::{Operator, block_on};

/// Room for the scratch server of the trial, and then for the server's log.
const SERVER_RESERVE: u64 = 384 << 20;

/// What some data needs of its file system.
#[derive(Debug)]
struct Need {
    path: PathBuf,
    bytes: u64,
    device: u64,
    free: u64,
}

/// Tests the ways to and from each member. Returns what the cluster has said about itself.
pub(super) fn cluster(
    contact: &Contact,
    settings: &Config,
    obstacles: &mut Obstacles,
    output: &mut dyn Operator,
) -> Result<Survey> {
    let survey = match block_on(contact.survey())? {
        Ok(survey) => survey,
        Err(error) => {
            output.remark(&format!("warning: the firewall, the database's version and the free space are not checked: {error}"));
            return Ok(Survey::default());
        }
    };
    let own = settings.peer.advertised(settings.peer.listen);
    // A host that replaces a member may have its address, but then nothing responds there yet.
    if let Some((node, _)) = survey.members.iter().find(|(_, it)| **it == own)
        && block_on(contact.responds_at(own))?
    {
        obstacles.extend(vec![Refusal::new(
            format!("{own} is the address of {node}, whose agent is running"),
            "give this host's own address with --advertise",
        )]);
    }
    for (node, member) in survey.members.iter().filter(|(_, it)| **it != own) {
        match block_on(contact.probe(*member, settings))? {
            Ok(ways) => obstacles.extend(ways.refusals(node, *member, own)),
            Err(error) => output.remark(&format!(
                "warning: the connection to {node} is not tested: {error}"
            )),
        }
    }
    // A project's server is asked once its image has been copied.
    if settings
        .compose
        .as_ref()
        .is_none_or(|it| it.database.is_none())
    {
        obstacles.note(version(settings, survey.version.as_deref()));
    }
    super::servers::check(settings, &survey.servers, obstacles, output);
    let lacks_sizes = survey.further_bytes.len() < settings.databases.len()
        || survey.directory_bytes.len() < settings.directories.paths.len()
        || settings.database.server.is_some() && survey.database_bytes.is_none();
    if lacks_sizes {
        output.remark("warning: the cluster could not measure all of its data in time, so check the free space yourself");
    }
    Ok(survey)
}

/// Refuses a database server that could not follow the cluster's.
pub(crate) fn version(settings: &Config, clusters: Option<&str>) -> Result<()> {
    match block_on(reach::database_version(settings))??.zip(clusters) {
        Some((own, theirs)) if own != theirs => Err(crate::error::refuse(
            format!(
                "this host's database server is of version {own}, and the cluster's is of version {theirs}"
            ),
            "install the cluster's version here, in place of this one",
        )),
        _ => Ok(()),
    }
}

/// Refuses disks without room for the cluster's data. This host's own data is set aside, and keeps its space.
pub(crate) fn space(settings: &Config, survey: &Survey, has_trial: bool) -> Result<()> {
    let mut needs = Vec::new();
    let database_bytes = survey.database_bytes.unwrap_or(0);
    if let Some(server) = &settings.database.server {
        let reserve = if has_trial { SERVER_RESERVE } else { 0 };
        needs.push(Need::of(
            directory_of(&server.data_dir),
            database_bytes + reserve,
        )?);
    } else if let Some(file) = settings.database.sqlite_file() {
        needs.push(Need::of(file, database_bytes)?);
    }
    for (name, further) in &settings.databases {
        if let Some(server) = &further.server {
            let bytes = survey.further_bytes.get(name).copied().unwrap_or(0);
            needs.push(Need::of(directory_of(&server.data_dir), bytes)?);
        }
    }
    for (name, path) in &settings.directories.paths {
        let bytes = survey.directory_bytes.get(&name.to_string());
        needs.push(Need::of(path, bytes.copied().unwrap_or(0))?);
    }
    let refusals = shortages(&needs);
    refusals
        .is_empty()
        .then_some(())
        .ok_or_else(|| Error::from_refusals(refusals))
}

impl Need {
    fn of(path: &Path, bytes: u64) -> Result<Self> {
        let existing = nearest_existing(path);
        Ok(Self {
            path: path.to_owned(),
            bytes,
            device: existing.metadata().map_err(about(existing))?.dev(),
            free: DiskSpace::at(existing).map_err(about(existing))?.free,
        })
    }
}

/// Data on one file system shares its free space.
fn shortages(needs: &[Need]) -> Vec<Refusal> {
    let mut by_device = BTreeMap::<u64, Vec<&Need>>::new();
    for need in needs.iter().filter(|it| it.bytes > 0) {
        by_device.entry(need.device).or_default().push(need);
    }
    let shortage = |needs: Vec<&Need>| {
        let bytes: u64 = needs.iter().map(|it| it.bytes).sum();
        let free = needs.first()?.free;
        let paths = Vec::from_iter(needs.iter().map(|it| it.path.display().to_string())).join(", ");
        (bytes > free).then(|| {
            let what = format!(
                "{} must be free for {paths}, and only {} are",
                ByteSize(bytes),
                ByteSize(free)
            );
            Refusal::new(what, "free up space there, or enlarge that disk")
        })
    };
    by_device.into_values().filter_map(shortage).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_on_one_disk_must_fit_together() {
        let need = |path: &str, device| Need {
            path: path.into(),
            bytes: 60,
            device,
            free: 100,
        };
        assert!(shortages(&[need("/var/lib", 1), need("/srv", 2)]).is_empty());
        let [refusal] = &shortages(&[need("/var/lib", 1), need("/srv", 1)])[..] else {
            panic!("one disk is too small");
        };
        assert!(
            refusal
                .what
                .contains("120 B must be free for /var/lib, /srv"),
            "{refusal:?}"
        );
    }
}
