//! The top-level `--help`, with the commands in groups. clap lists subcommands only under one heading.

use clap::{Command, Subcommand as _};

/// The everyday commands come first.
const GROUPS: [(&str, &[&str]); 6] = [
    (
        "Everyday",
        &[
            "setup",
            "init",
            "join",
            "configure",
            "run",
            "status",
            "doctor",
            "logs",
            "deploy",
            "backup",
            "restore",
        ],
    ),
    (
        "The app and its data",
        &[
            "apps",
            "restart",
            "exec",
            "jobs",
            "database",
            "directories",
            "mirror",
            "dev",
        ],
    ),
    (
        "Nodes",
        &[
            "members",
            "handover",
            "drain",
            "undrain",
            "leave",
            "remove",
            "fail",
            "revive",
            "token",
            "uninstall",
        ],
    ),
    (
        "Traffic",
        &[
            "proxy",
            "certificates",
            "maintenance",
            "strategy",
            "weight",
            "migrate",
            "register",
            "scaling",
        ],
    ),
    ("Documents and other clusters", &["data", "sync", "link"]),
    (
        "Administration",
        &[
            "config",
            "reload",
            "alerts",
            "events",
            "audit",
            "access",
            "tenant",
            "keys",
            "completions",
        ],
    ),
];

pub(super) fn template() -> String {
    let all = super::Command::augment_subcommands(Command::default());
    let heading = all.get_styles().get_header();
    let mut text = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (group, names) in GROUPS {
        text += &format!("\n{heading}{group}:{heading:#}\n");
        for name in names {
            let about = all.find_subcommand(name).and_then(Command::get_about);
            text += &format!("  {name:<12} {}\n", about.cloned().unwrap_or_default());
        }
    }
    text + &format!("\n{heading}Options:{heading:#}\n{{options}}\n")
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn every_command_is_in_one_group() {
        let cli = crate::Cli::command();
        let visible = cli
            .get_subcommands()
            .filter(|command| !command.is_hide_set());
        let mut commands: Vec<_> = visible.map(Command::get_name).collect();
        let mut grouped: Vec<_> = GROUPS
            .iter()
            .flat_map(|(_, names)| *names)
            .copied()
            .collect();
        commands.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, commands);
    }
}
