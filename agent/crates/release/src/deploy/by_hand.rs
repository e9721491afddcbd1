//! Notices what a person has changed in the app's files since this node's last update, and saves it from the next.
//!
//! Each update leaves a fingerprint: the hash of every file of the app's code and settings.
//!
//! - Code that has changed or is gone is a finding, and makes `deploy` refuse.
//! - New files and settings files are not, because most update scripts leave them alone.
//! - Whatever differs is copied before an update, also before one that no operator has asked for. Afterwards the copies
//!   are kept of those files that the script has overwritten.
//! - Without a fingerprint, as before the first deployment, any file may have been changed by hand. So all are copied, and
//!   those that the script has overwritten are kept. They are no finding, because every first deployment leaves some.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use std::{fs, io};

use basic_agent_types::finding::{Finding, Kind};
use basic_agent_types::millis;
use basic_os::{atomic, paths};
use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::{debug, info, warn};

use crate::scans::Scans;

/// These are in the data directory.
const FINGERPRINT_FILE: &str = "deployed-files.json";
const SAVED_DIRECTORY: &str = "changed-by-hand";
/// Holds the copies until an update is complete. A failed one is followed by a rollback, which may overwrite more.
const PENDING_DIRECTORY: &str = "changed-by-hand.pending";
/// The same two for an update that had no fingerprint to compare with.
pub(super) const UNCOMPARED_DIRECTORY: &str = "before-deployment";
const UNCOMPARED_PENDING_DIRECTORY: &str = "before-deployment.pending";
/// The files that a message names.
const NAMED_MAX: usize = 3;
const LOOK_INTERVAL: Duration = Duration::from_secs(8);

/// The hash of each file, in hexadecimal.
type Fingerprint = BTreeMap<PathBuf, String>;

pub(super) struct ChangesByHand {
    scans: Arc<Scans>,
    data_dir: PathBuf,
    /// The lock keeps a comparison from seeing an update's own changes.
    recorded: tokio::sync::Mutex<Recorded>,
    /// The result of the last comparison.
    changed_code: Mutex<Vec<PathBuf>>,
    last_saved: Mutex<Option<PathBuf>>,
}

enum Recorded {
    Unread,
    Missing,
    Known(Fingerprint),
}

#[derive(Debug, Default, PartialEq)]
struct Changes {
    /// What has changed or is gone.
    code: Vec<PathBuf>,
    /// All files that exist, and are not as the update left them.
    files: Vec<PathBuf>,
}

impl ChangesByHand {
    pub(super) fn new(scans: Arc<Scans>, data_dir: PathBuf) -> Self {
        Self {
            scans,
            data_dir,
            recorded: tokio::sync::Mutex::new(Recorded::Unread),
            changed_code: Mutex::default(),
            last_saved: Mutex::default(),
        }
    }

    /// Some of the code that has changed, by a scan of at most this age. `None` if there is no fingerprint.
    pub(super) async fn look(&self, age_max: Duration) -> io::Result<Option<Vec<PathBuf>>> {
        let changes = self
            .compare(&mut *self.recorded.lock().await, age_max)
            .await?;
        let named = changes.map(|changes| Vec::from_iter(changes.code.into_iter().take(NAMED_MAX)));
        *self.changed_code.lock() = named.clone().unwrap_or_default();
        Ok(named)
    }

    /// Keeps the findings up to date. Never returns.
    pub(super) async fn keep_looking(&self) {
        let mut examined = Arc::default();
        loop {
            sleep(LOOK_INTERVAL).await;
            if matches!(*self.recorded.lock().await, Recorded::Missing) {
                continue;
            }
            let looking = async {
                let age_max = self.scans.usual_age();
                let scan = self.scans.at_most(age_max).await?;
                // A deployed tag is in no scan.
                if !Arc::ptr_eq(&scan, &examined) || self.scans.tagged_project().is_some() {
                    self.look(age_max).await?;
                }
                io::Result::Ok(scan)
            };
            match looking.await {
                Ok(scan) => examined = scan,
                // The check before a deployment reports this error.
                Err(error) => debug!(%error, "cannot look for changes by hand"),
            }
        }
    }

