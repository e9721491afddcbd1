//! Applies the user's `pg_hba.conf` to clients on other hosts, which the server sees at a loopback address. No IO.
//!
//! Two networks are either nested or disjoint, so the narrowest one that contains a client decides which rules match it.
//! Each network therefore gets a stand-in address with a copy of those rules, and the relay connects from there.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

/// All stand-ins. No rule of the user's applies to them directly.
const STAND_INS: &str = "127.128.0.0/9";
const FIRST_STAND_IN: u32 = Ipv4Addr::new(127, 128, 0, 1).to_bits();
/// The last address is the broadcast address.
const STAND_IN_COUNT: u32 = (1 << 23) - 2;

#[derive(Debug, Default)]
pub(super) struct OutsideRules {
    rules: Vec<Rule>,
    stand_ins: BTreeMap<Ipv4Addr, IpNet>,
    /// The numbers of the lines that cannot be applied as they are written.
    pub(super) lost: Vec<String>,
    /// A short hash of all rules for the app's TCP connections, by which nodes compare them.
    pub(super) digest: Option<String>,
}

#[derive(Debug)]
struct Rule {
    /// The connection type, the databases and the users.
    subject: String,
    /// `None` stands for every address.
    network: Option<IpNet>,
    /// The method and its options.
    method: String,
}

impl OutsideRules {
    pub(super) fn parse(text: &str) -> Self {
        let mut this = Self::default();
        let mut record = String::new();
        let mut hasher = blake3::Hasher::new();
        for (index, line) in text.lines().enumerate() {
            if let Some(start) = line.strip_suffix('\\') {
                record.push_str(start);
                continue;
            }
            record.push_str(line);
            let fields = fields(&std::mem::take(&mut record));
            if !this.add(&fields) {
                this.lost.push((index + 1).to_string());
            }
            if let [kind, databases, ..] = fields.as_slice()
                && kind.starts_with("host")
                && databases != "replication"
            {
                hasher.update((fields.join(" ") + "\n").as_bytes());
            }
        }
        this.digest = Some(hasher.finalize().to_hex()[..8].to_owned());
        this
    }

    /// `None` if no rule admits the client.
    pub(super) fn stand_in(&self, client: IpAddr) -> Option<Ipv4Addr> {
        let containing = (self.stand_ins.iter()).filter(|(_, network)| network.contains(&client));
        let narrowest = containing.max_by_key(|(_, network)| network.prefix_len());
        narrowest.map(|(stand_in, _)| *stand_in)
    }

    /// The lines that must precede the user's.
    pub(super) fn render(&self) -> String {
        let mut lines = Vec::new();
        for (stand_in, network) in &self.stand_ins {
            lines.push(format!("# {network}"));
            for rule in &self.rules {
                if rule.network.is_none_or(|it| it.contains(network)) {
                    lines.push(format!("{} {stand_in}/32 {}", rule.subject, rule.method));
                }
            }
        }
        lines.push(format!("host all,replication all {STAND_INS} reject\n"));
        lines.join("\n")
    }

    /// The lines for a server from a container, whose rules for loopback were not meant for the host's accounts. Those get
    /// the rules for every address, or else need a password, as `administrator` always does.
    pub(super) fn render_loopback(&self, administrator: Option<&str>) -> String {
        let line = |subject: &str, method: &str| format!("{subject} 127.0.0.0/8 {method}\n");
        let own = administrator.map(|user| line(&format!("host all,replication {user}"), "md5"));
        let general = self.rules.iter().filter(|rule| rule.network.is_none());
        let general = general.map(|rule| line(&rule.subject, &rule.method));
        let rest = line("host all all", "md5") + &line("host replication all", "reject");
        own.into_iter().chain(general).chain([rest]).collect()
    }

    /// Returns false if the rule had to be made stricter.
    fn add(&mut self, fields: &[String]) -> bool {
        let [kind, databases, users, address, rest @ ..] = fields else {
            // The included rules are unknown, and any of them may reject.
            let is_include = fields.first().is_some_and(|it| it.starts_with("include"));
            if is_include {
                self.push("host all,replication all".to_owned(), None, "reject");
            }
            return !is_include;
        };
        if !kind.starts_with("host") || address == "localhost" {
            return true;
        } else if address == "samehost" {
            return false;
        }
        let subject = format!("{kind} {databases} {users}");
        let has_mask = address.parse::<IpAddr>().is_ok();
        let method = rest.get(usize::from(has_mask)..).unwrap_or_default();
        let network = network(address, rest.first());
        if network.is_none() && address != "all" {
            self.push(subject, None, "reject");
            return false;
        }
        if network.is_some_and(|it| it.network().is_loopback()) {
            return true;
        }
        // Any local user can connect from a stand-in, and an ident server would name the agent's account.
        let loopback: [IpAddr; 2] = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
        let is_local_too = network.is_none_or(|it| loopback.iter().any(|ip| it.contains(ip)));
        let is_kept = match method.first().map(|it| it.trim_matches('"')) {
            Some("trust") => is_local_too,
            Some("ident") | None => false,
            Some(_) => true,
        };
        match network {
            Some(network) => self.add_stand_in(network),
            None => {
                self.add_stand_in(IpNet::new_assert(Ipv4Addr::UNSPECIFIED.into(), 0));
                self.add_stand_in(IpNet::new_assert(Ipv6Addr::UNSPECIFIED.into(), 0));
            }
        }
        let method = method.join(" ");
        // That method also accepts SCRAM.
        self.push(subject, network, if is_kept { &method } else { "md5" });
        is_kept
    }

