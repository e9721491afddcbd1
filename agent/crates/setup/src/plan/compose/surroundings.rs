//! Checks what lies around a project's containers: what is mounted in them, and who else is on their networks.

use std::path::{Path, PathBuf};

use basic_agent_app::compose::engine::{Listed, MountPoint};
use basic_agent_app::compose::project::{Project, ServiceVolume};
use basic_agent_mirror::inspect::containers::neighbors;
use basic_agent_mirror::inspect::service::Service;
use basic_os::host::files::PathFacts as _;
use basic_os::host::names::STATEFUL;
use basic_os::host::process::Process;

use super::{Found, Request, Result, refusal, refuse};
use crate::block_on;

/// The agent creates the containers anew from the project's files, so those must give the mounts that they have now.
pub(super) fn check_mounts(found: &Found) -> Result<()> {
    for (name, container) in &found.running {
        let real = |path: &Path| path.resolved().unwrap_or_else(|| path.to_owned());
        if let Some(difference) = difference(&found.project, name, &container.mounts, &real) {
            return Err(refuse(
                format!(
                    "the container {name} {difference}, so creating it anew would change its files"
                ),
                "make the project's files name what is mounted now: put the variables of your shell in .env, and check the result with `compose config`",
            ));
        }
    }
    Ok(())
}

/// How the `mounts` of a service's container differ from the project's. `real` resolves links.
fn difference(
    project: &Project,
    name: &str,
    mounts: &[MountPoint],
    real: &dyn Fn(&Path) -> PathBuf,
) -> Option<String> {
    let service = project.services.get(name)?;
    let source_of = |volume: &ServiceVolume| match project.volumes.get(&volume.source) {
        Some(definition) if volume.r#type == "volume" => PathBuf::from(&definition.name),
        _ => real(volume.source.as_ref()),
    };
    let shown = |mount: &MountPoint| match &*mount.r#type {
        "volume" => PathBuf::from(mount.volume_name()),
        _ => real(&mount.source),
    };
    for volume in service.volumes.iter().filter(|it| !it.source.is_empty()) {
        let mounted = mounts
            .iter()
            .find(|it| it.destination == volume.target)
            .map(shown);
        let wanted = source_of(volume);
        if mounted.as_ref() != Some(&wanted) {
            let mounted = mounted.unwrap_or("nothing".into());
            let (mounted, target, wanted) =
                (mounted.display(), volume.target.display(), wanted.display());
            return Some(format!(
                "has {mounted} at {target}, where the project's files give {wanted}"
            ));
        }
    }
    // Secrets and configs are mounted read-only, and `volumes_from` has the mounts of another service.
    let is_undeclared = |mount: &&MountPoint| {
        let is_named = mount.r#type == "bind"
            || project
                .volumes
                .values()
                .any(|it| it.name == mount.volume_name());
        let is_declared = service
            .volumes
            .iter()
            .any(|it| it.target == mount.destination && !it.source.is_empty());
        let is_secret = project
            .secret_files()
            .any(|it| real(it) == real(&mount.source));
        mount.is_writable
            && is_named
            && !is_declared
            && !is_secret
            && service.volumes_from.is_empty()
    };
    let extra = mounts.iter().find(is_undeclared)?;
    let (source, target) = (shown(extra), extra.destination.display());
    Some(format!(
        "has {} at {target}, which the project's files lack",
        source.display()
    ))
}

/// Refuses a project whose app or data is in another. The inventory names every other neighbour as open.
pub(super) fn check_neighbors(request: &Request, found: &Found, running: &[Listed]) -> Result<()> {
    let mut others = neighbors(running, &found.project.name);
    others.retain(|(it, _)| !request.dismisses(it.name()));
    if !others.is_empty() && found.running.keys().all(|it| found.is_front(it)) {
        let names = Vec::from_iter(others.iter().map(|(it, _)| it.name())).join(", ");
        return Err(refuse(
            format!(
                "the project {} has only a web server, which passes requests on to other projects' containers: {names}",
                found.project.name
            ),
            "publish a port of the app's own project, such as \"127.0.0.1:8081:8000\", and give that with --app. Afterwards, point the web server to the agent's proxy",
        ));
    }
    let all = Process::all();
    for (neighbor, network) in others {
        let container = block_on(found.compose.engine.container(&neighbor.id))?.map_err(refusal)?;
        let family = Process::family(container.state.pid.cast_unsigned(), &all);
        let keeps_data = |it: &&Process| {
            Service::of_program(&it.name).is_some()
                || STATEFUL.iter().any(|word| it.name.starts_with(word))
        };
        if let Some(server) = family.into_iter().find(keeps_data) {
            let name = neighbor.name();
            return Err(refuse(
                format!(
                    "the app may keep its data in the container {name}, which runs {} and shares its network {network}, but is not in its project",
                    server.name
                ),
                format!(
                    "make it a service of the project. If the app does not use it, give --set app.dismiss={name}"
                ),
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_mount_that_the_files_would_not_give_is_named() {
        let project = json!({
            "volumes": { "keys": { "name": "shop_keys" } },
            "services": { "web": { "volumes": [
                { "type": "bind", "source": "/srv/uploads", "target": "/uploads" },
                { "type": "volume", "source": "keys", "target": "/etc/shop" },
            ] } },
        });
        let project = Project::parse(&project.to_string()).unwrap();
        let differs = |mounts: &[(&str, &str)]| {
            let mounts = mounts.iter().map(|(source, target)| MountPoint {
                r#type: if source.starts_with('/') {
                    "bind"
                } else {
                    "volume"
                }
                .to_owned(),
                source: source.into(),
                destination: target.into(),
                is_writable: true,
            });
            difference(&project, "web", &Vec::from_iter(mounts), &Path::to_owned)
                .unwrap_or_default()
        };
        let [uploads, keys] = [("/srv/uploads", "/uploads"), ("shop_keys", "/etc/shop")];
        assert_eq!(differs(&[uploads, keys, ("3f9a", "/anonymous")]), "");
        assert!(differs(&[("/mnt/disk", "/uploads"), keys]).contains("/mnt/disk at /uploads"));
        assert!(differs(&[uploads, ("old_keys", "/etc/shop")]).contains("give shop_keys"));
        assert!(differs(&[uploads]).contains("nothing at /etc/shop"));
        assert!(differs(&[uploads, keys, ("/srv/scans", "/scans")]).contains("files lack"));
    }
}
