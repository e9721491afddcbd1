//! Keeps the manual's references current. `UPDATE_DOCS=1` rewrites them.

use std::collections::BTreeMap;
use std::{env, fs};

use basic_agent_config::KEYS;
use basic_agent_types::finding::Kind;
use clap::{Arg, Command, CommandFactory as _, Parser as _};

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

#[test]
fn the_command_reference_is_current() {
    let mut cli = Cli::command();
    cli.build();
    let link = |command: &Command| format!("[`{0}`](#{0})", command.get_name());
    let links = Vec::from_iter(subcommands(&cli).map(link));
    let mut text = format!("\n{}\n", links.join(", "));
    let mut described = BTreeMap::new();
    for command in subcommands(&cli) {
        text += &section(command, "##", &mut described);
    }
    check("commands.md", &text);
}

#[test]
fn every_command_in_the_runbook_parses() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/runbook.md");
    let runbook = fs::read_to_string(path).unwrap();
    let cells = runbook.split('|').map(|cell| cell.trim_matches([' ', '`']));
    let commands = Vec::from_iter(cells.filter(|cell| cell.starts_with("basic-agent ")));
    assert_eq!(commands.len(), Kind::ALL.len());
    for command in commands {
        let example = command.replace("FILE", "app/file").to_lowercase();
        if let Err(error) = Cli::try_parse_from(example.split(' ')) {
            panic!("{command}: {error}");
        }
    }
}

#[test]
fn the_configuration_reference_is_current() {
    check("configuration.md", &basic_agent_config::reference());
}

fn check(page: &str, generated: &str) {
    let path = format!("{}/../../docs/reference/{page}", env!("CARGO_MANIFEST_DIR"));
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

/// `described` maps each option's description to the first command that has it.
fn section(command: &Command, level: &str, described: &mut BTreeMap<String, String>) -> String {
    let name = command.get_bin_name().unwrap().replace("basic-agent ", "");
    let about = command.get_long_about().or(command.get_about()).unwrap();
    let usage = command.clone().render_usage().to_string();
    let mut text = format!("\n{level} `{name}`\n\n{about}\n");
    // The list below shows everything but required options and the separator `--`.
    if usage.contains("--") {
        let forms = usage.trim_start_matches("Usage:").lines();
        text.extend(forms.map(|form| format!("\n`{}`\n", form.trim())));
    }
    let has_settings = (command.get_arguments()).any(|arg| arg.get_long() == Some("peer-listen"));
    if has_settings {
        text += "\nAlso takes the flags of the [settings](configuration.md).\n";
    }
    let is_described_elsewhere = |long: &str| {
        let flag = format!("--{long}");
        // `link invite --config` shares configuration, and takes no file.
        COMMON.contains(&long) && (name != "link invite" || long != "config")
            || has_settings && long == "set"
            || has_settings && KEYS.iter().any(|key| key.flag() == Some(&flag))
    };
    let mut arguments: Vec<&Arg> = command
        .get_arguments()
        .filter(|arg| !arg.is_hide_set() && arg.get_id() != "help")
        .filter(|arg| !arg.get_long().is_some_and(is_described_elsewhere))
        .collect();
    arguments.sort_by_key(|arg| !arg.is_positional());
    if !arguments.is_empty() {
        text += &format!("\n{}", list(&name, &arguments, described));
    }
    for sub in subcommands(command) {
        text += &section(sub, "###", described);
    }
    text
}

/// Lists the arguments of the command `name`. Options that an earlier command shares link to it.
fn list(name: &str, arguments: &[&Arg], described: &mut BTreeMap<String, String>) -> String {
    let mut text = String::new();
    let mut shared: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for arg in arguments {
        let line = item(arg);
        if let Some(first) = described.get(&line).cloned() {
            let long = arg.get_long().unwrap();
            shared.entry(first).or_default().push(format!("`--{long}`"));
        } else {
            text += &line;
            if arg.get_long().is_some() {
                described.insert(line, name.to_owned());
            }
        }
    }
    for (first, flags) in shared {
        let (flags, anchor) = (flags.join(", "), first.replace(' ', "-"));
        text += &format!("- {flags}: as in [`{first}`](#{anchor})\n");
    }
    text
}

fn item(arg: &Arg) -> String {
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
    let (short, help) = (short.unwrap_or_default(), help.replace('\n', " "));
    format!("- {short}`{arg}`: {help}\n")
}
