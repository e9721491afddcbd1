//! The sites of a Caddyfile.

use std::path::PathBuf;

use basic_os::host::process::Process;

use super::directives::{Directive, Tree};
use super::{Site, authority, directory, local_address, option};

/// `None` if Caddy has its configuration from JSON or through its API.
pub(crate) fn main_file(master: &Process) -> Option<PathBuf> {
    let file = master.directory()?.join(option(master, "--config")?);
    let is_resumed = master
        .arguments()
        .iter()
        .any(|argument| argument == "--resume");
    (!is_resumed && file.extension().is_none_or(|extension| extension != "json")).then_some(file)
}

/// Each site with its block. The only site of a file may have none, and is then its first line.
pub(crate) fn sites_in(configuration: &[Directive]) -> Vec<(&Directive, Site)> {
    let top = super::directives::flatten(configuration, |directive| directive.name != "include");
    // The block of the global options has no name, and a snippet's is in parentheses.
    let top = Vec::from_iter(top.into_iter().filter(|directive| {
        !matches!(&*directive.name, "" | "include" | "import")
            && !directive.name.starts_with(['(', '&'])
    }));
    match top.split_first() {
        Some((first, rest)) if first.block.is_empty() => {
            let inner = rest
                .iter()
                .flat_map(|directive| [*directive].into_iter().chain(directive.inner()));
            vec![(first, site(first, &Vec::from_iter(inner)))]
        }
        _ => top
            .iter()
            .map(|block| (*block, site(block, &block.inner())))
            .collect(),
    }
}

fn site(header: &Directive, inner: &[&Directive]) -> Site {
    let mut site = Site::default();
    for address in [&header.name].into_iter().chain(&header.words) {
        let host = authority(address.trim_end_matches(','));
        let (name, port) = host.split_once(':').unwrap_or((host, ""));
        site.add_names(&[name.to_owned()]);
        site.ports
            .push(port.parse().unwrap_or(if address.starts_with("http://") {
                80
            } else {
                443
            }));
    }
    for directive in inner {
        match &*directive.name {
            "reverse_proxy" | "php_fastcgi" | "to" => {
                let address = |word: &String| match word.strip_prefix("unix/") {
                    Some(path) => local_address(&format!("unix:{path}")),
                    None if word.starts_with(':') => local_address(&format!("localhost{word}")),
                    None => local_address(word),
                };
                site.upstreams
                    .extend(directive.words.iter().filter_map(address));
            }
            "root" => site
                .roots
                .extend(directive.words.last().and_then(|word| directory(word))),
            _ => {}
        }
    }
    site
}

pub fn parse(text: &str) -> Vec<Directive> {
    let mut tree = Tree::default();
    let mut words = Vec::new();
    for line in text.lines() {
        let own = line
            .split_whitespace()
            .take_while(|word| !word.starts_with('#'));
        words.extend(own.map(|word| word.trim_matches('"').to_owned()));
        match words.last().map(String::as_str) {
            // A list of addresses goes on in the next line.
            Some(last) if last.ends_with(',') => continue,
            Some("{") => {
                words.pop();
                tree.open(Directive::new(words));
            }
            Some("}") if words.len() == 1 => tree.close(),
            // Any other name is that of a snippet.
            Some(file) if words[0] == "import" && file.contains(['/', '*', '.']) => {
                tree.add(Directive::new(vec!["include".to_owned(), file.to_owned()]));
            }
            Some(_) => tree.add(Directive::new(words)),
            None => {}
        }
        words = Vec::new();
    }
    tree.finish()
}
