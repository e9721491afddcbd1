//! The end-to-end suite has the real programs. These are the rules that people write by hand.

use serde_json::json;

use super::*;

impl Firewall {
    /// `rules` are lines of `iptables-save` for IPv4.
    pub(crate) fn with(policy: &str, rules: &str) -> Self {
        let text =
            format!("*filter\n:INPUT {policy} [0:0]\n:DOCKER-USER - [0:0]\n{rules}\nCOMMIT\n");
        Self::of(&Listings {
            iptables: vec![(Family::V4, text)],
            outward: vec!["eth0".into()],
            ..Listings::default()
        })
        .unwrap()
    }
}

#[test]
fn a_port_is_limited_unless_a_stranger_certainly_gets_through() {
    for (policy, rules, is_limited) in [
        (
            "ACCEPT",
            "-A INPUT ! -s 10.0.0.7/32 -i eth0 -p tcp -m tcp --dport 80 -j REJECT",
            true,
        ),
        ("ACCEPT", "-A INPUT -s 10.0.0.7/32 -j DROP", false),
        (
            "ACCEPT",
            "-A INPUT -p udp -j DROP\n-A INPUT -m conntrack --ctstate INVALID -j DROP",
            false,
        ),
        ("ACCEPT", "-A INPUT -m geoip --src-cc XX -j DROP", true),
        (
            "DROP",
            "-A INPUT -i lo -j ACCEPT\n-A INPUT -i eth1 -j ACCEPT",
            true,
        ),
        (
            "DROP",
            "-A INPUT -m set --match-set cdn src -j ACCEPT",
            true,
        ),
        (
            "DROP",
            "-A INPUT -j LOG\n-A INPUT -j web\n-A web -p tcp -m multiport --dports 22,79:81 -m comment --comment \"a -j DROP\" -j ACCEPT",
            false,
        ),
        (
            "DROP",
            "-A INPUT -g web\n-A INPUT -j ACCEPT\n-A web -j RETURN",
            true,
        ),
    ] {
        let firewall = Firewall::with(policy, rules);
        assert_eq!(firewall.limits(80, Family::V4), is_limited, "{rules}");
        assert!(!firewall.limits(80, Family::V6) && !firewall.limits_container(80, 80));
    }
}

#[test]
fn any_rule_that_keeps_a_client_from_a_container_counts() {
    for test in [
        "-m conntrack --ctorigdstport 8081",
        "-p tcp --dport 8000",
        "-s 10.0.0.7/32 -p tcp --dport 8000",
    ] {
        let firewall = Firewall::with("ACCEPT", &format!("-A DOCKER-USER {test} -j DROP"));
        assert!(
            firewall.limits_container(8081, 8000) && !firewall.limits_container(8080, 80),
            "{test}"
        );
    }
}

#[test]
fn a_client_is_kept_from_a_container_only_if_a_rule_certainly_drops_it() {
    for (rules, expected) in [
        ("-s 10.0.0.7/32 -j DROP", [true, false]),
        (
            "-i eth0 -p tcp ! -s 10.0.0.7/32 --dport 8000 -j DROP",
            [false, true],
        ),
        ("-m conntrack --ctorigdstport 8081 -j DROP", [true, true]),
        (
            "-s 10.0.0.7/32 -j RETURN\n-A DOCKER-USER -j DROP",
            [false, true],
        ),
        ("-p tcp --dport 8081 -j DROP", [false, false]),
        ("-m geoip --src-cc XX -j DROP", [false, false]),
    ] {
        let firewall = Firewall::with("DROP", &format!("-A DOCKER-USER {rules}"));
        let kept = ["::ffff:10.0.0.7", "::ffff:192.0.2.1"]
            .map(|client| firewall.keeps_from_container(client.parse().unwrap(), 8081, 8000));
        assert_eq!(kept, expected, "{rules}");
    }
}

#[test]
fn the_sets_and_maps_of_nftables_are_followed() {
    let rule = |statements| json!({"rule": {"family": "inet", "table": "t", "chain": "in", "expr": statements}});
    let field = |protocol, name, right| json!({"match": {"op": "==", "left": {"payload": {"protocol": protocol, "field": name}}, "right": right}});
    let accept = json!({"accept": null});
    let objects = [
        json!({"chain": {"family": "inet", "table": "t", "name": "in", "hook": "input", "policy": "drop"}}),
        json!({"set": {"family": "inet", "table": "t", "name": "web", "elem": [80, {"range": [440, 443]}]}}),
        rule(
            json!([{"vmap": {"key": {"ct": {"key": "state"}}, "data": {"set": [["established", accept], ["invalid", {"drop": null}]]}}}]),
        ),
        rule(json!([field("ip", "saddr", "10.0.0.7"), accept])),
        rule(json!([field("tcp", "dport", "@web"), {"counter": null}, accept])),
    ];
    let nftables = Some(json!({ "nftables": objects }).to_string());
    let firewall = Firewall::of(&Listings {
        nftables,
        ..Listings::default()
    })
    .unwrap();
    for family in [Family::V4, Family::V6] {
        assert_eq!(
            [80, 443, 9402].map(|port| firewall.limits(port, family)),
            [false, false, true]
        );
    }
}

