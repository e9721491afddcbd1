//! `uninstall` on recorded hosts, with and without their journals.

use std::path::Path;

use super::cron_jobs::ScheduledJob;
use super::*;
use crate::host::Enablement;
use crate::host::recorded::{RecordedHost, State};
use crate::journal::SERVICE_JOURNAL;
use crate::journal::tests::{
    CRONTAB, Site, compose_site, faults, guard, joining_site, nginx_site, php_site, set_up,
};
use crate::steps::Retire;
use crate::systemd::service::{DATA_DIR, UNIT};
use crate::systemd::units::packaged_for;

/// The host after its set-up, and what its settings say.
fn installed(Site { mut host, intent }: Site) -> (RecordedHost, Installed) {
    set_up(&mut host, &intent).unwrap();
    host.calls = 0;
    let installed = Installed {
        units: intent
            .app_units
            .iter()
            .filter(|it| it.ends_with(".service"))
            .cloned()
            .collect(),
        servers: intent
            .server_units
            .iter()
            .map(|it| ("/var/lib".into(), vec![it.clone()]))
            .collect(),
        accounts: intent.accounts,
        project: intent.project,
        retired: vec![Retire {
            path: CONFIG.into(),
            kept: KEPT_SETTINGS.into(),
            without_jobs: Vec::new(),
        }],
        ..Installed::default()
    };
    (host, installed)
}

/// What the command does.
fn uninstall(
    host: &mut RecordedHost,
    installed: Option<&Installed>,
    role: Role,
) -> Result<Removal> {
    let mut journal = Journal::load(host, SERVICE_JOURNAL.as_ref())?;
    journal.prune();
    let removal = plan(host, &journal, installed, role)?;
    journal.entries.clone_from(&removal.entries);
    journal.reopen(host, 0, Reason::Uninstall(role))?;
    journal.undo(host).failures.pop().map_or(Ok(removal), Err)
}

/// Without what the command says that it leaves: the node's settings and data, and the program.
fn given_back(host: &RecordedHost) -> State {
    let mut state = host.state.clone();
    let stays = |path: &Path| path.starts_with("/etc/basic-agent") || path.starts_with(DATA_DIR);
    state.files.retain(|path, _| !stays(path));
    state.directories.retain(|path| !stays(path));
    state.effects.remove("binary");
    state
}

#[test]
fn the_writer_is_given_back_as_it_was_whichever_call_fails() {
    for site in [nginx_site(), php_site(), compose_site()] {
        let before = site.host.state.clone();
        let (host, installed) = installed(site);
        let mut whole = host.clone();
        uninstall(&mut whole, Some(&installed), Role::Writer).unwrap();
        assert_eq!(given_back(&whole), before);
        for fault in faults(whole.calls) {
            let mut host = host.clone();
            host.fault = Some(fault);
            let outcome = uninstall(&mut host, Some(&installed), Role::Writer);
            if outcome.is_err() {
                guard(&mut host);
            }
            // A failure before the first change leaves the agent running, and the operator repeats the command.
            if host.is_running(UNIT) {
                assert!(outcome.is_err());
                uninstall(&mut host, Some(&installed), Role::Writer).unwrap();
            }
            assert_eq!(given_back(&host), before, "{fault:?}");
        }
    }
}

#[test]
fn a_host_without_a_journal_is_given_back_by_its_traces() {
    let site = nginx_site();
    let mut before = site.host.state.clone();
    let (mut host, installed) = installed(site);
    host.state.files.remove(Path::new(SERVICE_JOURNAL));
    let removal = uninstall(&mut host, Some(&installed), Role::Writer).unwrap();
    // Nothing shows that the set-up has created these.
    before
        .directories
        .extend(["/etc/needrestart", "/etc/needrestart/conf.d"].map(Into::into));
    assert_eq!(given_back(&host), before);
    assert!(
        removal
            .notes
            .iter()
            .any(|it| it.contains("no record of how shop-worker.service"))
    );
}

#[test]
fn a_writer_whose_app_had_never_run_starts_it() {
    let (mut host, installed) = installed(joining_site());
    uninstall(&mut host, Some(&installed), Role::Writer).unwrap();
    for name in ["shop.socket", "shop.service", "shop-worker.service"] {
        let unit = &host.state.units[name];
        assert!(
            unit.is_running && unit.enablement == Enablement::Enabled,
            "{name}"
        );
    }
}