    /// Call this before an update.
    pub(super) async fn save(&self) -> io::Result<()> {
        let mut recorded = self.recorded.lock().await;
        let changes = self.compare(&mut recorded, Duration::ZERO).await?;
        let (files, pending) = match changes {
            // The code of such a project is an image, which stays.
            _ if self.scans.tagged_project().is_some() => (Vec::new(), PENDING_DIRECTORY),
            Some(changes) => (changes.files, PENDING_DIRECTORY),
            None => {
                let (all, _) = self.fingerprint(Duration::ZERO).await?;
                (all.into_keys().collect(), UNCOMPARED_PENDING_DIRECTORY)
            }
        };
        let data_dir = self.data_dir.clone();
        spawn_blocking(move || {
            // The copies from before a failed update must not be replaced by what that update has left.
            keep_uncompared(&data_dir)?;
            for file in &files {
                copy(file, &data_dir.join(pending))?;
            }
            if !files.is_empty() {
                // One call, because an app may have tens of thousands of files.
                rustix::fs::syncfs(fs::File::open(&data_dir)?)?;
            }
            paths::if_present(fs::remove_file(data_dir.join(FINGERPRINT_FILE)))
        })
        .await??;
        *recorded = Recorded::Missing;
        self.changed_code.lock().clear();
        Ok(())
    }

    /// Call this once an update is complete. A failure leaves the node without a fingerprint, which `deploy` reports.
    pub(super) async fn record(&self) {
        let mut recorded = self.recorded.lock().await;
        let recording = async {
            let data_dir = self.data_dir.clone();
            let keeping = spawn_blocking(move || {
                keep_uncompared(&data_dir)?;
                keep_overwritten(
                    &data_dir.join(PENDING_DIRECTORY),
                    &data_dir.join(SAVED_DIRECTORY),
                )
            });
            if let Some(saved) = keeping.await?? {
                *self.last_saved.lock() = Some(saved);
            }
            let fingerprint = self.fingerprint(Duration::ZERO).await?.0;
            let path = self.data_dir.join(FINGERPRINT_FILE);
            let content = serde_json::to_vec(&fingerprint)?;
            spawn_blocking(move || atomic::replace(&path, &content)).await??;
            io::Result::Ok(fingerprint)
        };
        match recording.await {
            Ok(fingerprint) => *recorded = Recorded::Known(fingerprint),
            Err(error) => warn!(%error, "cannot record the fingerprint of the installed version"),
        }
    }

    /// Where the copies of this agent's last such update are, unless somebody has deleted them.
    pub(super) fn last_saved(&self) -> Option<PathBuf> {
        self.last_saved.lock().clone().filter(|path| path.exists())
    }

    pub(super) fn findings(&self, node: &str) -> Vec<Finding> {
        let mut findings = Vec::new();
        let changed = self.changed_code.lock().clone();
        if let Some(first) = changed.first() {
            let named = Vec::from_iter(changed.iter().map(|file| file.display().to_string()));
            let fact = format!(
                "{} on {node} has changed since the last deployment",
                first.display()
            );
            let finding = Finding::warning(Kind::AppChangedByHand, fact)
                .subject("code")
                .cause("the app was changed without `basic-agent deploy`, and the next deployment would undo that")
                .evidence(format!("changed or missing, among others: {}", named.join(", ")))
                .next("make the change part of a version, and run `basic-agent deploy VERSION --overwrite`. If the app itself writes the file, add its path to [app] dismiss");
            findings.push(finding.about(node));
        }
        let saved = self.data_dir.join(SAVED_DIRECTORY);
        if fs::read_dir(&saved).is_ok_and(|mut entries| entries.next().is_some()) {
            let fact =
                format!("an update on {node} has overwritten changes that were made by hand");
            let finding = Finding::warning(Kind::AppChangedByHand, fact)
                .subject("saved changes")
                .cause("the files differed from what the previous update had installed")
                .evidence(format!("they are saved in {}", saved.display()))
                .next(format!(
                    "take what you need from {} on {node}, and delete that directory",
                    saved.display()
                ));
            findings.push(finding.about(node));
        }
        findings
    }

