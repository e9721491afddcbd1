//! The first lines of `status`: what visitors get, whether the data is safe, and which nodes are unfit as the writer.

use std::time::SystemTime;

use basic_agent_types::database::DatabaseStatus;
use basic_agent_types::safety::{BackupState, Redundancy, Safety, SiteState};

use crate::output::{Colour, Output, counted, shown};
use crate::time::{age_of, span};

/// `refusal` is why the agent's own store refuses writes, if it does.
pub(super) fn line(
    safety: &Safety,
    refusal: Option<&str>,
    now: SystemTime,
    output: &Output,
) -> String {
    let outage = safety.outage.as_deref().or(refusal);
    let outage = outage.map(|cause| (Some(Colour::Bad), format!("OUTAGE: {}", shown(cause))));
    let changed = safety
        .writer_changed
        .as_ref()
        .and_then(|time| age_of(time, now));
    let changed = changed.map(|age| (None, format!("the writer last changed {age} ago")));
    let restorable = (safety.restorable_until.as_ref()).and_then(|time| age_of(time, now));
    let restorable =
        restorable.map(|age| (None, format!("the newest restorable moment is {age} old")));
    let parts = outage
        .into_iter()
        .chain([redundancy(safety), backups(safety, now)])
        .chain(restorable)
        .chain(drill(safety, now))
        .chain(changed);
    let parts: Vec<_> = parts
        .map(|(colour, text)| output.paint(colour, &text))
        .collect();
    let further = safety.databases.iter();
    let further = further.map(|(name, status)| store(&format!("database {}", shown(name)), status));
    let stores =
        String::from_iter(further.chain(safety.redis.iter().map(|status| store("redis", status))));
    let data = format!("data: {}\n{stores}", parts.join("; "));
    // Scripts expect the line about the data first on a healthy cluster.
    let lines = match safety.site {
        SiteState::Down => {
            let outage = output.paint(
                Some(Colour::Bad),
                "OUTAGE: visitors get none of the app's pages",
            );
            format!("site: {outage}\n{data}")
        }
        SiteState::Serving => format!(
            "{data}site: {}\n",
            output.paint(Some(Colour::Good), "visitors get their pages")
        ),
        _ => data,
    };
    lines + &unfit(safety)
}

fn unfit(safety: &Safety) -> String {
    let lines = safety.candidates.iter().filter_map(|candidate| {
        let reason = shown(candidate.reason.as_ref()?);
        Some(format!(
            "failover: {} is not preferred as the writer: {reason}\n",
            shown(&candidate.node)
        ))
    });
    lines.collect()
}

/// The line of a store that has a writer of its own.
fn store(title: &str, status: &DatabaseStatus) -> String {
    let writer = status.report.writer.as_deref().unwrap_or("none");
    let standbys = match status.failover.standbys.join(", ") {
        names if names.is_empty() => "none".to_owned(),
        names => names,
    };
    let (writer, standbys) = (shown(writer), shown(&standbys));
    format!("{title}: writer {writer}; in-sync standbys: {standbys}\n")
}

fn redundancy(safety: &Safety) -> (Option<Colour>, String) {
    let hosts = counted(safety.hosts_may_fail, "host");
    let (colour, text) = match safety.redundancy {
        Redundancy::Automatic => (
            Some(Colour::Good),
            format!("{hosts} may fail without losing a commit"),
        ),
        Redundancy::Manual => (
            Some(Colour::Doubtful),
            format!("{hosts} may fail without losing a commit, but failover may need an operator"),
        ),
        Redundancy::Asynchronous if let [first, others @ ..] = &safety.unreplicated[..] => {
            let more = match others.len() {
                0 => String::new(),
                count => format!(" and in {}", counted(count, "other place")),
            };
            let text = format!(
                "{hosts} may fail, but that can lose the data in {}{more}",
                shown(first)
            );
            (Some(Colour::Doubtful), text)
        }
        Redundancy::Asynchronous => (
            None,
            format!("{hosts} may fail, but the latest writes can be lost"),
        ),
        Redundancy::External => (
            None,
            "the shared database is not replicated by the agent".to_owned(),
        ),
        _ => (Some(Colour::Doubtful), "no host may fail".to_owned()),
    };
    (colour, text)
}

fn backups(safety: &Safety, now: SystemTime) -> (Option<Colour>, String) {
    let age = safety
        .backup_taken
        .as_ref()
        .and_then(|time| age_of(time, now));
    let newest = age.map(|age| {
        let place = if safety.backup_is_offsite {
            "off-site"
        } else {
            "in a directory"
        };
        let omits = if safety.backup_omits {
            ", with omissions"
        } else {
            ""
        };
        format!("the newest backup is {age} old ({place}{omits})")
    });
    let colour = if newest.is_some() {
        Colour::Good
    } else {
        Colour::Doubtful
    };
    let newest = newest.unwrap_or_else(|| "there is no backup yet".to_owned());
    match safety.backups {
        BackupState::Scheduled => (Some(colour), newest),
        BackupState::Failing => (
            Some(Colour::Bad),
            format!("backups are failing, and {newest}"),
        ),
        BackupState::Stopped => (
            Some(Colour::Bad),
            format!("backups have stopped, and {newest}"),
        ),
        _ => (
            Some(Colour::Doubtful),
            "no backups are scheduled".to_owned(),
        ),
    }
}

fn drill(safety: &Safety, now: SystemTime) -> Option<(Option<Colour>, String)> {
    let (colour, text) = match &safety.drill {
        None if safety.backups == BackupState::None => return None,
        None => (Colour::Doubtful, "no drill has run yet".to_owned()),
        Some(drill) => {
            let (age, time) = (age_of(&drill.finished, now)?, span(drill.duration_ms));
            if drill.error.is_some() {
                let text = format!("the last drill FAILED {age} ago");
                return Some((Some(Colour::Bad), text));
            }
            let text = format!("the last drill passed {age} ago, in {time}");
            match drill.skipped_database {
                true => (Colour::Doubtful, text + ", without loading the database"),
                false => (Colour::Good, text),
            }
        }
    };
    Some(match safety.drill_is_overdue {
        true => (Some(Colour::Doubtful), text + ", and one is overdue"),
        false => (Some(colour), text),
    })
}
