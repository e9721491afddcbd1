//! Checks a standby site, whose app and database are meant to be stopped.

use basic_agent_types::finding::Kind;

use super::Subject;
use super::report::Check;
use super::running::AtApi;

const NAME: &str = "standby site";

pub(super) fn examine(subject: &Subject) -> Vec<Check> {
    let Some(agent) = subject.own_agent() else {
        return vec![match subject.at_api {
            AtApi::Denied => {
                Check::unknown(NAME, "the agent does not show its state to this account")
            }
            _ => Check::failure(
                NAME,
                "the agent does not run, so this site does not follow the backup",
                "start the agent",
            ),
        }];
    };
    let findings = agent.status.findings.iter();
    let mut checks = Vec::from_iter(
        findings
            .filter(|finding| finding.family() == Some(Kind::BackupFailed))
            .map(|finding| Check::of_finding(NAME, finding)),
    );
    if checks.is_empty() {
        let fact = "it follows the backup; the app and the database start with `basic-agent backup promote`";
        checks.push(Check::ok(NAME, fact));
    }
    checks
}
