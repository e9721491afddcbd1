use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};

use basic_agent_config::{Config, Sources};
use tempfile::TempDir;

use super::scan::Rights;
use super::*;
use basic_os::host::mounts::Mounts;

/// A directory that stands for a host's disk.
struct Disk {
    top: PathBuf,
    _directory: TempDir,
}

impl Disk {
    fn with(files: &[&str]) -> Self {
        let directory = tempfile::Builder::new().prefix("disk").tempdir().unwrap();
        let disk = Self {
            top: directory.path().canonicalize().unwrap(),
            _directory: directory,
        };
        disk.write(&["agent/store"]);
        disk.write(files);
        disk
    }

    /// A name that ends with `*` is a compiled program.
    fn write(&self, files: &[&str]) {
        for file in files {
            let path = self.top.join(file.trim_end_matches('*'));
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, b"\x7fELF").unwrap();
            if file.ends_with('*') {
                fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
            }
        }
    }

    /// `TOP` in the settings stands for the disk.
    fn inventory(&self, settings: &str) -> Inventory {
        let file = self.top.join(".agent.toml");
        let text = format!("node.data_dir = \"TOP/agent\"\n{settings}");
        fs::write(&file, text.replace("TOP", self.top.to_str().unwrap())).unwrap();
        let sources = Sources {
            file: Some(file),
            ..Sources::default()
        };
        let settings = Config::load(&sources).unwrap().config;
        let mut inventory = Inventory::open(&settings, &Installation::default());
        inventory.add_roots([&*self.top].into_iter());
        inventory
    }

    fn scan(&self, entries_max: usize) -> Scan {
        let mounts = Mounts {
            remote: Vec::new(),
            diskless: Vec::new(),
            masked: Vec::new(),
            points: Vec::new(),
            writable: vec![self.top.clone()],
        };
        let rights = Rights {
            user: self.top.metadata().unwrap().uid(),
            is_root: false,
            groups: Vec::new(),
        };
        Scan::below(&mounts, &rights, &|_| false, entries_max)
    }

    fn places(&self, inventory: &mut Inventory, class: Class) -> Vec<String> {
        inventory.prune();
        let entries = inventory
            .entries()
            .into_iter()
            .filter(|entry| entry.class == class);
        let prefix = format!("{}/", self.top.display());
        entries
            .map(|entry| entry.place.replace(&prefix, ""))
            .collect()
    }

    fn report(&self, inventory: &mut Inventory, file: &str, is_deployment: bool) -> bool {
        self.write(&[file]);
        let by = "shop.service".to_owned();
        inventory.note_write(Write {
            file: self.top.join(file),
            by,
            is_deployment,
            is_guessed: false,
            time: SystemTime::now(),
            changed: SystemTime::now(),
        })
    }
}

#[test]
fn a_scan_tells_old_data_from_the_program_that_the_account_owns_too() {
    let disk = Disk::with(&[
        "site/app.py",
        "site/static/logo.png",
        "site/lib/a/media/ann.png",
        "site/cache/page",
        "tool/cmd/server*",
        "tool/cmd/help.txt",
        "far/away/scans/2027/01/a.pdf",
        "kept/b.pdf",
        "unused/images/README",
        "unused/Gemfile.lock",
    ]);
    let mut inventory = disk.inventory("app.directories = [\"TOP/kept\"]");
    inventory.note_scan(&disk.scan(usize::MAX), &Clues::default());
    assert_eq!(
        disk.places(&mut inventory, Class::Open),
        ["far/away/scans", "site/lib/a/media"]
    );
    assert_eq!(
        disk.places(&mut inventory, Class::Code),
        ["site", "tool/cmd"]
    );
    assert_eq!(
        disk.places(&mut inventory, Class::Dismissed),
        ["site/cache"]
    );
    assert_eq!(disk.places(&mut inventory, Class::Replicated), ["kept"]);
}

#[test]
fn a_scan_that_reaches_its_limit_says_so() {
    let disk = Disk::with(&["a/b/c/d/e"]);
    assert_eq!(disk.scan(100).gap, None);
    assert!(disk.scan(3).gap.unwrap().contains("limit of 3 files"));
}

