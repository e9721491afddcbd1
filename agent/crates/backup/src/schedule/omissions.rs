//! Decides which omissions of the scheduled backups are a finding.

use basic_agent_api_types::autopilot::KeptBackup;
use basic_agent_api_types::exact::{Finding, Kind};

use super::Backups;

/// How a backup names another database of the server. The continuous backup has those.
const OTHER_DATABASE: &str = " on the same server";
/// How it names the files that the operator has chosen to leave out.
const IGNORED_FILES: &str = "files that match [app] ignore";

impl Backups {
    /// `files` are the backups, newest first.
    pub(super) fn incomplete(&self, files: &[KeptBackup]) -> Option<Finding> {
        let mut omissions = files.iter().filter_map(|kept| kept.omitted.as_ref());
        let newest = omissions.next()?;
        let warning = |fact| Finding::warning(Kind::BackupIncomplete, fact).about(&self.about.node);
        if omissions.any(|older| older.len() < newest.len()) {
            let finding = warning("the newest backup omits more than an earlier one");
            let next = "remove the cause; until then the agent keeps the earlier backup";
            return Some(finding.cause(newest.join("; ")).next(next));
        }
        let dismissed = self.settings.get().map(|it| it.borrow().settings().dismiss);
        let is_continuous = self.continuous.get().is_some();
        let lost = lost(newest, is_continuous, &dismissed.unwrap_or_default());
        let first = lost.first()?;
        let remedy = if first.ends_with(OTHER_DATABASE) {
            "take a continuous backup, which holds the whole server"
        } else {
            "remove the cause"
        };
        let entry = subject(first);
        let next = format!("{remedy}. If that is not needed, add {entry:?} to [app] dismiss");
        let finding = warning("the backups omit some of the app's data");
        Some(finding.cause(lost.join("; ")).next(next))
    }
}

/// The omissions that the operator can remove: other databases, and what has failed, which is named as `WHAT: CAUSE`.
/// The others follow from the settings or the engine, such as ignored files and rounded values.
fn lost<'a>(omitted: &'a [String], is_continuous: bool, dismissed: &[String]) -> Vec<&'a str> {
    let is_lost = |it: &&str| {
        let has_failed = it.contains(": ") && !it.starts_with(IGNORED_FILES);
        has_failed || it.ends_with(OTHER_DATABASE) && !is_continuous
    };
    let lost = omitted.iter().map(String::as_str).filter(is_lost);
    lost.filter(|it| !dismissed.iter().any(|entry| entry == subject(it)))
        .collect()
}

fn subject(omission: &str) -> &str {
    omission.split_once(": ").map_or(omission, |(what, _)| what)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_the_operator_can_remove_is_lost() {
        let omitted = [
            "the database queue on the same server",
            "the rows of table log: pg_dump is not installed",
            "the history of the system-versioned prices",
            "files that match [app] ignore: *.log",
        ]
        .map(str::to_owned);
        assert_eq!(lost(&omitted, false, &[]), omitted[..2]);
        assert_eq!(lost(&omitted, true, &[]), omitted[1..2]);
        let dismissed = ["the rows of table log".to_owned()];
        assert_eq!(lost(&omitted, false, &dismissed), omitted[..1]);
    }
}
