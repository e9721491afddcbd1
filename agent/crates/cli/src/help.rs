//! What the help shows first: the commands in groups, because clap lists them only under one heading, and the usual
//! flags of the commands that set a node up.

use clap::{Arg, Command, Subcommand as _};

pub(super) const SETUP_EXAMPLE: &str = "\
Examples:
  sudo basic-agent setup          on the server, while the app runs
  sudo basic-agent setup -        on each empty host; it asks for the token

--help lists all flags.";

pub(super) const INIT_EXAMPLE: &str = "\
Example:
  sudo basic-agent init --detect --service --public --advertise 10.0.0.1:9400

With --detect, the node is named after its host, the topology is primary, and the app usually runs only on the writer.
If the other hosts are empty, use `basic-agent setup` instead. --help lists all flags.";

pub(super) const JOIN_EXAMPLE: &str = "\
Example:
  sudo basic-agent join - --detect --service

--help lists all flags.";

/// The flags that `-h` shows for `setup`, `init` and `join`.
const USUAL_FLAGS: [&str; 8] = [
    "app",
    "detect",
    "service",
    "public",
    "advertise",
    "run-on",
    "recover",
    "yes",
];

/// The everyday commands come first.
const GROUPS: [(&str, &[&str]); 6] = [
    (
        "Everyday",
        &[
            "setup",
            "configure",
            "status",
            "doctor",
            "logs",
            "deploy",
            "handover",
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
            "init",
            "join",
            "run",
            "members",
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

/// Leaves a flag that few people need to `--help`.
pub(super) fn only_usual_flags(flag: Arg) -> Arg {
    let is_rare = flag
        .get_long()
        .is_some_and(|name| !USUAL_FLAGS.contains(&name));
    flag.hide_short_help(is_rare)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn the_short_help_has_the_usual_flags_and_the_long_help_has_all() {
        let mut cli = crate::Cli::command();
        let init = cli.find_subcommand_mut("init").unwrap();
        let short = init.render_help().to_string();
        for name in USUAL_FLAGS {
            assert!(short.contains(&format!("  --{name}")), "{name}");
        }
        for name in ["setup", "init", "join"] {
            let command = cli.find_subcommand_mut(name).unwrap();
            assert!(!command.render_help().to_string().contains("  --topology"));
            let long = command.render_long_help().to_string();
            assert!(long.contains("  --topology"));
        }
    }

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