#[test]
fn an_open_place_is_reported_after_a_restart_until_it_is_replicated_or_gone() {
    let disk = Disk::with(&[]);
    let mut first = disk.inventory("");
    assert!(disk.report(&mut first, "uploads/a.png", false));
    assert!(!disk.report(&mut first, "uploads/b.png", false));
    first.save();
    let open = |settings| disk.places(&mut disk.inventory(settings), Class::Open);
    assert_eq!(open(""), ["uploads"]);
    assert!(open("app.directories = [\"TOP/uploads\"]").is_empty());
    fs::remove_file(disk.top.join("uploads/a.png")).unwrap();
    assert_eq!(open(""), ["uploads"]);
    fs::remove_file(disk.top.join("uploads/b.png")).unwrap();
    assert!(open("").is_empty());
}

#[test]
fn the_notes_of_an_earlier_release_are_read() {
    let disk = Disk::with(&["uploads/a.png"]);
    let top = disk.top.to_str().unwrap();
    let directories =
        serde_json::json!({ format!("{top}/uploads"): format!("{top}/uploads/a.png") });
    let released = serde_json::json!({ "containers": {}, "directories": directories });
    let file = disk.top.join("agent").join(FILE);
    fs::write(&file, released.to_string()).unwrap();
    let mut inventory = disk.inventory("");
    assert_eq!(disk.places(&mut inventory, Class::Open), ["uploads"]);
    disk.report(&mut inventory, "logs/today", false);
    inventory.save();
    let stored: serde_json::Value = serde_json::from_slice(&fs::read(file).unwrap()).unwrap();
    assert!(stored["open"][format!("{top}/uploads")].is_array());
    assert!(stored["harmless"].is_object());
}

#[test]
fn a_directory_for_each_user_becomes_one_place_but_never_a_programs_directory() {
    let disk = Disk::with(&["site/app.py"]);
    let mut inventory = disk.inventory("");
    for name in ["ann", "bob", "eve", "joe", "kim", "liz"] {
        disk.report(&mut inventory, &format!("people/{name}/photo.png"), false);
        disk.report(&mut inventory, &format!("site/{name}/photo.png"), false);
    }
    let open = disk.places(&mut inventory, Class::Open);
    assert_eq!(
        (&*open[0], &*open[1], open.len()),
        ("people", "site/ann", 7)
    );
}

#[test]
fn the_secret_and_the_data_of_a_replicated_redis_are_not_the_apps_state() {
    let disk = Disk::with(&["redis/dump"]);
    fs::write(disk.top.join("secret"), "s".repeat(32)).unwrap();
    let covered = disk
        .inventory(
            "peer.secret_file = \"TOP/secret\"\n\
             database.url = \"sqlite:/srv/shop.db\"\ndatabase.topology = \"primary\"\n\
             redis.url = \"redis://127.0.0.1:6379\"\nredis.data_dir = \"TOP/redis\"",
        )
        .covered;
    let contains = |file| covered.contains(&disk.top.join(file));
    assert!(contains("secret") && contains("redis/dump") && !contains("uploads/a.png"));
}

#[test]
fn a_program_is_told_from_data_that_has_the_names_of_scripts() {
    for (files, is_program) in [
        (&["store/server*", "store/uploads/a.pdf"][..], true),
        (&["media/__init__.py", "media/a.png", "media/b.png"], true),
        (
            &["data/site/node_modules/a/a.json", "data/a", "data/b"],
            true,
        ),
        (&["db/models/a.php", "db/models/b.php"], true),
        (&["scans/tool.rb", "scans/a.pdf", "scans/b.pdf"], true),
        (&["uploads/a.js", "uploads/b.php", "uploads/tool*"], false),
        (
            &["data/index.php", "data/theme.css", "data/a", "data/b"],
            false,
        ),
        (&["scans/a.pdf"], false),
        (
            &["albums/index.php", "albums/a/index.php", "albums/a/1.jpg"],
            false,
        ),
        (&["health/index.php"], true),
    ] {
        let disk = Disk::with(files);
        let top = disk.top.join(files[0].split('/').next().unwrap());
        assert_eq!(
            Code::default().is_program(&top, false),
            is_program,
            "{files:?}"
        );
    }
}

