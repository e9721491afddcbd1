//! Turns the app's crontab lines into jobs, on a host whose crontabs the mirror cannot copy, such as one without apt.

use std::path::Path;

use basic_agent_config::ComposeConfig;
use basic_agent_mirror::inspect::account::Account;
use basic_agent_mirror::inspect::cron_environment::PamEnvironment;
use basic_agent_mirror::inspect::crontab::{Daemon, Line, Task, all, is_cronie};
use basic_agent_mirror::inspect::marks::{Evidence, Marks, dumps_database, runs_in_project};
use basic_agent_mirror::inspect::unmanaged::{ADVICE_FOR_LINE, IN_PROJECT};
use basic_os::host::files::PathFacts as _;
use basic_os::host::names::file_name;
use basic_os::host::system;
use toml_edit::{Array, Item, Table, value};

use super::decisions::{Plan, as_text};
use super::{Request, Result, launch, mirror, refuse};

/// `init`: makes a job of each line that is certainly the app's, and names those that may be.
pub(super) fn decide(
    plan: &mut Plan,
    request: &Request,
    marks: &Marks,
    lines: &[Line],
) -> Result<()> {
    if mirror::takes_crontabs(plan, request) {
        return Ok(());
    }
    for line in lines.iter().filter(|it| !request.dismisses(&it.file)) {
        let why = match marks.weigh_line(line) {
            Some(Evidence::Certain(why)) => why,
            Some(Evidence::Possible(why)) => {
                leave(
                    plan,
                    line,
                    &format!("it may not be the app's, though {why}"),
                );
                continue;
            }
            None => {
                note_dump(plan, line);
                continue;
            }
        };
        let account = Account::find(&line.user)
            .filter(|it| system::is_root() || it.user == system::own_user());
        match (&line.task, account, plan.free_name("jobs", &stem(line))) {
            (Err(cause), ..) => leave(plan, line, cause),
            (_, None, _) => leave(plan, line, "the agent cannot run a job as its user"),
            (.., None) => leave(plan, line, "there are too many jobs"),
            (Ok(task), Some(account), Some(name)) => {
                add_job(plan, &name, line, task, &account)?;
                let what = format!(
                    "{name}: {} at {}, on the writer",
                    line.place(),
                    task.schedule
                );
                plan.found("job", what, why);
                plan.crontab.push(line.clone());
            }
        }
    }
    if !plan.crontab.is_empty() {
        plan.note("a job's output goes to `basic-agent logs`, and is not mailed as cron's was");
    }
    Ok(())
}

/// `join`: finds this host's copies of the lines that are the cluster's jobs, and names the app's others.
pub(super) fn follow(
    plan: &mut Plan,
    request: &Request,
    marks: &Marks,
    lines: &[Line],
) -> Result<()> {
    let jobs = plan.named_tables("jobs");
    for (name, job) in &jobs {
        let text = |key: &str| job.get(key).and_then(Item::as_str);
        if let Some(user) = text("user").filter(|user| Account::find(user).is_none()) {
            let what = format!("this host lacks the user {user} of the job {name}");
            return Err(refuse(what, "create that account, as on the other hosts"));
        }
        if let Some(directory) = text("working_dir").filter(|it| !Path::new(it).is_directory()) {
            plan.note(format!("this host lacks {directory}, so the job {name} would fail here; create it, or change [jobs.{name}] working_dir"));
        }
    }
    for line in lines.iter().filter(|it| !request.dismisses(&it.file)) {
        let wanted = line.task.as_ref().ok().map(script);
        let is_same = |job: &Table| {
            let own = job
                .get("command")
                .and_then(|it| it.get(2))
                .and_then(Item::as_str);
            own.is_some() && own == wanted.as_deref()
        };
        if let Some((name, _)) = jobs.iter().find(|(_, job)| is_same(job)) {
            plan.found(
                "job",
                format!("{name}: {}, on the writer", line.place()),
                "as in the cluster",
            );
            plan.crontab.push(line.clone());
        } else if marks.weigh_line(line).is_some() && !mirror::takes_crontabs(plan, request) {
            leave(plan, line, "the cluster has no such job");
        }
    }
    Ok(())
}

