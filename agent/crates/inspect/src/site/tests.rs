//! The changes to web servers' files, as packages, certbot and people write them.

use basic_agent_config::WebServerKind::{self, Apache, Caddy, Nginx};
use proptest::prelude::*;

use super::rewrite::{certbot, to_loopback, to_public};
use super::server::Moved;
use crate::front::text::Text;

const MOVED: Moved = Moved::USUAL;

/// Checks both directions, and that neither changes its own result.
fn check(kind: WebServerKind, public: &str, moved: &str) {
    for end in ["\n", "\r\n"] {
        let (public, moved) = (public.replace('\n', end), moved.replace('\n', end));
        for text in [&public, &moved] {
            assert_eq!(to_loopback(kind, text, true, MOVED), moved);
            assert_eq!(to_public(kind, text, MOVED), public);
        }
    }
}

#[test]
fn nginx_keeps_both_families_apart() {
    check(
        Nginx,
        "server { listen [::]:80 ipv6only=off; }",
        "server { listen 127.0.0.1:9480 ipv6only=off; }",
    );
    check(
        Nginx,
        "server {\n  listen [::]:443 ssl ipv6only=on; # managed by Certbot\n  listen 443 ssl;\n  # listen 80;\n  listen 8080;\n}\n\
         server { listen 80 default_server; listen [::]:80 default_server; }\n",
        "server {\n  listen 127.0.0.2:9443 ssl ipv6only=on; # managed by Certbot\n  listen 127.0.0.1:9443 ssl;\n  # listen 80;\n  listen 8080;\n}\n\
         server { listen 127.0.0.1:9480 default_server; listen 127.0.0.2:9480 default_server; }\n",
    );
}

#[test]
fn nginx_gets_the_clients_scheme_and_port_and_goes_on_compressing() {
    check(
        Nginx,
        "proxy_set_header X \"${scheme}://$host:$server_port\"; fastcgi_param HTTPS $https if_not_empty;\n\
         set $https_only $schemes; gzip_proxied expired auth;\nstream { log_format a $server_port; }\n",
        "proxy_set_header X \"${agent_scheme}://$host:$agent_server_port\"; fastcgi_param HTTPS $agent_https if_not_empty;\n\
         set $https_only $schemes; gzip_proxied any expired auth;\nstream { log_format a $server_port; }\n",
    );
}

#[test]
fn every_server_of_nginx_can_be_reached_on_loopback() {
    let moved = |text| to_loopback(Nginx, text, true, MOVED);
    assert_eq!(
        moved("server { root /a; }"),
        "server { listen 127.0.0.1:9480; root /a; }"
    );
    assert_eq!(
        moved("server { listen [::]:80 ipv6only=off; }"),
        "server { listen 127.0.0.1:9480 ipv6only=off; }"
    );
    assert_eq!(moved("listen *:443 ssl;"), "listen 127.0.0.1:9443 ssl;");
    assert_eq!(
        moved("upstream a { server 127.0.0.1:80; }"),
        "upstream a { server 127.0.0.1:80; }"
    );
}

#[test]
fn apache_names_each_host_so_that_its_redirects_lack_the_port() {
    check(
        Apache,
        "Listen 80\n<IfModule ssl_module>\n\tListen 443 https\n</IfModule>\n\
         <VirtualHost *:80>\n\t#ServerName www.example.com\n</VirtualHost>\n\
         <VirtualHost _default_:443 *:8080>\nServerName shop.test\n</VirtualHost>\n",
        "Listen 127.0.0.1:9480\n<IfModule ssl_module>\n\tListen 127.0.0.1:9443 https\n</IfModule>\n\
         <VirtualHost *:9480>\n\tServerName unnamed.invalid\n\t#ServerName www.example.com\n</VirtualHost>\n\
         <VirtualHost _default_:9443 *:8080>\nServerName shop.test\n</VirtualHost>\n",
    );
    check(
        Apache,
        "Listen 0.0.0.0:80\nListen [::]:80\n",
        "Listen 127.0.0.1:9480\nListen 127.0.0.2:9480\n",
    );
}

#[test]
fn neither_server_looks_broken_when_it_is_not() {
    check(
        Nginx,
        "if ($bot) { return 444; }\nreturn 403;\n",
        "if ($bot) { return 403 ''; }\nreturn 403;\n",
    );
    let others = "ProxyPass /a !\nProxyPass /b balancer://b\nProxyPass /c http://c retry=5\n";
    check(
        Apache,
        &format!("{others}ProxyPass / http://127.0.0.1:8080/\n"),
        &format!("{others}ProxyPass / http://127.0.0.1:8080/ retry=0ms\n"),
    );
}

#[test]
fn caddy_gets_its_options_in_the_first_block() {
    let mark = "# basic-agent forwards ports 80 and 443";
    let options = format!(
        "\thttp_port 9480 {mark}\n\thttps_port 9443 {mark}\n\tdefault_bind 127.0.0.1 {mark}\n"
    );
    check(
        Caddy,
        "# A comment\n{\n\temail a@shop.test\n}\n:80, shop.test:443 {\n\treverse_proxy web:80\n}\n",
        &format!(
            "# A comment\n{{\n{options}\temail a@shop.test\n}}\n:9480, shop.test:9443 {{\n\treverse_proxy web:80\n}}\n"
        ),
    );
    check(
        Caddy,
        "shop.test:443\nreverse_proxy web:80\n",
        &format!("{{ {mark}\n{options}}} {mark}\nshop.test:9443\nreverse_proxy web:80\n"),
    );
    let edited = format!("{{ {mark}\n{options}\tdebug\n}} {mark}\n");
    assert_eq!(to_public(Caddy, &edited, MOVED), "{\n\tdebug\n}\n");
}

#[test]
fn certbot_forgets_the_ports_also_where_a_renewal_has_recorded_them() {
    let options = "max-log-backups = 0\n";
    let moved = certbot::to_loopback(options, MOVED);
    assert!(moved.ends_with("\nhttp-01-port = 9480\nhttps-port = 9443\n"));
    assert_eq!(certbot::to_loopback(&moved, MOVED), moved);
    assert_eq!(certbot::to_public(&moved, MOVED), options);
    let renewal = "[renewalparams]\nhttp01_port = 9480\nauthenticator = nginx\n";
    assert_eq!(
        certbot::to_public(renewal, MOVED),
        "[renewalparams]\nauthenticator = nginx\n"
    );
    assert_eq!(certbot::authenticator(renewal), Some("nginx"));
}

#[test]
fn a_comment_in_another_encoding_stays_as_it_is() {
    let changed = Text::decode(b"# \xc1\xba\xa0\nlisten 80;".to_vec())
        .map(|it| to_loopback(Nginx, it, true, MOVED));
    assert_eq!(changed.encode(), b"# \xc1\xba\xa0\nlisten 127.0.0.1:9480;");
}

proptest! {
    #[test]
    fn no_text_makes_a_change_panic(text in "(return |444|403 ''|ProxyPass a://|listen |server|Listen |<VirtualHost |gzip_proxied |any |80|:443|\\$|scheme|agent_|[{}>;#,\"' \\\\\n梁]){0,60}") {
        for kind in [Nginx, Apache, Caddy] {
            to_public(kind, &to_loopback(kind, &text, true, MOVED), MOVED);
        }
    }
}