#[test]
fn code_in_a_replicated_directory_is_reported_unless_it_is_ignored_or_a_plugin() {
    let disk = Disk::with(&["site/bin/server*", "site/uploads/a.png"]);
    let count = |ignore: &str, has_plugins: bool| {
        let settings = format!("app.directories = [\"TOP/site\"]\napp.ignore = [{ignore}]");
        let mut inventory = disk.inventory(&settings);
        inventory.find_replicated_code(&Code::default(), &|_| has_plugins);
        inventory.code_findings().len()
    };
    assert_eq!(
        [count("", false), count("\"/bin\"", false), count("", true)],
        [1, 0, 0]
    );
}

#[test]
fn only_an_update_that_writes_to_a_replicated_directory_is_reported() {
    let disk = Disk::with(&["site/a.png"]);
    let data_dir = disk.top.join("agent");
    let mut inventory = disk.inventory("app.directories = [\"TOP/site\"]\napp.ignore = [\"/lib\"]");
    assert!(!disk.report(&mut inventory, "site/migrated.png", true));
    let hour = std::time::Duration::from_secs(3600);
    let now = std::time::SystemTime::now();
    update::note_end(&data_dir, now + 2 * hour).unwrap();
    // A migration's write is reported late, when the next update has begun.
    update::note_start(&data_dir, now + hour).unwrap();
    assert!(!disk.report(&mut inventory, "site/migrated.png", true));
    update::note_start(&data_dir, now).unwrap();
    assert!(!disk.report(&mut inventory, "site/lib/a.py", true));
    assert!(disk.report(&mut inventory, "site/app.py", true));
    assert!(
        inventory.code_findings()[0]
            .evidence
            .ends_with("site/app.py")
    );
    update::note_start(&data_dir, now).unwrap();
    assert!(inventory.code_findings().is_empty());
}

#[test]
fn a_file_of_roots_is_suspected_only_by_its_name_or_its_age() {
    let clues = Clues {
        started: Some(std::time::UNIX_EPOCH + std::time::Duration::from_secs(100)),
        names: vec!["shop".to_owned()],
    };
    for (file, is_new, expected) in [
        ("/data/www/uploads/a.pdf", false, true),
        ("/data/www/scans/a.pdf", true, true),
        ("/data/www/scans/a.pdf", false, false),
        ("/data/www/logs/a", true, false),
        ("/var/lib/dpkg/status", true, false),
        ("/var/lib/shop/scans/a.pdf", true, true),
        ("/usr/share/icons/media/a.png", false, false),
    ] {
        let modified = if is_new { 200 } else { 50 };
        let holding = scan::Holding {
            file: file.into(),
            modified,
            program: None,
        };
        let scan = Scan {
            holdings: vec![holding],
            ..Scan::default()
        };
        let found = holdings::suspects(&scan, &BTreeSet::new(), &clues, &|_| false);
        assert_eq!(!found.is_empty(), expected, "{file}");
    }
}

#[test]
fn data_in_a_release_or_below_vendor_is_open_with_advice_that_lasts() {
    let disk = Disk::with(&["site/releases/1/app.rb"]);
    std::os::unix::fs::symlink("releases/1", disk.top.join("site/current")).unwrap();
    let mut inventory = disk.inventory("");
    disk.report(&mut inventory, "site/releases/1/invoices/a.pdf", false);
    disk.report(&mut inventory, "vendor/17/contract.pdf", false);
    disk.report(&mut inventory, "site/vendor/left/pad.rb", false);
    assert_eq!(
        disk.places(&mut inventory, Class::Open),
        ["site/releases/1/invoices", "vendor"]
    );
    let findings = inventory.open_findings(&|_| false);
    assert!(
        findings[0].next.contains("outside the releases") && findings[1].next.contains("--add")
    );
}