    async fn compare(
        &self,
        recorded: &mut Recorded,
        age_max: Duration,
    ) -> io::Result<Option<Changes>> {
        if matches!(recorded, Recorded::Unread) {
            let path = self.data_dir.join(FINGERPRINT_FILE);
            *recorded = spawn_blocking(move || read(&path)).await??;
        }
        let Recorded::Known(before) = recorded else {
            return Ok(None);
        };
        let (now, settings) = self.fingerprint(age_max).await?;
        let dismissed = self.scans.dismissed();
        let is_dismissed = |path: &Path| dismissed.iter().any(|place| path.starts_with(place));
        Ok(Some(changes(before, &now, &settings, is_dismissed)))
    }

    /// Also returns the files that are known to hold the app's settings, whatever their names.
    async fn fingerprint(&self, age_max: Duration) -> io::Result<(Fingerprint, BTreeSet<PathBuf>)> {
        if let Some(compose) = self.scans.tagged_project() {
            let project = compose.project().await?;
            let name = compose.config.code_service().unwrap_or_default();
            let image = compose.image_of(&project, project.service(name)?);
            let entry = (format!("the image of the service {name}").into(), image);
            return Ok(([entry].into(), BTreeSet::new()));
        }
        let scan = self.scans.at_most(age_max).await?;
        let files = scan.files().map(|(path, hash)| (path, hash.to_string()));
        Ok((files.collect(), scan.settings.clone()))
    }
}

fn changes(
    before: &Fingerprint,
    now: &Fingerprint,
    settings: &BTreeSet<PathBuf>,
    is_dismissed: impl Fn(&Path) -> bool,
) -> Changes {
    let differing = |one: &Fingerprint, other: &Fingerprint| {
        let differs = |(path, hash): &(&PathBuf, &String)| {
            other.get(*path) != Some(hash) && !is_dismissed(path)
        };
        Vec::from_iter(one.iter().filter(differs).map(|(path, _)| path.clone()))
    };
    let mut code = differing(before, now);
    code.retain(|path| !settings.contains(path) && !is_named_like_settings(path));
    Changes {
        code,
        files: differing(now, before),
    }
}

/// A template is edited like a settings file, and belongs to a version.
fn is_named_like_settings(path: &Path) -> bool {
    basic_os::host::names::is_edited(path)
        && path.extension().is_none_or(|extension| extension != "html")
}

fn read(path: &Path) -> io::Result<Recorded> {
    let Some(content) = paths::if_present(fs::read(path))? else {
        return Ok(Recorded::Missing);
    };
    let corrupt =
        |error| io::Error::other(format!("{} is corrupt; delete it: {error}", path.display()));
    serde_json::from_slice(&content)
        .map(Recorded::Known)
        .map_err(corrupt)
}

/// The copy has the file's whole path below `directory`. The caller makes it durable.
fn copy(file: &Path, directory: &Path) -> io::Result<()> {
    let Some(mut source) = paths::if_present(paths::open(file))? else {
        return Ok(());
    };
    let absolute = std::path::absolute(file)?;
    let is_name = |part: &std::path::Component<'_>| matches!(part, std::path::Component::Normal(_));
    let target = directory.join(PathBuf::from_iter(absolute.components().filter(is_name)));
    paths::create_dir_all(atomic::directory_of(&target), 0o700)?;
    // A draft inside the directory would count as a saved file after a crash.
    let draft = atomic::draft(&directory.with_added_extension("new"))?;
    io::copy(&mut source, &mut draft.as_file())?;
    draft.persist(&target)?;
    Ok(())
}

