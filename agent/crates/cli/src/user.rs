//! The operator's name, for the audit log.

/// The login name. If the environment lacks it, as in a cron job, the name of the process's user.
pub(super) fn user() -> Option<String> {
    let names = ["USER", "LOGNAME"].into_iter();
    let mut named = names.filter_map(|name| std::env::var(name).ok());
    named.find(|name| !name.is_empty()).or_else(|| {
        let uid = rustix::process::getuid().as_raw().to_string();
        let users = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
        Some(name_of(&uid, &users).unwrap_or(format!("uid {uid}")))
    })
}

/// The name of a user in the text of `passwd(5)`.
fn name_of(uid: &str, users: &str) -> Option<String> {
    users.lines().find_map(|line| {
        let mut fields = line.split(':');
        let name = fields.next().filter(|name| !name.is_empty())?;
        (fields.nth(1) == Some(uid)).then(|| name.to_owned())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_is_found_by_uid_and_a_corrupt_line_is_skipped() {
        let users =
            "root:x:0:0:root:/root:/bin/sh\n\n:x:7\nann:x:1000:1000::/home/ann:/bin/sh\nbob\n";
        assert_eq!(name_of("1000", users).as_deref(), Some("ann"));
        assert_eq!(name_of("0", users).as_deref(), Some("root"));
        assert_eq!(name_of("7", users), None);
        assert_eq!(name_of("100", users), None);
    }
}