#[test]
fn an_unidentified_process_during_an_update_is_the_updates_and_the_app_is_still_seen() {
    let disk = Disk::with(&["one/a.pdf", "two/a.pdf"]);
    let mut inventory = disk.inventory("");
    let now = SystemTime::now();
    let ago = |seconds| now - std::time::Duration::from_secs(seconds);
    for (start, end) in [(50, 40), (30, 20)] {
        update::note_start(&inventory.data_dir, ago(start)).unwrap();
        update::note_end(&inventory.data_dir, ago(end)).unwrap();
    }
    let mut is_news = |file: &str, is_guessed, changed| {
        inventory.note_write(Write {
            file: disk.top.join(file),
            by: String::new(),
            is_deployment: false,
            is_guessed,
            time: now,
            changed,
        })
    };
    assert!(!is_news("one/a.pdf", true, ago(25)));
    // The report of the first update's write arrives after the second update.
    assert!(!is_news("one/a.pdf", true, ago(45)));
    // The second update has removed this file, and is about to write it again.
    assert!(!is_news("one/replaced.pdf", true, ago(45)));
    assert!(is_news("one/a.pdf", true, ago(35)));
    assert!(is_news("two/a.pdf", false, ago(25)));
}

#[test]
fn the_files_that_an_app_compiles_are_one_place() {
    let disk = Disk::with(&["app.php", "notes.json"]);
    let mut inventory = disk.inventory("");
    for number in 0..50 {
        for name in [
            format!("compiled/{number}.tpl.php"),
            format!("compiled/{number:02x}/page.php"),
        ] {
            disk.write(&[&name]);
            inventory.note_file(&disk.top.join(name), Evidence::Changed);
        }
    }
    inventory.note_file(&disk.top.join("notes.json"), Evidence::Changed);
    assert_eq!(
        disk.places(&mut inventory, Class::Open),
        ["compiled/*.php", "notes.json"]
    );
}

#[test]
fn with_adoption_only_a_write_counts_and_only_an_obstacle_is_reported() {
    let disk = Disk::with(&["site/app.py", "old/scans/a.pdf"]);
    let mut inventory = disk.inventory("");
    inventory.adopts = true;
    let account = "shop".to_owned();
    inventory.note_open(
        &disk.top.join("old/scans/a.pdf"),
        Evidence::Owned { account },
    );
    for file in [
        "site/cache/page",
        "site/app.log",
        "site/orders-tmp/1",
        "site/state.json",
    ] {
        disk.report(&mut inventory, file, false);
    }
    let written = ["site/orders-tmp/1", "site/state.json"].map(|file| disk.top.join(file));
    assert_eq!(inventory.undecided_files(), written);
    assert_eq!(inventory.open_findings(&|_| false), []);

    let [order, state] = written;
    assert_eq!(
        inventory.directories_for(&order),
        [disk.top.join("site/orders-tmp")]
    );
    assert!(inventory.directories_for(&state).is_empty());
    let obstacle = Verdict::Delayed(Obstacle::Limit);
    inventory
        .verdicts
        .extend([(order, obstacle), (state, Verdict::Code)]);
    assert!(inventory.undecided_files().is_empty());
    assert_eq!(
        disk.places(&mut inventory, Class::Open),
        ["site/orders-tmp"]
    );
    let findings = inventory.open_findings(&|_| false);
    assert!(findings[0].cause.contains("are adopted already"));

    disk.report(&mut inventory, "old/scans/a.pdf", false);
    assert_eq!(
        inventory.undecided_files(),
        [disk.top.join("old/scans/a.pdf")]
    );
}

#[test]
fn every_written_file_beside_code_gets_a_decision() {
    let files = Vec::from_iter((0..8).map(|number| format!("site/{number}.json")));
    let names = files.iter().map(String::as_str).chain(["site/index.php"]);
    let disk = Disk::with(&Vec::from_iter(names));
    let mut inventory = disk.inventory("");
    inventory.adopts = true;
    for file in &files {
        disk.report(&mut inventory, file, false);
        assert!(inventory.awaits_decision(&disk.top.join(file)), "{file}");
    }
    assert_eq!(inventory.undecided_files().len(), files.len());
}
