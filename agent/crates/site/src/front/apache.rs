//! The sites of Apache. Conditions such as `<IfModule>` are taken to hold.

use std::path::{Path, PathBuf};

use basic_os::host::files::PathFacts as _;
use basic_os::host::process::Process;

use super::directives::{self, Directive, Tree, flatten};
use super::{Site, directory, local_address, option};

/// The usual server roots, each with its main file.
const LAYOUTS: [(&str, &str); 3] = [
    ("/etc/apache2", "apache2.conf"),
    ("/etc/httpd", "conf/httpd.conf"),
    ("/usr/local/apache2", "conf/httpd.conf"),
];

pub(super) fn sites_of(master: &Process) -> Vec<Site> {
    let (root, file) = layout(master);
    sites(&file, &root, master.has_loaded(&["/libphp"]))
}

/// The server's root, and its main file.
pub fn layout(master: &Process) -> (PathBuf, PathBuf) {
    let usual = LAYOUTS
        .into_iter()
        .find(|(root, file)| Path::new(root).join(file).is_present());
    let (root, file) = usual.unwrap_or_default();
    let root = option(master, "-d").unwrap_or_else(|| PathBuf::from(root));
    let file = root.join(option(master, "-f").unwrap_or_else(|| PathBuf::from(file)));
    (root, file)
}

/// With `has_php_module`, the packages' handlers for PHP-FPM are switched off.
pub(super) fn sites(file: &Path, root: &Path, has_php_module: bool) -> Vec<Site> {
    let configuration = directives::read(file, root, parse);
    let sites = sites_in(&configuration.directives, has_php_module);
    sites.into_iter().map(|(_, site)| site).collect()
}

/// Each site with its virtual host, which a server that has only one site may lack.
pub(crate) fn sites_in(
    configuration: &[Directive],
    has_php_module: bool,
) -> Vec<(Option<&Directive>, Site)> {
    let outer = flatten(configuration, |directive| directive.name == "virtualhost");
    let common = Vec::from_iter(
        outer
            .iter()
            .copied()
            .filter(|directive| directive.name != "servername"),
    );
    let mut sites = Vec::new();
    for host in outer
        .iter()
        .filter(|directive| directive.name == "virtualhost")
    {
        let ports = host
            .words
            .iter()
            .map(|word| word.rsplit(':').next()?.parse().ok());
        let site = Site {
            ports: ports.collect::<Option<_>>().unwrap_or_default(),
            ..site(&[host.inner(), common.clone()].concat(), has_php_module)
        };
        sites.push((Some(*host), site));
    }
    if sites.is_empty() {
        sites.push((None, site(&outer, has_php_module)));
    }
    sites
}

/// A virtual host's own directives come first.
fn site(directives: &[&Directive], has_php_module: bool) -> Site {
    let mut site = Site::default();
    let mut handlers = Vec::new();
    for directive in directives {
        let targets = directive.words.iter().filter(|word| word.contains("://"));
        let targets = targets.filter_map(|target| local_address(target));
        match &*directive.name {
            "servername" | "serveralias" => site.add_names(&directive.words),
            "documentroot" if site.roots.is_empty() => {
                site.roots.extend(directory(directive.word(0)));
            }
            "alias" => site.aliases.extend(directory(directive.word(1))),
            "proxypass" if directive.word(0) == "/" => drop(site.upstreams.splice(..0, targets)),
            "proxypass" | "proxypassmatch" | "balancermember" => site.upstreams.extend(targets),
            "sethandler" if !has_php_module => handlers.extend(targets),
            _ => {}
        }
    }
    // The packages set their handler for all sites.
    if site.has_php() {
        site.upstreams.extend(handlers);
    }
    site
}

pub fn parse(text: &str) -> Vec<Directive> {
    let mut tree = Tree::default();
    for line in text.replace("\\\r\n", " ").replace("\\\n", " ").lines() {
        let line = line.trim();
        if line.starts_with("</") {
            tree.close();
        } else if let Some(section) = line.strip_prefix('<') {
            tree.open(Directive::new(words(section.trim_end_matches('>'))));
        } else if !line.is_empty() && !line.starts_with('#') {
            tree.add(Directive::new(words(line)));
        }
    }
    tree.finish()
}

fn words(line: &str) -> Vec<String> {
    let mut words = Vec::new();
    for (place, part) in line.split('"').enumerate() {
        if place % 2 == 1 {
            words.push(part.to_owned());
        } else {
            words.extend(part.split_whitespace().map(str::to_owned));
        }
    }
    words
}
