//! Checks the data disk's free space and durable write latency.

use std::io::{self, Write as _};
use std::path::Path;
use std::time::{Duration, Instant};

use super::report::Check;
use super::{Subject, blocking};
use basic_agent_cluster::checks;
use basic_agent_cluster::os::resources::{DiskSpace, nearest_existing};

const SPACE: &str = "disk space";
const LATENCY: &str = "disk latency";
/// The number of writes measured.
const WRITES: usize = 20;
/// The size of each write.
const WRITE_BYTES: usize = 4096;
/// The time limit of the measurement. A disk that reaches it is slow, whatever the remaining writes
/// would show.
const MEASURE_MAX: Duration = Duration::from_secs(3);
/// The warning threshold. Every client write waits for the disk, and more latency than this is
/// noticeable.
const LATENCY_MAX: Duration = Duration::from_millis(30);

/// Checks free space and write latency.
pub(super) async fn examine(subject: &Subject) -> Vec<Check> {
    let data_dir = subject.config.node.data_dir.clone();
    blocking(move || {
        let directory = nearest_existing(&data_dir);
        vec![
            evaluate_space(DiskSpace::at(directory), &data_dir),
            evaluate_latency(measure(directory)),
        ]
    })
    .await
}

fn evaluate_space(space: io::Result<DiskSpace>, data_dir: &Path) -> Check {
    let space = match space {
        Ok(space) => space,
        Err(error) => return Check::unknown(SPACE, format!("cannot be determined: {error}")),
    };
    match checks::disk_space(space, data_dir) {
        Some(finding) => Check::of_finding(SPACE, &finding).seen(&finding.evidence),
        None => Check::ok(SPACE, space.to_string()),
    }
}

/// Writes and syncs an unnamed file, which is invisible to others and leaves nothing behind.
fn measure(directory: &Path) -> io::Result<Vec<Duration>> {
    let mut file = tempfile::tempfile_in(directory)?;
    let block = [0x5a; WRITE_BYTES];
    let began = Instant::now();
    let mut took = Vec::with_capacity(WRITES);
    while took.len() < WRITES && began.elapsed() < MEASURE_MAX {
        let start = Instant::now();
        file.write_all(&block)?;
        file.sync_data()?;
        took.push(start.elapsed());
    }
    Ok(took)
}

fn evaluate_latency(measured: io::Result<Vec<Duration>>) -> Check {
    let mut took = match measured {
        Ok(took) => took,
        Err(error) => {
            return Check::unknown(
                LATENCY,
                format!("not measured: a temporary file could not be written ({error})"),
            );
        }
    };
    took.sort_unstable();
    let (Some(median), Some(worst)) = (took.get(took.len() / 2), took.last()) else {
        return Check::unknown(LATENCY, "not measured: no write completed in time");
    };
    let fact = format!(
        "a durable write takes {median:.1?} (median of {})",
        took.len()
    );
    let check = if *median > LATENCY_MAX {
        Check::warning(
            LATENCY,
            format!("{fact}, and every write of a client waits for one"),
            "put the data directory on a local SSD, or find out what else uses the disk (`iostat -x 1`)",
        )
    } else {
        Check::ok(LATENCY, fact)
    };
    check.seen(format!("worst {worst:.1?}, {WRITE_BYTES} bytes each"))
}

#[cfg(test)]
mod tests {
    use super::super::report::Verdict;
    use super::*;

    #[test]
    fn the_disk_measurement_leaves_no_file_behind() {
        let directory = tempfile::tempdir().unwrap();
        let before = directory.path().metadata().unwrap().modified().unwrap();
        // A file system without unnamed files is not a failure; nothing is measured then.
        if let Ok(took) = measure(directory.path()) {
            assert_eq!(took.len(), WRITES);
        }
        assert_eq!(directory.path().read_dir().unwrap().count(), 0);
        let after = directory.path().metadata().unwrap().modified().unwrap();
        assert_eq!(before, after, "not even for a moment");
    }

    #[test]
    fn a_slow_disk_is_a_warning_with_the_median() {
        let ms = |ms| Duration::from_millis(ms);
        let slow = evaluate_latency(Ok(vec![ms(50), ms(1), ms(60)]));
        assert_eq!(slow.verdict, Verdict::Warning);
        assert!(slow.fact.contains("50.0ms"), "{slow:?}");
        let fast = evaluate_latency(Ok(vec![ms(1), ms(500), ms(1)]));
        assert_eq!(fast.verdict, Verdict::Ok);
        assert_eq!(evaluate_latency(Ok(Vec::new())).verdict, Verdict::Unknown);
        let refused = evaluate_latency(Err(io::ErrorKind::Unsupported.into()));
        assert_eq!(refused.verdict, Verdict::Unknown);
    }

    #[test]
    fn the_verdict_depends_on_the_free_space() {
        let verdict = |space| evaluate_space(space, Path::new("data")).verdict;
        let space = |free, total| verdict(Ok(DiskSpace { free, total }));
        assert_eq!(space(50 << 30, 100 << 30), Verdict::Ok);
        assert_eq!(space(1 << 30, 100 << 30), Verdict::Warning);
        assert_eq!(space(1 << 20, 100 << 30), Verdict::Failure);
        assert_eq!(
            verdict(Err(io::ErrorKind::NotFound.into())),
            Verdict::Unknown
        );
    }
}
