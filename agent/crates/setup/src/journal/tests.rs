//! Set-ups of recorded hosts, in which each call fails in turn, or is the process's last.

use std::path::Path;

use super::{Journal, SERVICE_JOURNAL};
use crate::apply::facts::Facts;
use crate::apply::intent::{Intent, NewDirectory, ServiceIntent};
use crate::apply::sequence;
use crate::error::{Error, Result};
use crate::host::Enablement;
use crate::host::recorded::{Fault, RecordedHost, State};
use crate::plan::AgentAccount;
use crate::steps::{CommentOut, Goal, ManagedData, Project, SetAside, Stage, Step};
use crate::systemd::host_file::{Content, HostFile};
use crate::systemd::service::{CONFIG, DATA_DIR, DROP_IN, ServiceFiles, UNIT, daemon_reload};

pub(crate) const CRONTAB: &str = "/etc/cron.d/shop";
const LINE: &str = "*/5 * * * * shop /srv/shop/manage tidy";

/// A host, and what its set-up is to achieve.
pub(crate) struct Site {
    pub(crate) host: RecordedHost,
    pub(crate) intent: Intent,
}

fn names(text: &str) -> Vec<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

/// A Debian host with the agent's package.
fn plain_site() -> Site {
    let mut host = RecordedHost::default();
    for directory in ["/etc/systemd/system", "/var/lib/basic-agent", "/srv"] {
        host.add_directory(directory);
    }
    let agent = host.add_unit(UNIT, true);
    agent.is_running = false;
    agent.enablement = Enablement::Disabled;
    let files = ServiceFiles {
        needs_account: false,
        early: vec![HostFile::new(
            "/etc/needrestart/conf.d/basic-agent.conf",
            "# Written by basic-agent",
            "",
        )],
        drop_in: HostFile {
            reload: daemon_reload(),
            ..HostFile::new(DROP_IN, "[Service]", "")
        },
        freeze: None,
        gate: None,
    };
    let intent = Intent {
        is_first: true,
        checks: true,
        data_dir: DATA_DIR.into(),
        node_files: vec![
            HostFile::of_node(CONFIG, "[node]"),
            HostFile::of_node(Path::new(DATA_DIR).join("database.password"), "hunter2"),
        ],
        accounts: vec![AgentAccount {
            is_created_at_start: false,
            name: "basic_agent".to_owned(),
            password: "hunter2".to_owned(),
            is_postgres: true,
            client: names("psql"),
            port: 5432,
        }],
        service: Some(ServiceIntent {
            files,
            data: ManagedData::default(),
            tries_server: true,
            goal: Goal::Ready,
        }),
        ..Intent::default()
    };
    Site { host, intent }
}

/// nginx before an app with a socket, a worker and a crontab line, on PostgreSQL and Redis.
pub(crate) fn nginx_site() -> Site {
    let Site {
        mut host,
        mut intent,
    } = plain_site();
    host.add_unit("nginx.service", true);
    host.add_unit("shop.socket", false).dependents = names("shop.service");
    host.add_unit("shop.service", false).sockets = names("shop.socket");
    host.add_unit("shop-worker.service", false).requires = names("redis-server.service");
    host.add_unit("metrics.service", false);
    host.add_unit("postgresql@17-main.service", true).enablement = Enablement::Other;
    let redis = host.add_unit("redis-server.service", true);
    redis.dependents = names("shop-worker.service metrics.service");
    redis.required_by = redis.dependents.clone();
    host.servers = names("postgresql@17-main.service redis-server.service");
    host.add_file("/usr/lib/systemd/system/postgresql@.service", "");
    host.add_file(CRONTAB, &format!("MAILTO=root\n{LINE}\n"));
    intent.crontab = vec![CommentOut {
        file: CRONTAB.into(),
        number: 2,
        text: LINE.to_owned(),
    }];
    intent.app_units = names("shop-worker.service shop.socket shop.service");
    intent.server_units = host.servers.clone();
    intent.redis_dir = Some("/var/lib/redis".into());
    Site { host, intent }
}

