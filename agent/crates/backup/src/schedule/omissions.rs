//! Decides which omissions of the scheduled backups are a finding.

use basic_agent_api_types::autopilot::KeptBackup;
use basic_agent_api_types::exact::{Finding, Kind};
use basic_sql::{Omission, OmissionKind};

use super::Backups;

impl Backups {
    /// `files` are the backups, newest first.
    pub(super) fn incomplete(&self, files: &[KeptBackup]) -> Option<Finding> {
        let mut omissions = files.iter().filter_map(|kept| kept.omissions.as_deref());
        let newest = omissions.next()?;
        let warning = |fact| Finding::warning(Kind::BackupIncomplete, fact).about(&self.about.node);
        if omissions.any(|older| Omission::lacks_more(newest, older)) {
            let finding = warning("the newest backup omits more than an earlier one");
            let next = "remove the cause; until then the agent keeps the earlier backup";
            return Some(
                finding
                    .cause(Omission::sentences(newest).join("; "))
                    .next(next),
            );
        }
        let dismissed = self.settings.get().map(|it| it.borrow().settings().dismiss);
        let is_continuous = self.continuous.get().is_some();
        let lost = lost(newest, is_continuous, &dismissed.unwrap_or_default());
        let first = lost.first()?;
        let remedy = if first.kind == OmissionKind::OtherDatabase {
            "take a continuous backup, which holds the whole server"
        } else {
            "remove the cause"
        };
        let entry = &first.what;
        let next = format!("{remedy}. If that is not needed, add {entry:?} to [app] dismiss");
        let finding = warning("the backups omit some of the app's data");
        Some(
            finding
                .cause(Omission::sentences(&lost).join("; "))
                .next(next),
        )
    }
}

/// The omissions that the operator can remove, and has not dismissed.
fn lost(omitted: &[Omission], is_continuous: bool, dismissed: &[String]) -> Vec<Omission> {
    let is_lost = |it: &&Omission| match it.kind {
        OmissionKind::Failed => true,
        OmissionKind::OtherDatabase => !is_continuous,
        OmissionKind::Inherent => false,
    };
    omitted
        .iter()
        .filter(is_lost)
        .filter(|it| !dismissed.contains(&it.what))
        .cloned()
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_the_operator_can_remove_is_lost() {
        let omitted = [
            Omission::other_database("queue"),
            Omission::failed("the rows of table log", "pg_dump is not installed"),
            Omission::inherent("the history of the system-versioned prices"),
            Omission::inherent("files that match [app] ignore: *.log"),
        ];
        assert_eq!(lost(&omitted, false, &[]), omitted[..2]);
        assert_eq!(lost(&omitted, true, &[]), omitted[1..2]);
        let dismissed = ["the rows of table log".to_owned()];
        assert_eq!(lost(&omitted, false, &dismissed), omitted[..1]);
    }
}
