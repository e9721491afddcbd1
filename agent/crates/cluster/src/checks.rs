//! The rules that more than one of `status`, `doctor` and the set-up apply, each with its threshold and its advice.
//!
//! The callers measure, and these functions decide without IO. A rule returns `None` if nothing needs attention.
//! A running agent reports the [`Finding`] as it is, and `doctor` prints it under the name of its check. A rule that
//! only one caller applies stays with that caller.

use std::path::Path;
use std::time::{Duration, SystemTime};

use basic_agent_types::finding::{Finding, Kind};
use basic_agent_types::rfc3339;
use basic_peer::Validity;

use crate::clock::AHEAD_MAX_MS;
use crate::os::resources::{DiskSpace, OpenFiles, bytes};

/// What to do about a low limit of open files.
pub const RAISE_FILE_LIMIT: &str =
    "raise it: LimitNOFILE= in the systemd unit, or `ulimit -n` before the agent is started";
/// What to do about a seed whose name does not resolve.
pub const CORRECT_SEED_NAME: &str = "correct [peer] seeds, or the name server; `getent hosts NAME` resolves names as the agent does";
/// What to do about an agent with another peer secret.
pub const SHARE_SECRET: &str = "give all agents the same secret: compare BASIC_AGENT_PEER_SECRET or the files named by \
    [peer] secret_file; if the key was rotated, join with a new token (`basic-agent token` in the cluster, \
    `basic-agent join` on the other host)";

/// Beyond this offset, the wrong one of two concurrent writes may win.
const CLOCK_OFFSET_MAX_MS: u64 = AHEAD_MAX_MS.unsigned_abs();
/// Beyond this offset, the finding is an error.
const CLOCK_OFFSET_ERROR_MS: u64 = 60_000;
/// Peers start an exchange with this node several times a second, so a silence this long is not a coincidence.
const INBOUND_MAX: Duration = Duration::from_secs(5);
/// The same limit in gossip rounds, for long gossip intervals.
const INBOUND_ROUNDS: u32 = 25;

/// Judges the free space on the disk of the data directory.
pub fn disk_space(space: DiskSpace, data_dir: &Path) -> Option<Finding> {
    if !space.is_nearly_full() {
        return None;
    }
    let free = bytes(space.free);
    let finding = if space.is_critical() {
        let fact = format!("the disk under the data directory is full: {free} are left");
        Finding::error(Kind::DiskNearlyFull, fact)
            .cause("writes are refused when no space is left; acknowledged writes are safe")
    } else {
        let fact = format!("the disk under the data directory is nearly full: {free} are left");
        Finding::warning(Kind::DiskNearlyFull, fact)
            .cause("the agent or another process on this machine is filling the disk")
    };
    Some(finding.evidence(space.to_string()).next(format!(
        "free up space on the disk of {}, or move it to a larger one ([node] data_dir)",
        data_dir.display()
    )))
}

/// Judges the agent's limit of open files, and how much of it is in use.
pub fn file_limit(files: OpenFiles) -> Option<Finding> {
    let soft = files.soft?;
    let finding = if files.is_nearly_exhausted() {
        let fact = "this agent is about to run out of file descriptors";
        Finding::error(Kind::FileLimit, fact)
            .cause("the limit is too low for the number of connections")
    } else if soft < OpenFiles::SOFT_MIN {
        Finding::warning(Kind::FileLimitLow, "this agent has a low open file limit")
            .cause("the limit suits an interactive shell, not a server")
    } else {
        return None;
    };
    let open = files
        .open
        .map_or_else(|| "an unknown number".to_owned(), |open| open.to_string());
    let evidence = format!("{open} of {soft} are in use");
    Some(finding.evidence(evidence).next(RAISE_FILE_LIMIT))
}

/// Judges the clock of another node, which is `offset_ms` ahead of this node's.
pub fn peer_clock(node: &str, offset_ms: i64) -> Option<Finding> {
    let ms = offset_ms.unsigned_abs();
    let direction = if offset_ms > 0 { "ahead of" } else { "behind" };
    let fact = format!("the clock of {node} is {ms} ms {direction} this node's");
    let finding = clock_offset(ms, fact)?
        .about(node)
        .cause("one of the two clocks is not synchronised; the node that is ahead wins concurrent writes")
        .next("synchronise the clocks (NTP; `timedatectl` shows the state) on both machines");
    Some(finding)
}

/// Judges a difference of `ms` between two clocks, which `fact` describes.
pub fn clock_offset(ms: u64, fact: String) -> Option<Finding> {
    if ms > CLOCK_OFFSET_ERROR_MS {
        Some(Finding::error(Kind::ClockOff, fact))
    } else if ms > CLOCK_OFFSET_MAX_MS {
        Some(Finding::warning(Kind::ClockOff, fact))
    } else {
        None
    }
}

/// Judges the dates of a certificate from a file. `certificate` names it at the start of a sentence.
pub fn certificate_expiry(
    certificate: &str,
    validity: Validity,
    now: SystemTime,
) -> Option<Finding> {
    let time = rfc3339(validity.not_after);
    let finding = if validity.has_expired(now) {
        Finding::error(
            Kind::CertificateExpired,
            format!("{certificate} expired at {time}"),
        )
    } else if validity.is_expiring(now) {
        Finding::warning(
            Kind::CertificateExpiring,
            format!("{certificate} expires at {time}"),
        )
    } else {
        return None;
    };
    Some(
        finding
            .cause("no newer certificate has been loaded from its file")
            .next("replace the certificate and its key; the agent reloads them"),
    )
}

/// How long no other node may initiate gossip with this one before it counts as unreachable.
pub fn inbound_silence_max(gossip_interval: Duration) -> Duration {
    INBOUND_MAX.max(gossip_interval * INBOUND_ROUNDS)
}

/// The finding about a port of the site that `node` cannot bind. The caller adds the cause and the next step.
pub fn port_taken(node: &str, port: u16, fact: String) -> Finding {
    let command = port_holder_command(port);
    Finding::error(Kind::PortTaken, fact)
        .about(node)
        .subject(format!("port {port}"))
        .evidence(format!(
            "`{command}` on that host names the program that has it"
        ))
}

/// The command that shows which process holds a TCP or UDP port.
pub fn port_holder_command(port: u16) -> String {
    format!("sudo ss -lnptu 'sport = :{port}'")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_a_warning_before_its_expiry_and_an_error_after_it() {
        let day = |number: u64| SystemTime::UNIX_EPOCH + Duration::from_secs(number * 24 * 3600);
        let validity = Validity {
            not_before: day(0),
            not_after: day(90),
        };
        let is_error = |now| certificate_expiry("it", validity, now).map(|found| found.is_error());
        assert_eq!(is_error(day(60)), None);
        assert_eq!(is_error(day(80)), Some(false));
        assert_eq!(is_error(day(91)), Some(true));
    }
}