/// PHP-FPM on MySQL from the distribution, with an AppArmor profile, and without the agent's package.
pub(crate) fn php_site() -> Site {
    let Site {
        mut host,
        mut intent,
    } = plain_site();
    let rules = "/etc/apparmor.d/local/usr.sbin.mysqld";
    host.add_unit("php8.4-fpm.service", true);
    host.add_unit("mysql.service", true)
        .names
        .push("mysqld.service".to_owned());
    host.servers = names("mysql.service");
    host.add_file(rules, "/data/** r,\n");
    host.add_directory("/etc/mysql");
    let files = &mut intent.service.as_mut().unwrap().files;
    for (path, content) in [
        (
            rules,
            Content::Appended("\"/var/lib/mysql.*/\" rw,\n".to_owned()),
        ),
        ("/usr/local/bin/basic-agent", Content::OwnBinary),
    ] {
        files.early.push(HostFile {
            content,
            ..HostFile::new(path, "", "")
        });
    }
    files.freeze = Some(HostFile::new("/etc/mysql/FROZEN", "Basic Agent", ""));
    intent.app_units = names("php8.4-fpm.service");
    intent.server_units = host.servers.clone();
    Site { host, intent }
}

pub(crate) fn compose_site() -> Site {
    let mut site = plain_site();
    site.intent.has_project = true;
    site.intent.project = Some(Project {
        lines: names("take"),
        ..Project::default()
    });
    site
}

/// A host whose app has never run joins the cluster.
pub(crate) fn joining_site() -> Site {
    let Site {
        mut host,
        mut intent,
    } = nginx_site();
    for name in &intent.app_units {
        let unit = host.add_unit(name, false);
        unit.is_running = false;
        unit.enablement = Enablement::Disabled;
    }
    intent.is_first = false;
    intent.accounts.clear();
    intent.directories = vec![NewDirectory {
        path: "/srv/shop/uploads".into(),
        owner: None,
        mode: None,
    }];
    let home = std::path::PathBuf::from("/srv");
    let before = crate::host::Access::with_mode(0o700);
    host.state.directory_access.insert(home.clone(), before);
    intent.access = vec![Step::SetAccess(crate::steps::SetAccess {
        path: home,
        access: crate::host::Access::with_mode(0o711),
        before,
    })];
    Site { host, intent }
}

fn recovering_site() -> Site {
    let mut site = joining_site();
    site.host.add_file("/var/lib/redis/dump.rdb", "keys");
    site.intent.recovery = vec![Step::SetAside(SetAside {
        directory: "/var/lib/redis".into(),
        saved: Some("/var/lib/redis.before-recovery".into()),
        failed: None,
    })];
    site
}

fn sites() -> [Site; 5] {
    [
        nginx_site(),
        php_site(),
        compose_site(),
        joining_site(),
        recovering_site(),
    ]
}

/// Every fault of a command that makes so many calls.
pub(crate) fn faults(calls: usize) -> impl Iterator<Item = Fault> {
    let kinds = [(false, false), (true, false), (false, true), (true, true)];
    (0..calls).flat_map(move |call| {
        kinds.map(|(takes_effect, is_fatal)| Fault {
            call,
            takes_effect,
            is_fatal,
        })
    })
}

/// What the command does, with the undo after an error.
pub(crate) fn set_up(host: &mut RecordedHost, intent: &Intent) -> Result<()> {
    let mut journal = Journal::load(host, SERVICE_JOURNAL.as_ref())?;
    let facts = Facts::gather(host, intent)?;
    let entries = sequence::plan(&facts, intent)
        .map_err(Error::from_refusals)?
        .entries;
    for entry in &entries {
        entry.step.action().check(host)?;
    }
    let outcome = journal
        .run(host, &entries)
        .and_then(|()| journal.commit(host));
    journal.undo(host);
    outcome
}

/// What the guardian does after the command has died.
pub(crate) fn guard(host: &mut RecordedHost) {
    host.fault = None;
    let mut journal = Journal::load(host, SERVICE_JOURNAL.as_ref()).unwrap();
    let undone = journal.undo(host);
    assert!(undone.failures.is_empty(), "{undone:?}");
}

/// The state without the journal.
pub(crate) fn visible(host: &RecordedHost) -> State {
    let mut state = host.state.clone();
    state.files.remove(Path::new(SERVICE_JOURNAL));
    state
}