/// Names the lines that use a Compose project. They may also update or restart it, so none becomes a job by itself.
pub(super) fn note_project(plan: &mut Plan, request: &Request, project: &ComposeConfig) {
    if mirror::takes_crontabs(plan, request) {
        return;
    }
    for line in all().iter().filter(|it| !request.dismisses(&it.file)) {
        if runs_in_project(&line.mentions(), project) {
            leave(plan, line, IN_PROJECT);
        } else {
            note_dump(plan, line);
        }
    }
}

/// A dump works on any node, through the relay. Its files are of use only where the operator expects them.
fn note_dump(plan: &mut Plan, line: &Line) {
    if dumps_database(&line.mentions()) {
        let place = line.place();
        plan.note(format!("the crontab line {place} dumps a database, and stays on this host. It makes no dump while this host is down; `basic-agent backup setup` gives the cluster backups that need no particular host"));
    }
}

fn leave(plan: &mut Plan, line: &Line, cause: &str) {
    let place = line.place();
    plan.note(format!("the crontab line {place} is not taken over, because {cause}. To run it once in the cluster, {ADVICE_FOR_LINE}"));
}

fn add_job(plan: &mut Plan, name: &str, line: &Line, task: &Task, account: &Account) -> Result<()> {
    let shell = line.variable("SHELL").unwrap_or("/bin/sh");
    let home = line.variable("HOME").map_or(&*account.home, Path::new);
    let home = if home.is_directory() {
        home
    } else {
        Path::new("/")
    };
    let mut job = Table::from_iter([
        (
            "command",
            value(Array::from_iter([shell, "-c", &script(task)])),
        ),
        ("schedule", value(&task.schedule)),
        ("time_zone", value(time_zone(line))),
        ("user", value(&account.name)),
        ("working_dir", value(as_text(home)?)),
    ]);
    let daemon = Daemon::of_host();
    let pam = PamEnvironment::of(daemon).map_err(|error| {
        let what = format!(
            "the variables that cron gives {} are unknown: {error}",
            line.place()
        );
        refuse(what, "use sudo, or correct that file")
    })?;
    let variables = pam.of_line(daemon, line, as_text(&account.home)?);
    let file = plan.data_dir.join(format!("job-{name}.env"));
    for unread in &pam.unread {
        plan.note(format!(
            "the job {name} does not get the variables that {} sets; add those that it needs to {}",
            unread.display(),
            file.display()
        ));
    }
    job["environment_file"] = value(as_text(&file)?);
    plan.secrets
        .push((file, launch::environment_file(&variables)));
    plan.table("jobs").insert(name, Item::Table(job));
    Ok(())
}

/// The umask is cron's. The agent's own would keep a web server from the job's files.
fn script(task: &Task) -> String {
    format!("umask 022; {}", task.command)
}

fn stem(line: &Line) -> String {
    if line.file.starts_with("/etc/cron.d") {
        file_name(&line.file).to_owned()
    } else {
        format!("cron-{}", line.user)
    }
}

/// cron follows the host's zone. Only cronie knows `CRON_TZ`.
fn time_zone(line: &Line) -> String {
    let own = line.variable("CRON_TZ").filter(|_| is_cronie());
    let link = Path::new("/etc/localtime")
        .link_target()
        .unwrap_or_default();
    let linked = link
        .to_str()
        .and_then(|it| Some(it.split_once("zoneinfo/")?.1));
    let written = basic_os::host::files::text("/etc/timezone".as_ref(), str::to_owned);
    let mut zones = [own, linked, Some(written.trim())].into_iter().flatten();
    let known = zones.find(|zone| jiff::tz::TimeZone::get(zone).is_ok());
    known.unwrap_or("UTC").to_owned()
}
