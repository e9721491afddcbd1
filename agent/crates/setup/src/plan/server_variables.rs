//! Decides which variables of a running database server it keeps under the agent.

/// These change its times, its libraries or its temporary files, and hold no secret. `*` matches any text.
const KEPT: [&str; 5] = ["TZ", "LD_*", "MALLOC_*", "TCMALLOC_*", "TMPDIR"];
/// systemd, a shell or the package's own scripts set these for every server.
const USUAL: [&str; 22] = [
    "PATH",
    "HOME",
    "USER",
    "LOGNAME",
    "SHELL",
    "SHLVL",
    "*PWD",
    "LANG*",
    "LC_*",
    "_*",
    "*_DIRECTORY",
    "INVOCATION_ID",
    "JOURNAL_STREAM",
    "NOTIFY_SOCKET",
    "SYSTEMD_*",
    "MEMORY_PRESSURE_*",
    "MYSQLD_*",
    "MYSQL_HOME",
    "PG_*",
    "PGDATA",
    "PGLOCALEDIR",
    "PGSYSCONFDIR",
];

pub(super) struct ServerVariables {
    /// As `NAME=value`.
    pub(super) kept: Vec<String>,
    /// The names of those that an operator has added, and that may hold secrets.
    pub(super) others: Vec<String>,
}

impl ServerVariables {
    pub(super) fn of(environment: &[(String, String)]) -> Self {
        let (mut kept, mut others) = (Vec::new(), Vec::new());
        for (name, value) in environment {
            if is_among(name, &KEPT) {
                kept.push(format!("{name}={value}"));
            } else if !is_among(name, &USUAL) {
                others.push(name.clone());
            }
        }
        Self { kept, others }
    }
}

fn is_among(name: &str, patterns: &[&str]) -> bool {
    patterns
        .iter()
        .any(|pattern| match pattern.split_once('*') {
            Some((start, end)) => name.starts_with(start) && name.ends_with(end),
            None => name == *pattern,
        })
}

#[cfg(test)]
mod tests {
    use super::ServerVariables;

    #[test]
    fn a_server_keeps_its_time_zone_and_libraries_and_no_secret() {
        let environment = [
            ("TZ", "Asia/Shanghai"),
            ("LD_PRELOAD", "/usr/lib/libjemalloc.so.2"),
            ("RUNTIME_DIRECTORY", "/run/mysqld"),
            ("_WSREP_START_POSITION", ""),
            ("VAULT_TOKEN", "secret"),
        ];
        let environment = environment.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let variables = ServerVariables::of(&environment);
        assert_eq!(
            variables.kept,
            ["TZ=Asia/Shanghai", "LD_PRELOAD=/usr/lib/libjemalloc.so.2"]
        );
        assert_eq!(variables.others, ["VAULT_TOKEN"]);
    }
}