    fn push(&mut self, subject: String, network: Option<IpNet>, method: &str) {
        self.rules.push(Rule {
            subject,
            network,
            method: method.to_owned(),
        });
    }

    /// The address depends on the network alone, so it keeps its meaning while the server has yet to reload an edit.
    fn add_stand_in(&mut self, network: IpNet) {
        let hash = blake3::hash(network.to_string().as_bytes());
        let [a, b, c, ..] = *hash.as_bytes();
        for number in u32::from_be_bytes([0, a, b, c]).. {
            let stand_in = Ipv4Addr::from_bits(FIRST_STAND_IN + number % STAND_IN_COUNT);
            if *self.stand_ins.entry(stand_in).or_insert(network) == network {
                return;
            }
        }
    }
}

/// An address with a prefix length, or with a mask in the next field.
fn network(address: &str, mask: Option<&String>) -> Option<IpNet> {
    let network = match address.parse() {
        Ok(address) => IpNet::with_netmask(address, mask?.parse().ok()?).ok()?,
        Err(_) => address.parse::<IpNet>().ok()?,
    };
    Some(network.trunc())
}

/// Splits a record, and keeps its quotes. A list goes on after a comma and a space.
fn fields(record: &str) -> Vec<String> {
    let mut fields = Vec::new();
    let mut field = String::new();
    let mut is_quoted = false;
    for character in record.chars() {
        is_quoted ^= character == '"';
        if character == '#' && !is_quoted {
            break;
        } else if is_quoted || !character.is_ascii_whitespace() {
            field.push(character);
        } else if !field.is_empty() && !field.ends_with(',') {
            fields.push(std::mem::take(&mut field));
        }
    }
    fields.extend(Some(field).filter(|it| !it.is_empty()));
    fields
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hosts_accounts_gain_nothing_from_a_containers_trust_in_loopback() {
        let image =
            "local all all trust\nhost all all 127.0.0.1/32 trust\nhost all all all scram-sha-256";
        let lines = OutsideRules::parse(image).render_loopback(Some("agent"));
        let expected = [
            "host all,replication agent 127.0.0.0/8 md5",
            "host all all 127.0.0.0/8 scram-sha-256",
            "host all all 127.0.0.0/8 md5",
            "host replication all 127.0.0.0/8 reject",
        ];
        assert_eq!(Vec::from_iter(lines.lines()), expected);
    }

    /// The rules that the server applies to a client, without their address.
    fn applied(text: &str, client: &str) -> Vec<String> {
        let rules = OutsideRules::parse(text);
        let Some(stand_in) = rules.stand_in(client.parse().unwrap()) else {
            return Vec::new();
        };
        assert!(
            STAND_INS
                .parse::<IpNet>()
                .unwrap()
                .contains(&IpAddr::V4(stand_in))
        );
        let address = format!(" {stand_in}/32");
        let rendered = rules.render();
        let own = rendered.lines().filter(|line| line.contains(&address));
        own.map(|line| line.replace(&address, "")).collect()
    }

    #[test]
    fn a_client_gets_the_rules_of_its_own_address_in_their_order() {
        let text = "local all all peer\nhost all all 127.0.0.1/32 trust\nhost all all ::1/128 trust\n\
            host all all 10.0.0.9 255.255.255.255 reject # a guest\n\
            hostssl app, \"a #b\" shop \\\n 10.0.0.1/24 cert map=m\nhost all all fd00::/8 md5\n";
        let shop = "hostssl app,\"a #b\" shop cert map=m";
        assert_eq!(applied(text, "10.0.0.9"), ["host all all reject", shop]);
        assert_eq!(applied(text, "10.0.0.8"), [shop]);
        assert_eq!(applied(text, "fd00::1"), ["host all all md5"]);
        assert!(applied(text, "10.0.1.8").is_empty());
        assert!(OutsideRules::parse(text).lost.is_empty());
    }

    #[test]
    fn a_rule_that_cannot_be_applied_becomes_stricter_and_is_named() {
        let text = "host a all 10.0.0.0/8 trust\nhost b all .example.org md5\nhost c all all trust\n\
            include more.conf\nhost d all all ident map=m\n";
        let expected = [
            "host a all md5",
            "host b all reject",
            "host c all trust",
            "host all,replication all reject",
            "host d all md5",
        ];
        assert_eq!(applied(text, "10.1.1.1"), expected);
        assert_eq!(OutsideRules::parse(text).lost, ["1", "2", "4", "5"]);
    }

    #[test]
    fn the_digest_covers_only_what_decides_the_logins_of_apps() {
        let digest = |text: &str| OutsideRules::parse(text).digest;
        let plain = digest("host all all 127.0.0.1/32 md5");
        let padded = "# Apps\nlocal all all peer\nhost\tall  all 127.0.0.1/32 md5 # note\r\nhost replication all 10.0.0.2/32 md5";
        assert_eq!(digest(padded), plain);
        assert_ne!(digest("host all all 127.0.0.1/32 trust"), plain);
    }
}
