//! The limits of the process.

use super::Subject;
use super::report::Check;
use basic_agent_cluster::checks;
use basic_agent_cluster::os::resources::OpenFiles;

const NAME: &str = "file limit";

/// Checks the file descriptor limit: the one that a running agent reports, or else the one that it
/// would inherit.
pub(super) fn examine(subject: &Subject) -> Check {
    let here = OpenFiles::of_this_process();
    match subject.own_agent().map(|running| &running.status.process) {
        Some(process) if process.open_files_soft.is_some() => {
            let reported = OpenFiles {
                soft: process.open_files_soft,
                hard: process.open_files_hard,
                open: process.open_files,
            };
            evaluate(reported).seen("reported by the running agent")
        }
        _ => {
            let raised = OpenFiles { open: None, ..here }.raised();
            evaluate(raised).seen("the limit that an agent started here would set")
        }
    }
}

fn evaluate(files: OpenFiles) -> Check {
    let Some(soft) = files.soft else {
        return Check::ok(NAME, "unlimited");
    };
    let hard = files
        .hard
        .map_or_else(|| "none".to_owned(), |hard| hard.to_string());
    let open = files
        .open
        .map_or_else(String::new, |open| format!(", {open} are open"));
    let fact = format!("{soft} open files and connections (hard limit {hard}{open})");
    if let Some(finding) = checks::file_limit(files) {
        // `status` only warns of a low limit. Here it is a failure, because the agent may be about to start with it.
        Check::failure(NAME, &finding.fact, &finding.next).seen(fact)
    } else if soft < OpenFiles::SOFT_AMPLE {
        let clients = OpenFiles::clients(soft);
        Check::warning(
            NAME,
            format!("{fact}: enough for about {clients} concurrent clients"),
            checks::RAISE_FILE_LIMIT,
        )
    } else {
        Check::ok(NAME, fact)
    }
}

#[cfg(test)]
mod tests {
    use super::super::report::Verdict;
    use super::*;

    #[test]
    fn the_file_limit_is_judged_by_its_capacity_and_its_usage() {
        let files = |soft, open| OpenFiles {
            soft,
            hard: Some(1 << 20),
            open,
        };
        assert_eq!(evaluate(files(None, None)).verdict, Verdict::Ok);
        assert_eq!(
            evaluate(files(Some(65_536), Some(100))).verdict,
            Verdict::Ok
        );
        assert_eq!(evaluate(files(Some(1024), None)).verdict, Verdict::Warning);
        assert_eq!(evaluate(files(Some(256), None)).verdict, Verdict::Failure);
        assert_eq!(
            evaluate(files(Some(65_536), Some(65_000))).verdict,
            Verdict::Failure
        );
    }
}