proptest::proptest! {
    #[test]
    fn no_rules_without_a_drop_limit_a_port(rules in r#"(\n-A (INPUT|a|b)| -[jg] (a|b|RETURN|ACCEPT)| --dport| 80| !| -s|[":\\é ]){0,40}"#) {
        assert!(!Firewall::with("ACCEPT", &rules).limits(80, Family::V4));
    }
}

fn is_banned(firewall: &Firewall, client: &str, port: u16) -> bool {
    let client = crate::address_set::parse_range(client).unwrap();
    firewall.bans([port])[&port].contains(*client.start())
}

#[test]
fn a_client_is_banned_only_if_it_is_certainly_dropped_for_its_address() {
    let firewall = Firewall::with(
        "DROP",
        "-A INPUT -i lo -j ACCEPT
        -A INPUT -j user
        -A user -s 198.51.100.8/32 -j ACCEPT
        -A user -s 198.51.100.0/24 -j DROP
        -A user -s 203.0.113.1/32 -p tcp -m tcp --dport 443 -j REJECT
        -A user -s 203.0.113.2/32 -m time --weekdays Sun -j DROP
        -A user -s 10.0.0.9/32 -j DROP
        -A user -s 192.0.0.0/8 -j DROP
        -A user -p tcp -m multiport --dports 80,443 -j ACCEPT",
    );
    for (client, port, expected) in [
        ("198.51.100.7", 80, true),
        ("198.51.100.8", 80, false),
        ("198.51.100.255", 80, true),
        ("198.51.101.0", 80, false),
        ("198.51.100.7", 2222, false),
        ("203.0.113.1", 443, true),
        ("203.0.113.1", 80, false),
        ("203.0.113.2", 80, false),
        ("10.0.0.9", 80, true),
        ("192.0.2.1", 80, true),
        ("192.168.1.1", 80, false),
        ("2001:db8::7", 80, false),
    ] {
        assert_eq!(
            is_banned(&firewall, client, port),
            expected,
            "{client} at {port}"
        );
    }
}

#[test]
fn the_elements_of_a_named_set_are_banned_unless_they_expire() {
    let with = |element| {
        let source = json!({"payload": {"protocol": "ip6", "field": "saddr"}});
        let listing = json!({"nftables": [
            {"chain": {"family": "inet", "table": "t", "name": "c", "hook": "input"}},
            {"set": {"family": "inet", "table": "t", "name": "s", "elem": [element]}},
            {"rule": {"family": "inet", "table": "t", "chain": "c", "expr": [
                {"match": {"op": "==", "left": source, "right": "@s"}}, {"drop": null},
            ]}},
        ]});
        let listings = Listings {
            nftables: Some(listing.to_string()),
            ..Listings::default()
        };
        is_banned(&Firewall::of(&listings).unwrap(), "2001:db8::7", 80)
    };
    assert!(with(json!("2001:db8::7")));
    assert!(with(json!({"prefix": {"addr": "2001:db8::", "len": 64}})));
    assert!(with(json!({"range": ["2001:db8::1", "2001:db8::7"]})));
    assert!(!with(json!("2001:db8::8")));
    assert!(with(json!({"elem": {"val": "2001:db8::7", "expires": 9}})));
}

#[test]
fn a_ban_in_an_ipset_counts_if_all_of_the_set_is_understood() {
    let many = String::from_iter((0..2000).map(|it| format!("add f2b 2001:db8::{it:x}\n")));
    for (kind, more, expected) in [
        ("hash:ip family inet timeout 600", "", true),
        ("hash:net", "add f2b 192.0.2.0/24", true),
        ("hash:net", "add f2b 192.0.2.0/24 nomatch", false),
        ("hash:ip netmask 24", "", false),
        ("hash:ip,port", "", false),
        ("hash:ip", &many, false),
    ] {
        let saved = format!("create f2b {kind}\nadd f2b 203.0.113.7 timeout 9\n{more}");
        let rules = "*filter\n:INPUT ACCEPT [0:0]\n-A INPUT -m set --match-set f2b src -j DROP";
        let listings = Listings {
            iptables: vec![(Family::V4, rules.to_owned())],
            ipsets: Some(ipsets::parse(&saved)),
            ..Listings::default()
        };
        let firewall = Firewall::of(&listings).unwrap();
        assert_eq!(is_banned(&firewall, "203.0.113.7", 80), expected, "{kind}");
        assert!(firewall.changes_silently && !is_banned(&firewall, "203.0.113.8", 80));
    }
}

