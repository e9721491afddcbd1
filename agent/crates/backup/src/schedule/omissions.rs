//! Decides which omissions of the scheduled backups are a finding.

use basic_agent_types::autopilot::KeptBackup;
use basic_agent_types::finding::{Finding, Kind};
use basic_database_types::{Omission, OmissionKind};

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
        let dismissed = self.settings.borrow().config.dismiss.clone();
        let lost = lost(newest, &dismissed);
        let entry = &lost.first()?.what;
        let next =
            format!("remove the cause. If that is not needed, add {entry:?} to [app] dismiss");
        let finding = warning("the backups omit some of the app's data");
        Some(
            finding
                .cause(Omission::sentences(&lost).join("; "))
                .next(next),
        )
    }
}

/// The omissions that the operator can remove, and has not dismissed.
fn lost(omitted: &[Omission], dismissed: &[String]) -> Vec<Omission> {
    omitted
        .iter()
        .filter(|it| it.kind == OmissionKind::Failed)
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
            Omission::failed("the database queue", "permission denied"),
            Omission::failed("the rows of table log", "pg_dump is not installed"),
            Omission::inherent("the history of the system-versioned prices"),
            Omission::inherent("files that match [app] ignore: *.log"),
        ];
        assert_eq!(lost(&omitted, &[]), omitted[..2]);
        let dismissed = ["the rows of table log".to_owned()];
        assert_eq!(lost(&omitted, &dismissed), omitted[..1]);
    }
}
