//! The tests that need another account run only as root, which is also the only user that the rules apply to.

use std::fs::Permissions;
use std::os::unix::fs::{PermissionsExt as _, lchown, symlink};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;

use tempfile::TempDir;

use super::*;

const APP: u32 = 61001;
const DEPLOY: u32 = 61002;

/// Has `home` of the app, `closed` of root, and `public` of root, which all may read.
struct Host(TempDir);

impl Host {
    fn new() -> Option<Self> {
        if !is_guarded() {
            eprintln!("skipped: it needs root");
            return None;
        }
        let host = Self(tempfile::tempdir_in("/tmp").unwrap());
        host.own("", 0, 0o755);
        host.folder("home", APP, 0o750);
        host.folder("closed", 0, 0o700);
        host.file("closed/marker", 0, 0o644);
        host.folder("public", 0, 0o755);
        host.file("public/notice", 0, 0o644);
        host.file("public/secret", 0, 0o600);
        Some(host)
    }

    fn at(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn own(&self, name: &str, user: u32, mode: u32) {
        lchown(self.at(name), Some(user), Some(user)).unwrap();
        fs::set_permissions(self.at(name), Permissions::from_mode(mode)).unwrap();
    }

    fn folder(&self, name: &str, user: u32, mode: u32) {
        fs::create_dir(self.at(name)).unwrap();
        self.own(name, user, mode);
    }

    fn file(&self, name: &str, user: u32, mode: u32) {
        fs::write(self.at(name), name).unwrap();
        self.own(name, user, mode);
    }

    fn link(&self, name: &str, target: &str, user: u32) -> PathBuf {
        symlink(target, self.at(name)).unwrap();
        lchown(self.at(name), Some(user), Some(user)).unwrap();
        self.at(name)
    }
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(outcome: io::Result<T>) {
    let error = outcome.unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::PermissionDenied, "{error}");
    assert!(error.to_string().contains("is not followed"), "{error}");
}

#[test]
fn no_operation_enters_a_closed_directory_through_the_apps_link() {
    let Some(host) = Host::new() else { return };
    let link = host.link("home/uploads", "../closed", APP);
    assert_refused(directory(&link, Intent::Write));
    assert_refused(directory(&link, Intent::Read));
    assert_refused(read(link.join("marker")));
    assert_refused(metadata(link.join("marker")));
    assert_refused(write(link.join("marker"), "", 0o600));
    assert_refused(append(link.join("new"), 0o600));
    assert_refused(create_new(link.join("new"), 0o600));
    assert_refused(remove_file(link.join("marker")));
    assert_refused(remove_dir_all(link.join("marker")));
    assert_refused(rename(link.join("marker"), host.at("home/taken")));
    assert_refused(create_dir_all(link.join("new"), 0o700));
    assert_refused(create_dir_all_for(link.join("new"), None));
    assert_eq!(fs::read_dir(host.at("closed")).unwrap().count(), 1);
}

#[test]
fn a_link_gives_what_its_owner_has_and_no_more() {
    let Some(host) = Host::new() else { return };
    let notice = host.link("home/notice", "../public/notice", APP);
    assert_eq!(read_to_string(&notice).unwrap(), "public/notice");
    assert_refused(append(&notice, 0o600));
    assert_refused(read(host.link("home/secret", "../public/secret", APP)));
    assert_refused(create(host.link("home/new", "../public/new", APP), 0o600));
    let public = host.link("home/public", "../public", APP);
    assert_refused(directory(&public, Intent::Write));
    assert_refused(read(public.join("secret")));
    assert_refused(open_with(public.join("secret"), OFlags::NOFOLLOW, 0));
    assert_refused(directory(host.link("home/tmp", "/tmp", APP), Intent::Write));
    assert_refused(read(host.link("home/own", "/proc/self/environ", APP)));
    host.file("home/of-root", 0, 0o600);
    assert_refused(read(host.link("home/beside", "of-root", APP)));
    host.file("closed/of-app", APP, 0o600);
    assert_refused(read(host.link("home/hidden", "../closed/of-app", APP)));
    host.folder("volume", APP, 0o700);
    let volume = host.link("home/volume", "../volume", APP);
    write(volume.join("photo"), "photo", 0o600).unwrap();
    assert!(host.at("volume/photo").exists());
}

#[test]
fn a_link_of_roots_is_followed_but_vouches_for_no_other() {
    let Some(host) = Host::new() else { return };
    let link = host.link("home/of-root", "../closed", 0);
    assert_eq!(
        read_to_string(link.join("marker")).unwrap(),
        "closed/marker"
    );
    assert_refused(read(host.link("home/first", "of-root/marker", APP)));
    host.link("home/second", "../closed/marker", APP);
    assert_refused(read(host.link("home/third", "second", 0)));
}

#[test]
fn a_deployment_accounts_links_lead_to_the_apps_files() {
    let Some(host) = Host::new() else { return };
    for name in ["site", "site/42", "site/shared"] {
        host.folder(name, DEPLOY, 0o755);
    }
    host.folder("site/shared/uploads", APP, 0o750);
    host.file("site/42/.env", 0, 0o640);
    host.link("site/42/uploads", "../shared/uploads", DEPLOY);
    let current = host.link("site/current", "42", DEPLOY);
    let uploads = directory(current.join("uploads"), Intent::Write).unwrap();
    assert!(uploads.path().ends_with("site/shared/uploads"));
    resolve(current.join(".env"), Intent::Write).unwrap();
}

#[test]
fn an_open_directory_stays_the_same_when_a_link_takes_its_name() {
    let Some(host) = Host::new() else { return };
    host.folder("home/uploads", APP, 0o750);
    let uploads = directory(host.at("home/uploads"), Intent::Write).unwrap();
    fs::rename(host.at("home/uploads"), host.at("home/old")).unwrap();
    host.link("home/uploads", "../closed", APP);
    write(uploads.join("marker"), "new", 0o600).unwrap();
    assert_eq!(fs::read(host.at("home/old/marker")).unwrap(), b"new");
    host.link("home/old/inner", "../../closed/marker", APP);
    assert_refused(read(uploads.join("inner")));
}

#[cfg(target_os = "linux")]
#[test]
fn a_link_that_comes_and_goes_is_never_followed() {
    use rustix::fs::{CWD, RenameFlags, renameat_with};
    let Some(host) = Host::new() else { return };
    host.folder("home/data", APP, 0o750);
    host.file("home/data/marker", APP, 0o600);
    let link = host.link("home/other", "../closed", APP);
    let data = host.at("home/data");
    let is_done = AtomicBool::new(false);
    let mut contents = Vec::new();
    let mut refusals = 0;
    thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Relaxed) {
                renameat_with(CWD, &data, CWD, &link, RenameFlags::EXCHANGE).unwrap();
            }
        });
        while contents.len() < 100 || refusals < 100 {
            contents.extend(read_to_string(data.join("marker")).inspect_err(|_| refusals += 1));
            let _ = write(data.join("new"), "", 0o600);
        }
        is_done.store(true, Relaxed);
    });
    assert!(contents.iter().all(|content| content == "home/data/marker"));
    assert!(!host.at("closed/new").exists());
}