/// A joining node is set up once it is committed. Its agent then starts at the next boot at the latest.
fn after_boot(mut host: RecordedHost) -> State {
    for unit in host.state.units.values_mut() {
        unit.is_running |= unit.enablement == Enablement::Enabled;
    }
    host.state.effects.insert("managed data");
    visible(&host)
}

#[test]
fn a_host_ends_set_up_or_as_it_was_whichever_call_fails() {
    for Site {
        host: before,
        intent,
    } in sites()
    {
        let mut whole = before.clone();
        set_up(&mut whole, &intent).unwrap();
        assert!(whole.is_running(UNIT));
        let mut undone = 0;
        for fault in faults(whole.calls) {
            let mut host = before.clone();
            host.fault = Some(fault);
            assert!(
                set_up(&mut host, &intent).is_err(),
                "{fault:?} went unnoticed"
            );
            if fault.is_fatal {
                guard(&mut host);
            }
            if host.state == before.state {
                undone += 1;
            } else if intent.is_first {
                assert_eq!(visible(&host), visible(&whole), "{fault:?}");
            } else {
                assert_eq!(after_boot(host), after_boot(whole.clone()), "{fault:?}");
            }
        }
        assert!(undone > 3 * whole.calls, "{undone} of {}", 4 * whole.calls);
    }
}

#[test]
fn an_undo_that_is_interrupted_anywhere_can_be_finished() {
    for Site {
        host: before,
        intent,
    } in sites()
    {
        let mut pending = before.clone();
        let facts = Facts::gather(&mut pending, &intent).unwrap();
        let mut entries = sequence::plan(&facts, &intent).unwrap().entries;
        entries.retain(|it| it.stage != Stage::Member);
        let mut journal = Journal::load(&mut pending, SERVICE_JOURNAL.as_ref()).unwrap();
        journal.run(&mut pending, &entries).unwrap();
        pending.calls = 0;
        let mut whole = pending.clone();
        guard(&mut whole);
        for fault in faults(whole.calls) {
            let mut host = pending.clone();
            host.fault = Some(fault);
            if let Ok(mut journal) = Journal::load(&mut host, SERVICE_JOURNAL.as_ref()) {
                journal.undo(&mut host);
            }
            guard(&mut host);
            assert_eq!(host.state, before.state, "{fault:?}");
        }
    }
}

#[test]
fn every_check_passes_before_anything_stops_and_the_journal_has_no_secret() {
    for Site { mut host, intent } in sites() {
        set_up(&mut host, &intent).unwrap();
        assert!(!host.checks.is_empty() && !host.checks.contains(&true));
        let (journal, _) = &host.state.files[Path::new(SERVICE_JOURNAL)];
        assert!(!String::from_utf8_lossy(journal).contains("hunter2"));
    }
}

#[test]
fn a_unit_that_stops_with_a_server_runs_again_and_lets_that_be_skipped() {
    let Site { mut host, intent } = nginx_site();
    set_up(&mut host, &intent).unwrap();
    assert!(host.is_running("metrics.service") && host.is_running("nginx.service"));
    assert_eq!(
        Vec::from_iter(&host.state.masks),
        ["postgresql@17-main.service"]
    );
    let skip = "/etc/systemd/system/redis-server.service.d/basic-agent.conf";
    assert!(host.state.files.contains_key(Path::new(skip)));
}

#[test]
fn without_the_service_the_same_steps_are_the_operators_commands() {
    let Site {
        mut host,
        mut intent,
    } = nginx_site();
    intent.service = None;
    let facts = Facts::gather(&mut host, &intent).unwrap();
    let by_hand = sequence::plan(&facts, &intent).unwrap().by_hand;
    let commands = Vec::from_iter(by_hand.iter().flat_map(|it| it.action().by_hand()));
    let disable = "systemctl disable --now shop-worker.service shop.socket shop.service";
    assert_eq!(commands[..2], ["# comment out /etc/cron.d/shop:2", disable]);
    assert_eq!(
        commands[4],
        "systemctl mask postgresql@17-main.service redis-server.service"
    );
}
