//! The images of a Compose project, as a part of the fingerprint.
//!
//! An image that each host builds for itself has other layers on each. The sources that the host had when the image
//! appeared stand for it, so a host that has the new code but has not built it differs.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fs, io};

use basic_agent_app::compose::Compose;
use basic_agent_app::compose::project::Project;
use basic_os::host::names;
use tracing::warn;

use super::files::Hashes;

/// The images count as files in this directory, each with the name of its service. A host may lack one that it never runs.
pub(super) const DIRECTORY: &str = "/image";
/// In the data directory: the hash of each built image's layers, and that of its sources, by service.
const BUILDS_FILE: &str = "built-images.json";

#[derive(Default, PartialEq)]
pub(super) struct Images {
    /// The build contexts, and the single files that containers get.
    pub(super) places: Vec<PathBuf>,
    /// These change without a build, so they are no image's sources.
    secrets: Vec<PathBuf>,
    /// The hash of the layers, and the build context, by service.
    layers: BTreeMap<String, (blake3::Hash, Option<PathBuf>)>,
}

impl Images {
    /// With the mirror, all hosts have the writer's build.
    pub(super) async fn of(compose: &Compose, has_mirror: bool) -> io::Result<Self> {
        let project = compose.project().await?;
        let mut images = Self {
            places: places(&project, &compose.config.directory),
            secrets: project.secret_files().map(Path::to_owned).collect(),
            layers: BTreeMap::new(),
        };
        for (name, service) in &project.services {
            let wanted = compose.image_of(&project, service);
            if let Some(image) = compose.engine.image(&wanted).await? {
                let layers = blake3::hash(image.root_fs["Layers"].to_string().as_bytes());
                // A deployed tag has come from a registry.
                let context = service
                    .context()
                    .filter(|_| wanted == service.image && !has_mirror);
                (images.layers).insert(name.clone(), (layers, context.map(Path::to_owned)));
            }
        }
        Ok(images)
    }

    /// The relative names among the hashes are in `directory`. It blocks.
    pub(super) fn add_to(&self, hashes: &mut Hashes, directory: &Path, data_dir: &Path) {
        let path = data_dir.join(BUILDS_FILE);
        let known: BTreeMap<String, (String, String)> =
            serde_json::from_slice(&fs::read(&path).unwrap_or_default()).unwrap_or_default();
        let mut builds = known.clone();
        let mut added = Hashes::new();
        for (name, (layers, context)) in &self.layers {
            let hash = context.as_ref().map_or(*layers, |context| {
                let build = builds.entry(name.clone()).or_default();
                if build.0 != layers.to_string() {
                    *build = (
                        layers.to_string(),
                        sources(hashes, directory, context, &self.secrets),
                    );
                }
                blake3::hash(build.1.as_bytes())
            });
            added.insert(format!("{DIRECTORY}/{name}"), hash);
        }
        hashes.extend(added);
        let text = serde_json::to_vec(&builds).unwrap_or_default();
        if builds != known
            && let Err(error) = basic_os::atomic::replace(&path, &text)
        {
            warn!(%error, "cannot note the sources of the built images");
        }
    }
}

/// A read-only mount from outside the project's `directory`, such as `/etc/hostname`, may be meant to differ.
fn places(project: &Project, directory: &Path) -> Vec<PathBuf> {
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

/// The hash of a build context, without the project's own files.
fn sources(hashes: &Hashes, directory: &Path, context: &Path, secrets: &[PathBuf]) -> String {
    let mut summary = blake3::Hasher::new();
    for (name, hash) in hashes {
        let path = directory.join(name);
        let file = names::file_name(&path);
        let is_projects =
            file.starts_with(".env") || file.contains("compose.") || secrets.contains(&path);
        if let Some(inner) = path.strip_prefix(context).ok().filter(|_| !is_projects) {
            (summary.update(inner.as_os_str().as_encoded_bytes())).update(hash.as_bytes());
        }
    }
    summary.finalize().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_and_the_projects_mounted_files_are_compared_whatever_their_names() {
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

    #[test]
    fn a_built_image_has_the_hash_of_the_sources_that_it_appeared_with() {
        let hash_on = |host: &tempfile::TempDir, layers: &str, code: &str| {
            let built = (blake3::hash(layers.as_bytes()), Some("/srv/shop".into()));
            let images = Images {
                layers: [("web".to_owned(), built)].into(),
                ..Images::default()
            };
            let mut hashes = Hashes::from([("app.py".to_owned(), blake3::hash(code.as_bytes()))]);
            images.add_to(&mut hashes, "/srv/shop".as_ref(), host.path());
            hashes["/image/web"]
        };
        let [one, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        assert_eq!(hash_on(&one, "a", "v1"), hash_on(&other, "b", "v1"));
        assert_ne!(hash_on(&one, "c", "v2"), hash_on(&other, "b", "v2"));
        assert_eq!(hash_on(&one, "c", "v2"), hash_on(&other, "d", "v2"));
    }
}
