//! Directories, placement, jobs, and topology `primary`.

use super::super::{RunOn, Topology};
use super::Given;

#[test]
fn a_schedule_follows_its_time_zone_and_is_due_once_when_the_clocks_go_back() {
    let file =
        "[jobs.a]\ncommand = [\"a\"]\nschedule = \"30 2 * * *\"\ntime_zone = \"Europe/Berlin\"";
    let loaded = Given::nothing().file(file).load().unwrap();
    let job = &loaded.config.jobs["a"];
    let first = job
        .due_after("2026-10-24T12:00:00Z".parse().unwrap())
        .unwrap();
    assert_eq!(first.to_string(), "2026-10-25T00:30:00Z");
    assert_eq!(
        job.due_after(first).unwrap().to_string(),
        "2026-10-26T01:30:00Z"
    );
    assert!(loaded.config.database.require_majority);
}

#[test]
fn only_a_service_on_the_writer_needs_one() {
    let file = "[app]\nunit = \"shop\"\n[services.auth]\nunit = \"auth\"\nrun_on = \"all\"\nhealth = \"http://127.0.0.1:8207/health\"\n";
    assert!(
        !Given::nothing()
            .file(file)
            .load()
            .unwrap()
            .config
            .needs_writer()
    );
    let file = format!("{file}[services.mail]\nunit = \"mail.timer\"");
    let loaded = Given::nothing().file(file).load().unwrap();
    assert!(loaded.config.needs_writer() && loaded.config.database.require_majority);
    assert_eq!(
        loaded.config.units(),
        ["shop.service", "auth.service", "mail.timer"]
    );
    let written = Given::nothing().file(loaded.to_file()).load().unwrap();
    assert_eq!(written.config, loaded.config);
}

#[test]
fn sqlite_with_topology_primary_runs_on_the_writer_without_a_stride() {
    let file = "[database]\ntopology = \"primary\"\nurl = \"sqlite:app.db\"";
    let loaded = Given::nothing().file(file).load().unwrap();
    let database = &loaded.config.database;
    assert_eq!(loaded.config.run_on, RunOn::Writer);
    assert!(database.replicates_pages() && database.server.is_none() && !database.id_stride);
    assert_eq!(database.topology, Topology::Primary);
}

#[test]
fn directories_keep_their_names_in_a_written_file() {
    for directories in [r#"["/srv/a b/uploads/"]"#, r#"{ uploads = "/srv/media" }"#] {
        let loaded = Given::nothing()
            .file(format!("[app]\ndirectories = {directories}"))
            .load()
            .unwrap();
        assert!(loaded.config.directories.paths.contains_key("uploads"));
        let written = Given::nothing().file(loaded.to_file()).load().unwrap();
        assert_eq!(written.config, loaded.config);
    }
}

#[test]
fn settings_that_cannot_work_are_refused_with_the_reason() {
    let primary = "[database]\ntopology = \"primary\"\n";
    for (file, reason) in [
        (
            "[app]\ndirectories = [\"/a\", \"/a/b\"]",
            "outside the other",
        ),
        (
            "[app]\ndirectories = [\"/a/x\", \"/c/b-x\", \"/b/x\"]",
            "only directory with its name",
        ),
        ("[jobs.a]\nschedule = \"@daily\"", "every job needs"),
        ("[services.a]\nrun_on = \"all\"", "either unit or command"),
        (
            "[services.a]\nunit = \"a\"\ncommand = [\"a\"]",
            "remove one of them",
        ),
        (
            "[services.a]\nunit = \"a\"\nuser = \"b\"",
            "set those in the unit",
        ),
        ("[services.a]\nunit = \"a.socket\"", "service or timer"),
        (
            "[services.a]\nunit = \"a.timer\"\nhealth = \"http://localhost/\"",
            "does not keep running",
        ),
        ("[services.app]\nunit = \"a\"", "a name that differs"),
        (
            "[services.a]\nunit = \"a\"\n[jobs.a]\ncommand = [\"a\"]",
            "a name that differs",
        ),
        (
            "[app]\nunit = \"a\"\n[services.b]\nunit = \"a.service\"",
            "nor another service",
        ),
        (
            "[jobs.a]\ncommand = [\"a\"]\nschedule = \"0 0 31 2 *\"",
            "cron expression",
        ),
        (
            "[jobs.a]\ncommand = [\"a\"]\ntime_zone = \"Mars/Base\"",
            "time zone",
        ),
        (
            "[app]\nrun_on = \"writer\"\n[database]\nwrites = \"anywhere\"",
            "one writer",
        ),
        (
            &format!("{primary}url = \"sqlite:a\"\n[sinks.user-service]"),
            "needs triggers",
        ),
        (
            "[database]\ntopology = \"per-node\"\ndata_dir = \"/a\"",
            "unless [database] topology",
        ),
        (
            &format!("{primary}url = \"mysql://a@localhost/b\""),
            "without [database] data_dir",
        ),
        (
            &format!("{primary}url = \"mysql://a@10.0.0.1/b\"\ndata_dir = \"/a\""),
            "loopback",
        ),
    ] {
        let problems = Given::nothing().file(file).problems();
        assert!(
            problems.len() == 1 && problems[0].contains(reason),
            "{file}: {problems:?}"
        );
    }
}

#[test]
fn a_schedule_with_two_hours_is_neither_repeated_nor_skipped_when_the_clocks_change() {
    let file =
        "[jobs.a]\ncommand = [\"a\"]\nschedule = \"30 2,14 * * *\"\ntime_zone = \"Europe/Berlin\"";
    let loaded = Given::nothing().file(file).load().unwrap();
    let after = |time: &str| loaded.config.jobs["a"].due_after(time.parse().unwrap());
    let due = ["2026-10-25T00:30:00Z", "2026-03-28T13:30:00Z"].map(after);
    assert_eq!(
        due.map(|due| due.unwrap().to_string()),
        ["2026-10-25T13:30:00Z", "2026-03-29T01:00:00Z"]
    );
}