#[test]
fn a_chain_that_drops_on_loopback_is_named() {
    let chains = |rules| Firewall::with("DROP", rules).chains_against_loopback(80);
    assert_eq!(chains("-A INPUT -i eth0 -j ACCEPT"), ["INPUT"]);
    assert_eq!(chains("-A INPUT -i lo -j ACCEPT"), [""; 0]);
}

#[test]
fn an_allow_list_leaves_out_every_other_client() {
    let firewall = Firewall::with(
        "DROP",
        "-A INPUT -s 198.51.100.8/32 -j ACCEPT
        -A INPUT -p tcp -m tcp --dport 80 -j ACCEPT",
    );
    let is_unlisted = |client: &str, port| {
        let client = crate::address_set::parse_range(client).unwrap();
        firewall.unlisted([port])[&port].contains(*client.start())
    };
    assert!(is_unlisted("198.51.100.7", 443) && is_unlisted("203.0.113.1", 443));
    assert!(is_unlisted("10.0.0.9", 443));
    for client in ["198.51.100.8", "::1"] {
        assert!(!is_unlisted(client, 443), "{client}");
    }
    assert!(!is_unlisted("198.51.100.7", 80));
}

#[test]
fn a_ban_counts_with_the_hosts_address_and_before_the_routing() {
    let ban = "-s 203.0.113.7/32";
    for (rules, expected) in [
        (format!("-A INPUT {ban} -d 192.0.2.1/32 -j DROP"), true),
        (format!("-A INPUT {ban} ! -d 192.0.2.1/32 -j DROP"), false),
        (format!("-A INPUT {ban} -d 224.0.0.1/32 -j DROP"), false),
        (format!("-A INPUT {ban} -d 192.0.2.0/24 -j DROP"), false),
        ("-A INPUT -d 192.0.2.1/32 -j DROP".to_owned(), false),
    ] {
        let firewall = Firewall::with("ACCEPT", &rules);
        assert_eq!(is_banned(&firewall, "203.0.113.7", 80), expected, "{rules}");
        assert_eq!(firewall.unlisted([80])[&80], AddressSet::default());
    }
    for table in ["raw", "mangle"] {
        let rules = format!(
            "COMMIT\n*{table}\n:PREROUTING ACCEPT [0:0]
            -A PREROUTING -i eth0 {ban} -j DROP
            -A PREROUTING -i eth0 -s 10.0.0.5/32 -j DROP
            -A PREROUTING -s 203.0.113.8/32 -d 192.0.2.9/32 -j DROP
            -A PREROUTING -d 172.17.0.2/32 ! -i docker0 -j DROP"
        );
        let firewall = Firewall::with("ACCEPT", &rules);
        assert!(is_banned(&firewall, "203.0.113.7", 80) && !is_banned(&firewall, "10.0.0.5", 80));
        assert!(!is_banned(&firewall, "203.0.113.8", 80) && !firewall.limits(80, Family::V4));
    }
}

#[test]
fn a_port_is_closed_only_if_nobody_else_can_reach_it() {
    for (rule, expected) in [
        ("-i lo", true),
        ("-s 10.0.0.0/24 -p tcp --dport 9400", true),
        ("-p tcp --dport 80", false),
        ("-s 198.51.100.8/32", false),
        ("-i wg0", false),
        ("! -i eth0", false),
    ] {
        let firewall = Firewall::with("DROP", &format!("-A INPUT {rule} -j ACCEPT"));
        assert_eq!(firewall.closes(80), expected, "{rule}");
    }
    assert!(!Firewall::with("DROP", "-A INPUT -j NFQUEUE").closes(80));
}

#[test]
fn an_allow_list_with_an_interface_leaves_out_no_private_client() {
    let unlisted = Firewall::with("DROP", "-A INPUT -i wg0 -j ACCEPT").unlisted([80]);
    let has = |client: &str| unlisted[&80].contains(client.parse().unwrap());
    assert!(has("::ffff:203.0.113.1") && !has("::ffff:10.8.0.2"));
}