#[test]
fn an_unused_unit_for_the_same_data_directory_is_not_started() {
    for (own, has_journal) in [("mysql8.service", true), ("mysqld.service", false)] {
        let Site {
            mut host,
            mut intent,
        } = php_site();
        host.state.units.remove("mysql.service");
        host.add_unit(own, false);
        host.add_file("/usr/lib/systemd/system/mariadb.service", "");
        let unused = host.add_unit("mariadb.service", true);
        (unused.is_running, unused.enablement) = (false, Enablement::Disabled);
        host.servers = vec![own.to_owned(), "mariadb.service".to_owned()];
        intent.server_units.clone_from(&host.servers);
        let (mut host, mut installed) = installed(Site { host, intent });
        let data_dir = Path::new("/var/lib/mysql");
        installed.servers = vec![(data_dir.into(), packaged_for(data_dir))];
        if !has_journal {
            host.state.files.remove(Path::new(SERVICE_JOURNAL));
        }
        uninstall(&mut host, Some(&installed), Role::Writer).unwrap();
        assert!(host.is_running(own), "{own}");
        assert!(!host.is_running("mariadb.service"), "{own}");
        assert!(host.state.masks.is_empty(), "{own}");
    }
}

#[test]
fn a_standby_starts_nothing_until_the_operator_says_so() {
    let site = nginx_site();
    let before = site.host.state.clone();
    let (mut host, installed) = installed(site);
    uninstall(&mut host, Some(&installed), Role::Standby).unwrap();
    let running = host.state.units.iter().filter(|(_, it)| it.is_running);
    assert_eq!(
        Vec::from_iter(running.map(|(name, _)| name)),
        ["metrics.service", "nginx.service"]
    );
    assert_eq!(
        host.state.units["shop.service"].enablement,
        Enablement::Disabled
    );
    assert!(host.state.masks.is_empty());
    assert_ne!(
        host.state.files[Path::new(CRONTAB)],
        before.files[Path::new(CRONTAB)]
    );

    uninstall(&mut host, None, Role::Writer).unwrap();
    assert_eq!(given_back(&host), before);
}

#[test]
fn a_crontab_that_was_edited_since_keeps_the_edits() {
    let (mut host, installed) = installed(nginx_site());
    let (content, _) = host.state.files.get_mut(Path::new(CRONTAB)).unwrap();
    content.splice(..0, *b"# new\n");
    uninstall(&mut host, Some(&installed), Role::Writer).unwrap();
    let (content, _) = &host.state.files[Path::new(CRONTAB)];
    assert!(content.starts_with(b"# new\nMAILTO=root\n*/5 "));
}

#[test]
fn a_job_whose_line_only_another_host_had_goes_to_cron_on_the_writer() {
    let (host, mut installed) = installed(nginx_site());
    let job = |name: &str, command: &str| ScheduledJob {
        name: name.to_owned(),
        command: Some(command.to_owned()),
        crontab: Some(format!("@daily shop {command}\n")),
    };
    let written = |host: &RecordedHost| {
        let file = host.state.files.get(Path::new("/etc/cron.d/shop-2"));
        file.map(|(content, _)| String::from_utf8(content.clone()).unwrap())
    };
    installed.jobs = vec![job("shop", "send-invoices")];
    // The host's own line has no job, so it may be this job's earlier form.
    let mut changed = host.clone();
    uninstall(&mut changed, Some(&installed), Role::Writer).unwrap();
    assert_eq!(written(&changed), None);

    let mut joined = host;
    joined.state.files.remove(Path::new(SERVICE_JOURNAL));
    joined.add_file(CRONTAB, "# Another file has the job's name.\n");
    let mut standby = joined.clone();
    uninstall(&mut standby, Some(&installed), Role::Standby).unwrap();
    assert_eq!(written(&standby), None);

    joined.add_file(CONFIG, "[jobs.shop]\nschedule = \"@daily\"\n");
    uninstall(&mut joined, Some(&installed), Role::Writer).unwrap();
    assert_eq!(written(&joined).unwrap(), "@daily shop send-invoices\n");
    let (kept, _) = &joined.state.files[Path::new(KEPT_SETTINGS)];
    assert!(!String::from_utf8_lossy(kept).contains("@daily"));
}

#[test]
fn nothing_starts_the_app_of_a_former_standby_at_boot() {
    let (mut host, installed) = installed(nginx_site());
    let app = host.add_unit("shop.service", false);
    app.enablement = Enablement::Enabled;
    app.is_running = true;
    app.wanted_by.push("nginx.service".to_owned());
    let drop_in = Path::new("/etc/systemd/system/shop.service.d/basic-agent-standby.conf");
    uninstall(&mut host, Some(&installed), Role::Standby).unwrap();
    assert!(!host.is_running("shop.service"));
    assert_eq!(
        host.state.units["shop.service"].enablement,
        Enablement::Disabled
    );
    assert!(host.state.files.contains_key(drop_in));

    uninstall(&mut host, None, Role::Writer).unwrap();
    assert!(host.is_running("shop.service") && !host.state.files.contains_key(drop_in));
}
