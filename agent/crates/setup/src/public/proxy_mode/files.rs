//! Takes back the edits that releases up to 0.2.0 have made in a file. Each can be recognized in the text alone. No IO.

use basic_agent_config::WebServerKind;

use super::Moved;
use crate::public::configuration::split_address;

/// nginx's sites have included edited copies of its package's files. A copy has its original's path and this.
pub(super) const COPY_SUFFIX: &str = ".basic-agent";
/// It has replaced the wildcard address of IPv4.
const LOOPBACK: &str = "127.0.0.1";
/// It has replaced that of IPv6.
const SECOND_LOOPBACK: &str = "127.0.0.2";
/// nginx's variables that the agent's own file has defined again, with the prefix `agent_`.
const NGINX_VARIABLES: [&str; 3] = ["scheme", "https", "server_port"];
/// A virtual host without a name has got this line.
const APACHE_NAME: &str = "ServerName unnamed.invalid";
const APACHE_RETRY: &str = " retry=0ms";
/// It ends each line that was added to a Caddyfile.
const CADDY_MARK: &str = "# basic-agent forwards ports 80 and 443";
const CERTBOT_COMMENT: &str =
    "# basic-agent has ports 80 and 443, and passes the requests to these.";

pub(super) fn of_server(kind: WebServerKind, text: &str, moved: Moved) -> String {
    match kind {
        WebServerKind::Nginx => of_nginx(text, moved),
        WebServerKind::Apache => of_apache(text, moved),
        WebServerKind::Caddy => of_caddy(text, moved),
        WebServerKind::Haproxy => text.to_owned(),
    }
}

/// For the file of options, and for that of each certificate, in which a renewal has recorded the port.
pub(super) fn of_certbot(text: &str, moved: Moved) -> String {
    let added = [
        CERTBOT_COMMENT.to_owned(),
        format!("http-01-port = {}", moved.http),
        format!("http01_port = {}", moved.http),
        format!("https-port = {}", moved.https),
    ];
    let lines = text.split_inclusive('\n');
    lines
        .filter(|line| added.iter().all(|own| own != line.trim()))
        .collect()
}

fn of_nginx(text: &str, moved: Moved) -> String {
    let mut text = text.replace("return 403 ''", "return 444");
    for name in NGINX_VARIABLES {
        for start in ["$", "${"] {
            text = text.replace(&format!("{start}agent_{name}"), &format!("{start}{name}"));
        }
    }
    let is_separator = |character: char| character.is_whitespace() || ";{}".contains(character);
    let mut converted = String::new();
    let mut previous = "";
    let mut rest = text.as_str();
    for part in text.split_inclusive(is_separator) {
        rest = &rest[part.len()..];
        let word = part.trim_end_matches(is_separator);
        // The arguments that follow this one.
        let others = match rest.split_once(';') {
            Some((others, _)) if !part.ends_with(';') => others.trim(),
            _ => "",
        };
        converted += &match previous {
            "include" => part.replace(COPY_SUFFIX, ""),
            "gzip_proxied" if word == "any" && !others.is_empty() => String::new(),
            // A socket for both families has got the first loopback address.
            "listen" if others.contains("ipv6only=") => replace_word(
                part,
                word,
                public_address(&word.replace(LOOPBACK, SECOND_LOOPBACK), moved),
            ),
            "listen" => replace_word(part, word, public_address(word, moved)),
            _ => part.to_owned(),
        };
        if !word.is_empty() {
            previous = word;
        }
    }
    converted
}

fn of_apache(text: &str, moved: Moved) -> String {
    let of_listen = |address: &str| {
        let public = public_address(address, moved)?;
        // A bare port would also take IPv6, which then has a line of its own.
        let has_ipv6 = text.contains(&format!("{SECOND_LOOPBACK}:{}", split_address(address).1?));
        Some(if has_ipv6 && !public.starts_with('[') {
            format!("0.0.0.0:{public}")
        } else {
            public
        })
    };
    let is_separator = |character: char| character.is_whitespace() || "\">".contains(character);
    let mut converted = String::new();
    for line in text
        .split_inclusive('\n')
        .filter(|line| line.trim() != APACHE_NAME)
    {
        let keyword = line.split_whitespace().next().map(str::to_ascii_lowercase);
        for part in line.replace(APACHE_RETRY, "").split_inclusive(is_separator) {
            let word = part.trim_end_matches(is_separator);
            let public = match keyword.as_deref() {
                Some("listen") => of_listen(word),
                Some("<virtualhost") => with_public_port(word, moved),
                _ => None,
            };
            converted += &replace_word(part, word, public);
        }
    }
    converted
}

fn of_caddy(text: &str, moved: Moved) -> String {
    // The operator may have put options of their own in the block that the agent has added.
    let mut first_block = text.lines().take_while(|line| caddy_content(line) != "}");
    let keeps_block = first_block.any(|line| !line.ends_with(CADDY_MARK));
    let is_separator = |character: char| character.is_whitespace() || character == ',';
    let mut converted = String::new();
    let mut depth = 0_usize;
    let mut is_first = true;
    for mut line in text.split_inclusive('\n') {
        let content = caddy_content(line);
        if line.trim_end().ends_with(CADDY_MARK) {
            line = match content {
                "{" if keeps_block => "{\n",
                "}" if keeps_block => "}\n",
                _ => continue,
            };
        }
        // The sites' addresses are the words outside all blocks. The only site of a file needs no braces, and then only
        // its first line has addresses.
        let has_addresses = depth == 0 && (is_first || content.ends_with(['{', ',']));
        is_first &= content.is_empty() || depth > 0 || content == "{";
        depth += usize::from(content.ends_with('{'));
        depth = depth.saturating_sub(usize::from(content == "}"));
        for part in line.split_inclusive(is_separator) {
            let word = part.trim_end_matches(is_separator);
            let public = with_public_port(word, moved).filter(|_| has_addresses);
            converted += &replace_word(part, word, public);
        }
    }
    converted
}

fn caddy_content(line: &str) -> &str {
    line.split('#').next().unwrap_or_default().trim()
}

/// The wildcard address that a listener on loopback has replaced.
fn public_address(address: &str, moved: Moved) -> Option<String> {
    let (host, port) = split_address(address);
    let public = moved.public_port(port?)?;
    match host {
        // certbot writes a new site's port without an address.
        LOOPBACK | "" => Some(public.to_string()),
        SECOND_LOOPBACK | "[::]" => Some(format!("[::]:{public}")),
        _ => None,
    }
}

fn with_public_port(address: &str, moved: Moved) -> Option<String> {
    let (host, port) = address.rsplit_once(':')?;
    Some(format!("{host}:{}", moved.public_port(port.parse().ok()?)?))
}

/// `part` is `word` and its separator.
fn replace_word(part: &str, word: &str, new: Option<String>) -> String {
    new.map_or_else(|| part.to_owned(), |new| new + &part[word.len()..])
}