#[test]
fn a_library_has_only_the_rights_of_the_files_owner() {
    let Some(host) = Host::new() else { return };
    let place = resolve(host.at("home/app.db"), Intent::Write).unwrap();
    place.with_owners_rights(|path| {
        fs::write(path, "").unwrap();
        fs::read(host.at("closed/marker")).unwrap_err();
    });
    assert_eq!(place.metadata().unwrap().uid(), APP);
    fs::read(host.at("closed/marker")).unwrap();
}

#[test]
fn new_directories_are_like_the_one_above() {
    let Some(host) = Host::new() else { return };
    host.own("home", APP, 0o2770);
    create_dir_all_for(host.at("home/a/b"), None).unwrap();
    for name in ["home/a", "home/a/b"] {
        let found = metadata(host.at(name)).unwrap();
        assert_eq!(found.mode() & 0o7777, 0o2770);
        assert_eq!(found.uid(), APP);
    }
}

#[test]
fn the_apps_fifo_holds_up_no_reader() {
    let Some(host) = Host::new() else { return };
    let path = host.at("home/pipe");
    crate::program::Program::new("mkfifo")
        .arg(&path)
        .run()
        .unwrap();
    host.own("home/pipe", APP, 0o600);
    assert_eq!(read(path).unwrap(), b"");
}

#[test]
fn paths_mean_what_they_mean_to_the_kernel() {
    let top = tempfile::tempdir().unwrap();
    let at = |name: &str| top.path().join(name);
    create_dir_all(at("a/b"), 0o700).unwrap();
    fs::write(at("a/file"), "").unwrap();
    symlink("a/b", at("link")).unwrap();
    symlink(at("link/.."), at("absolute")).unwrap();
    symlink("loop", at("loop")).unwrap();
    let names = [
        "link/../file",
        "./absolute/b/",
        "absolute",
        "loop",
        "a/file/x",
        "a/none",
        "none/x",
    ];
    let others = ["/", "/..", ".", "src/../Cargo.toml", ""].map(PathBuf::from);
    for path in names.map(at).into_iter().chain(others) {
        let ours = canonicalize(&path, Intent::Look).map_err(|error| error.kind());
        assert_eq!(
            ours,
            path.canonicalize().map_err(|error| error.kind()),
            "{path:?}"
        );
    }
    let (reader, mut writer) = io::pipe().unwrap();
    writer.write_all(b"piped").unwrap();
    drop(writer);
    let piped = read(format!("/dev/fd/{}", reader.as_raw_fd()));
    assert_eq!(piped.unwrap(), b"piped");
}
