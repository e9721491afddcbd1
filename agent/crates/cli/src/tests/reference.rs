//! Keeps the manual's references current. `UPDATE_DOCS=1` rewrites them.

use std::{env, fs};

use basic_agent_config::KEYS;
use clap::{Arg, Command, CommandFactory as _};

use crate::Cli;

const MARKER: &str = "<!-- The rest of this page is generated; see contributing.md. -->\n";
/// Described once, at the top of the page.
const COMMON: [&str; 9] = [
    "api",
    "config",
    "json",
    "why",
    "by",
    "token",
    "token-file",
    "tenant",
    "ca-file",
];
/// The page says that they go with `--api`.
const CREDENTIALS: [&str; 4] = ["token", "token-file", "tenant", "ca-file"];

#[test]
fn the_command_reference_is_current() {
    let mut cli = Cli::command();
    cli.build();
    let mut text = "\n| Command | Purpose |\n|---|---|\n".to_owned();
    for command in subcommands(&cli) {
        let (name, about) = (command.get_name(), command.get_about().unwrap());
        text += &format!("| [`{name}`](#{name}) | {about} |\n");
    }
    text.extend(subcommands(&cli).map(|command| section(command, "##")));
    check("commands.md", &text);
}

#[test]
fn the_configuration_reference_is_current() {
    check("configuration.md", &basic_agent_config::reference());
}

fn check(page: &str, generated: &str) {
    let path = format!("{}/../../docs/{page}", env!("CARGO_MANIFEST_DIR"));
    let text = fs::read_to_string(&path).unwrap();
    let (introduction, rest) = text.split_once(MARKER).unwrap();
    if env::var_os("UPDATE_DOCS").is_some() {
        fs::write(path, [introduction, MARKER, generated].concat()).unwrap();
    } else {
        assert!(
            rest == generated,
            "{page} is stale: run this test with UPDATE_DOCS=1"
        );
    }
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|sub| !sub.is_hide_set())
}

fn section(command: &Command, level: &str) -> String {
    let name = command.get_bin_name().unwrap().replace("basic-agent ", "");
    let about = command.get_long_about().or(command.get_about()).unwrap();
    let usage = command.clone().render_usage().to_string();
    let mut text = format!("\n{level} `{name}`\n\n{about}\n\n```text\n{usage}\n```\n");
    let is_setting = |arg: &Arg| {
        let flag = format!("--{}", arg.get_long().unwrap_or_default());
        KEYS.iter().any(|key| key.flag() == Some(&flag))
    };
    let inherits = name != "run"
        && command
            .get_arguments()
            .any(|arg| arg.get_long() == Some("peer-listen"));
    if inherits {
        text += "\nAlso takes the settings flags of [`run`](#run).\n";
    }
    let (common, own): (Vec<_>, Vec<_>) = command
        .get_arguments()
        .filter(|arg| !arg.is_hide_set() && arg.get_id() != "help")
        .filter(|arg| !(inherits && is_setting(arg)))
        .partition(|arg| arg.get_long().is_some_and(|long| COMMON.contains(&long)));
    if !own.is_empty() {
        text += "\n| Argument | Meaning |\n|---|---|\n";
        text.extend(own.into_iter().map(row));
    }
    let mut flags: Vec<_> = common.into_iter().filter_map(Arg::get_long).collect();
    if flags.contains(&"api") && CREDENTIALS.iter().all(|flag| flags.contains(flag)) {
        flags.retain(|flag| !CREDENTIALS.contains(flag));
    }
    if !flags.is_empty() {
        text += &format!("\nCommon options: `--{}`.\n", flags.join("`, `--"));
    }
    text.extend(subcommands(command).map(|sub| section(sub, "###")));
    text
}

fn row(arg: &Arg) -> String {
    let help = arg.get_long_help().or(arg.get_help());
    let mut help = help.map(ToString::to_string).unwrap_or_default();
    if arg.get_action().takes_values() {
        let values = arg.get_possible_values();
        let names: Vec<_> = values.iter().map(|value| value.get_name()).collect();
        if !names.is_empty() {
            help += &format!(" [values: {}]", names.join(", "));
        }
        for default in arg.get_default_values() {
            help += &format!(" [default: {}]", default.display());
        }
    }
    let short = arg.get_short().map(|short| format!("`-{short}`, "));
    let cells = [format!("{}`{arg}`", short.unwrap_or_default()), help];
    let cells = cells.map(|cell| cell.replace('|', "\\|").replace('\n', " "));
    format!("| {} |\n", cells.join(" | "))
}
