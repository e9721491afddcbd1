//! The changes to a Caddyfile. Caddy's options `http_port` and `https_port` are made for forwarded ports, so its redirects
//! and its challenges still name the public ones.

use super::{LOOPBACK, line_break, map_lines};
use crate::site::server::Moved;

/// It ends each line that the agent has added.
const MARK: &str = "# basic-agent forwards ports 80 and 443";

pub(super) fn to_loopback(text: &str, is_main: bool, moved: Moved) -> String {
    let text = change_sites(text, moved.pairs());
    if !is_main || text.contains(MARK) {
        return text;
    }
    let end = line_break(&text);
    let options = [
        format!("\thttp_port {}", moved.http),
        format!("\thttps_port {}", moved.https),
        format!("\tdefault_bind {LOOPBACK}"),
    ];
    let line = |content: &str| format!("{content} {MARK}{end}");
    let options = String::from_iter(options.iter().map(|it| line(it)));
    // The block of the global options must be the first in the file.
    let mut offset = 0;
    for own in text.split_inclusive('\n') {
        offset += own.len();
        match content(own) {
            "" => {}
            "{" => return format!("{}{options}{}", &text[..offset], &text[offset..]),
            _ => break,
        }
    }
    format!("{}{options}{}{text}", line("{"), line("}"))
}

pub(super) fn to_public(text: &str, moved: Moved) -> String {
    // The operator may have put options of their own in the block that the agent has added.
    let first = text.lines().take_while(|it| content(it) != "}");
    let keeps_block = first.into_iter().any(|it| !it.ends_with(MARK));
    let without_options = map_lines(text, |line| match content(line) {
        _ if !line.trim_end().ends_with(MARK) => line.to_owned(),
        brace @ ("{" | "}") if keeps_block => format!("{brace}{}", line_break(line)),
        _ => String::new(),
    });
    change_sites(
        &without_options,
        moved.pairs().map(|(public, local)| (local, public)),
    )
}

fn content(line: &str) -> &str {
    line.split('#').next().unwrap_or_default().trim()
}

/// Changes the ports in the sites' addresses, which are the words outside all blocks.
fn change_sites(text: &str, ports: [(u16, u16); 2]) -> String {
    let mut depth = 0_usize;
    let is_separator = |c: char| c.is_whitespace() || c == ',';
    let change = |part: &str| {
        let word = part.trim_end_matches(is_separator);
        let new = ports.iter().find_map(|(old, new)| {
            Some(format!("{}:{new}", word.strip_suffix(&format!(":{old}"))?))
        });
        new.unwrap_or_else(|| word.to_owned()) + &part[word.len()..]
    };
    let mut is_first = true;
    map_lines(text, |line| {
        let own = content(line);
        // The only site of a file needs no braces, and then only its first line has addresses.
        let has_addresses =
            depth == 0 && !own.is_empty() && (is_first || own.ends_with(['{', ',']));
        is_first &= own.is_empty() || depth > 0 || own == "{";
        depth = (depth + usize::from(own.ends_with('{'))).saturating_sub(usize::from(own == "}"));
        if has_addresses {
            line.split_inclusive(is_separator).map(change).collect()
        } else {
            line.to_owned()
        }
    })
}
