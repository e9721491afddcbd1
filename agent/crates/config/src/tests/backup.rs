//! The keys of `[backup]` for off-site storage.

use super::Given;

const FILES: &str = "key_file = 'k'\ncredentials_file = 'c'";

#[test]
fn only_new_kinds_of_backup_have_drills_by_default() {
    let days = |settings: &str| {
        let loaded = Given::nothing()
            .file(format!("[backup]\n{settings}"))
            .load();
        let interval = loaded.unwrap().config.offsite.drill_interval;
        interval.map(|it| it.as_secs() / 86_400)
    };
    let offsite = &format!("url = 's3://b/p'\n{FILES}");
    assert_eq!(days("dir = 'd'"), None);
    assert_eq!(days("dir = 'd'\ndrill_interval = '2days'"), Some(2));
    assert_eq!(days(offsite), Some(7));
    assert_eq!(days(&format!("{offsite}\ndrill_interval = '0s'")), None);
}

#[test]
fn unusable_storage_settings_are_refused_without_showing_secrets() {
    for (keys, expected) in [
        (
            "url = 's3://b/p'\ncredentials_file = 'c'".to_owned(),
            "always encrypted",
        ),
        (
            "url = 's3://b/p'\nkey_file = 'k'".to_owned(),
            "credentials_file",
        ),
        (
            format!("url = 's3://b/p'\ndir = 'd'\n{FILES}"),
            "together with [backup] dir",
        ),
        (
            format!("url = 's3://b/../p'\n{FILES}"),
            "s3://bucket/prefix",
        ),
        (
            format!("url = 's3://id:hunter2@b/p'\n{FILES}"),
            "s3://bucket/prefix",
        ),
        (
            format!("url = 's3://b'\n{FILES}\n[node]\nwitness = true"),
            "witness",
        ),
        (
            "endpoint = 'https://id:hunter2@host'".to_owned(),
            "user name",
        ),
        (
            "endpoint = 'https://host/bucket'".to_owned(),
            "without a path",
        ),
        ("dir = 'd'\nretention = '1day'".to_owned(), "set keep"),
        ("continuous = true".to_owned(), "without a writer"),
        (
            "dir = 'd'\ncontinuous = true\n[database]\ntopology = 'per-node'\nurl = 'sqlite:a.db'"
                .to_owned(),
            "no single log",
        ),
    ] {
        let problems = Given::nothing()
            .file(format!("[backup]\n{keys}"))
            .problems()
            .concat();
        assert!(
            problems.contains(expected) && !problems.contains("hunter2"),
            "{keys}: {problems}"
        );
    }
}

#[test]
fn the_settings_of_backup_setup_apply_until_the_files_own_place_changes() {
    let data = tempfile::tempdir().unwrap();
    let given = |place: &str| {
        let own = format!("[node]\ndata_dir = {:?}\n[backup]\nkeep = 3\n", data.path());
        Given::nothing().file(own + place)
    };
    let before = given("dir = 'd'");
    let loaded = before.load().unwrap();
    let settings = format!("[backup]\nurl = 's3://b/p'\n{FILES}\n[events]\ncommand = ['x']");
    let text = loaded.backup_setup_header() + &settings;
    std::fs::write(loaded.backup_setup_file(), text).unwrap();

    let settings = before.load().unwrap().config;
    assert!(settings.offsite.url.is_some() && settings.backup.dir.is_none());
    assert_eq!(settings.backup.keep, 3);
    assert!(settings.events.command.words().is_empty());
    let changed = given("dir = 'other'").load().unwrap().config;
    assert!(changed.offsite.url.is_none() && changed.backup.dir.is_some());
}

#[test]
fn flags_alone_are_parsed_without_the_settings_of_backup_setup() {
    let data = tempfile::tempdir().unwrap();
    let flags = vec![crate::FlagValue {
        flag: crate::SET.to_owned(),
        value: format!("node.data_dir={}", data.path().display()),
    }];
    let loaded = crate::Config::of_flags(flags.clone()).unwrap();
    let text = loaded.backup_setup_header() + "[backup]\ndir = 'd'\ncontinuous = true";
    std::fs::write(loaded.backup_setup_file(), text).unwrap();
    let again = crate::Config::of_flags(flags).unwrap();
    assert!(again.config.backup.dir.is_none());
}
