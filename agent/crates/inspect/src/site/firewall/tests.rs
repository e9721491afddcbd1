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
            nftables: None,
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
