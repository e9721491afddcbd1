//! Which versions of a system or of a package count as the same.

use super::dpkg::text;
use crate::error::Result;

/// The distribution with its release, and the architecture. Only equal hosts can use each other's packages and system files.
pub(crate) fn platform() -> Result<String> {
    let system = release(&text("/etc/os-release")?);
    Ok(format!("{system} {}", std::env::consts::ARCH))
}

/// A point release such as RHEL's 9.4 is the same system as 9.3.
pub(crate) fn release(os_release: &str) -> String {
    let value = |name| {
        os_release
            .lines()
            .find_map(|line| line.strip_prefix(name))
            .and_then(|value| value.trim_matches('"').split('.').next())
    };
    Vec::from_iter(["ID=", "VERSION_ID="].into_iter().filter_map(value)).join(" ")
}

/// The part of a version that a distribution's security updates leave alone: `8.2` of `2:8.2.7-1`. From 10 on, projects
/// count their features in the first number alone, and a version that is a date has no such part.
pub(crate) fn series(version: &str) -> String {
    let upstream = version.split_once(':').map_or(version, |(_, rest)| rest);
    let numbers = upstream
        .split(|c: char| !c.is_ascii_digit() && c != '.')
        .next()
        .unwrap_or(upstream);
    let count = match numbers.find('.').unwrap_or(numbers.len()) {
        1 => 2,
        2 => 1,
        _ => 0,
    };
    Vec::from_iter(numbers.split('.').take(count)).join(".")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_security_update_keeps_the_series() {
        for (version, expected) in [
            ("2:8.2.7-1~deb12u1", "8.2"),
            ("15.13-0+deb12u1", "15"),
            ("2025b-1", ""),
            ("3-1.2", "3"),
            ("", ""),
        ] {
            assert_eq!(series(version), expected);
        }
    }
}
