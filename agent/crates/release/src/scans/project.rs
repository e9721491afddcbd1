//! The files of a Compose project that belong to a version.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use basic_agent_app::compose::project::Project;
use basic_os::host::names;

/// The build contexts, and the single files that containers get. A read-only mount from outside the project's `directory`,
/// such as `/etc/hostname`, is the host's.
pub(super) fn places(project: &Project, directory: &Path) -> Vec<PathBuf> {
    let mut places = BTreeSet::from_iter(project.secret_files());
    for service in project.services.values() {
        let files = service.volumes.iter().filter_map(|mount| {
            let source = Path::new(&mount.source);
            let own = (source.starts_with(directory) && source.is_file()).then_some(source);
            own.or(mount.writable_file().filter(|file| !names::is_system(file)))
        });
        places.extend(files.filter(|file| !names::is_disposable_file(file)));
        places.extend(service.context());
    }
    places.into_iter().map(Path::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn secrets_and_the_projects_mounted_files_are_scanned_whatever_their_names() {
        let host = tempfile::tempdir().unwrap();
        let directory = host.path().join("shop");
        let [key, foreign] = [directory.join("key"), host.path().join("hostname")];
        fs::create_dir(&directory).unwrap();
        let mounts = [&key, &foreign].map(|file| {
            fs::write(file, "").unwrap();
            serde_json::json!({ "type": "bind", "source": file, "read_only": true })
        });
        let project = serde_json::json!({
            "services": { "web": { "volumes": mounts } },
            "secrets": { "a": { "file": "/etc/shop/hmac" }, "b": { "environment": "B" } },
            "configs": { "c": { "file": "/etc/shop/rules" } },
        });
        let project = Project::parse(&project.to_string()).unwrap();
        assert_eq!(
            BTreeSet::from_iter(places(&project, &directory)),
            ["/etc/shop/hmac".into(), "/etc/shop/rules".into(), key].into()
        );
    }
}