fn keep_uncompared(data_dir: &Path) -> io::Result<()> {
    let pending = data_dir.join(UNCOMPARED_PENDING_DIRECTORY);
    if let Some(saved) = keep_overwritten(&pending, &data_dir.join(UNCOMPARED_DIRECTORY))? {
        info!(directory = %saved.display(), "saved the files that an update without a fingerprint has overwritten");
    }
    Ok(())
}

/// Deletes the pending copies of the files that are still in place. Returns where it has moved the others.
fn keep_overwritten(pending: &Path, saved: &Path) -> io::Result<Option<PathBuf>> {
    if !pending.try_exists()? || !prune(pending, Path::new("/"))? {
        return Ok(None);
    }
    paths::create_dir_all(saved, 0o700)?;
    let target = saved.join(millis(SystemTime::now()).to_string());
    fs::rename(pending, &target)?;
    Ok(Some(target))
}

/// Returns whether anything is left of `copy`.
fn prune(copy: &Path, original: &Path) -> io::Result<bool> {
    if !copy.is_dir() {
        let hash = |path: &Path| {
            io::Result::Ok(
                blake3::Hasher::new()
                    .update_reader(paths::open(path)?)?
                    .finalize(),
            )
        };
        // An original that cannot be read may be lost, so its copy stays.
        let is_in_place = hash(original).ok() == Some(hash(copy)?);
        return if is_in_place {
            fs::remove_file(copy).map(|()| false)
        } else {
            Ok(true)
        };
    }
    let mut is_left = false;
    for entry in fs::read_dir(copy)? {
        let name = entry?.file_name();
        is_left |= prune(&copy.join(&name), &original.join(&name))?;
    }
    if !is_left {
        fs::remove_dir(copy)?;
    }
    Ok(is_left)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changed_or_missing_code_refuses_and_every_difference_is_saved() {
        let fingerprint = |files: &str, hash: &str| {
            Fingerprint::from_iter(files.split(' ').map(|file| (file.into(), hash.to_owned())))
        };
        let mut before = fingerprint("app.py gone.py a.html .env config.php made/a.js", "1");
        let mut now = fingerprint("app.py new.py a.html .env config.php made/a.js", "2");
        for each in [&mut before, &mut now] {
            each.extend(fingerprint("same.py", "1"));
        }
        let settings = ["config.php".into()].into();
        let found = changes(&before, &now, &settings, |path| path.starts_with("made"));
        let paths = |text: &str| Vec::from_iter(text.split(' ').map(PathBuf::from));
        assert_eq!(found.code, paths("a.html app.py gone.py"));
        assert_eq!(found.files, paths(".env a.html app.py config.php new.py"));
    }

    #[test]
    fn copies_are_kept_only_of_what_an_update_has_overwritten_or_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().canonicalize().unwrap();
        let [kept, replaced, deleted] = ["kept", "replaced", "deleted"].map(|name| root.join(name));
        let save = |file: &Path| {
            fs::write(file, "by hand").unwrap();
            copy(file, &root.join(PENDING_DIRECTORY)).unwrap();
        };
        let keep = || keep_overwritten(&root.join(PENDING_DIRECTORY), &root.join(SAVED_DIRECTORY));
        save(&kept);
        assert_eq!(keep().unwrap(), None);
        [&kept, &replaced, &deleted]
            .into_iter()
            .for_each(|file| save(file));
        fs::write(&replaced, "by the script").unwrap();
        fs::remove_file(&deleted).unwrap();
        let saved = keep().unwrap().unwrap();
        let content =
            |file: &Path| fs::read_to_string(saved.join(file.strip_prefix("/").unwrap())).ok();
        assert_eq!(content(&kept), None);
        assert_eq!(content(&replaced).unwrap(), "by hand");
        assert_eq!(content(&deleted).unwrap(), "by hand");
    }
}
