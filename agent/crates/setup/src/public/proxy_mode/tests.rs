//! Converts the hosts that release 0.2.0 has set up in that mode, and the edits that they lack.

use basic_agent_cluster::settings::choices::Choices;
use basic_agent_config::WebServerKind::{self, Apache, Caddy, Nginx};
use basic_os::program::Program;
use tempfile::TempDir;

use super::*;
use crate::node::NewNode;

const USUAL: Moved = Moved {
    http: 9480,
    https: 9443,
};
const SETTINGS: &str = "etc/basic-agent/basic-agent.toml";
const SITE: &str = "var/lib/basic-agent/basic-agent-data/site.json";

/// The files of a recorded host.
struct Recorded(TempDir);

impl Recorded {
    fn of(server: &str) -> Self {
        let root = tempfile::tempdir().unwrap();
        let fixtures = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tests/fixtures");
        let archive = format!("{fixtures}/e855312c/services/{server}-n1.tar.gz");
        let target = root.path().to_str().unwrap();
        let arguments = ["--no-same-owner", "-xzf", &archive, "-C", target];
        Program::new("tar").args(arguments).run().unwrap();
        Self(root)
    }

    fn read(&self, path: &str) -> String {
        std::fs::read_to_string(self.0.path().join(path)).unwrap()
    }

    /// The settings as a recovery reads them from a backup.
    fn settings(&self) -> DocumentMut {
        let choices = Choices {
            settings: self.read(SETTINGS),
            ..Choices::default()
        };
        choices.document().unwrap()
    }
}

fn converted(mut settings: DocumentMut) -> (Config, Vec<String>) {
    let load = |settings: &DocumentMut| NewNode::of_text("".into(), &settings.to_string());
    assert!(load(&settings).is_err());
    let moved = Moved::in_settings(&settings).unwrap();
    let notes = moved.convert_settings(&mut settings).unwrap();
    assert_eq!(Moved::in_settings(&settings), None);
    (load(&settings).unwrap().settings, notes)
}

#[test]
fn the_settings_of_the_release_become_those_of_passthrough() {
    let hosts: [(_, _, &[u16]); 3] = [
        ("nginx", 443, &[2222]),
        ("apache2", 443, &[]),
        ("caddy", 8080, &[2222]),
    ];
    for (server, app_port, forwarded) in hosts {
        let before = Recorded::of(server).settings();
        let (settings, _) = converted(before.clone());
        assert_eq!(settings.diverted_ports(), [80, 443].into(), "{server}");
        assert_eq!(settings.public.web_ports, [80, 443]);
        assert!(settings.public.ports.is_empty() && settings.moved_ports().is_empty());
        assert_eq!(settings.app.url.host_port().unwrap().port(), app_port);
        assert_eq!(
            Vec::from_iter(settings.forwarded_ports().map(|own| own.port)),
            forwarded
        );

        let mut after = before.clone();
        USUAL.convert_settings(&mut after).unwrap();
        for edit in edits::difference(&before, &after) {
            let is_public = edit.key[0] == "public" && !edit.field().starts_with("server");
            let is_address = ["app.url", "services.caddy.ports"].contains(&&*edit.name());
            assert!(is_public || is_address, "{}", edit.name());
        }
    }
}

#[test]
fn the_agents_own_certificates_are_left_out_and_named() {
    let mut before = Recorded::of("nginx").settings();
    before["public"]
        .as_table_mut()
        .unwrap()
        .remove("https_port");
    before["app"]["url"] = toml_edit::value("http://127.0.0.1:9480");
    before["proxy"]["domains"] = toml_edit::value(Array::from_iter(["shop.example.org"]));
    let (settings, notes) = converted(before);
    assert_eq!(settings.public.passthrough, [80]);
    assert!(settings.https.domains.is_empty());
    assert!(notes[1].contains("shop.example.org") && notes[1].contains("configure --public"));
}

#[test]
fn the_sites_of_the_release_get_their_ports_back() {
    let hosts = [
        ("nginx", "listen 443 ssl;"),
        ("apache2", "<VirtualHost *:443>"),
        ("caddy", "reverse_proxy"),
    ];
    let traces = [
        "9480",
        "9443",
        "$agent_",
        ".basic-agent",
        "127.0.0.2",
        "unnamed.invalid",
        "X-Forwarded-For;",
        "RemoteIP",
        "default_bind",
    ];
    for (server, line) in hosts {
        let mut site = SiteFiles::parse(&Recorded::of(server).read(SITE)).unwrap();
        USUAL.convert_site(&mut site);
        let root = site.server.root();
        let own = site.files.iter().filter(|file| file.path.starts_with(root));
        let text = String::from_iter(
            own.map(|file| format!("{}\n{}", file.path.display(), file.text.text)),
        );
        assert!(text.contains(line), "{text}");
        for trace in traces {
            assert!(!text.contains(trace), "{server} still has {trace}");
        }
    }
}

#[test]
fn certbot_forgets_the_loopback_ports() {
    let host = Recorded::of("nginx");
    let directory = host.0.path().join("etc/letsencrypt");
    // A renewal in that mode records the port.
    let renewal = directory.join("renewal/shop.test.conf");
    let recorded = std::fs::read_to_string(&renewal).unwrap();
    std::fs::write(&renewal, format!("{recorded}http01_port = 9480\n")).unwrap();
    USUAL.convert_certbot_files(&directory).unwrap();
    assert_eq!(std::fs::read_to_string(&renewal).unwrap(), recorded);
    let options = host.read("etc/letsencrypt/cli.ini");
    assert!(
        options.ends_with("preconfigured-renewal = True\n"),
        "{options}"
    );
}

/// `edited` is what 0.2.0 has made of `original`.
fn check(kind: WebServerKind, original: &str, edited: &str) {
    for end in ["\n", "\r\n"] {
        let original = original.replace('\n', end);
        assert_eq!(
            files::of_server(kind, &edited.replace('\n', end), USUAL),
            original
        );
        assert_eq!(files::of_server(kind, &original, USUAL), original);
    }
}

#[test]
fn each_edit_of_nginx_is_taken_back() {
    check(
        Nginx,
        "server {\n  listen [::]:443 ssl ipv6only=on;\n  listen\n 443 ssl;\n  listen 8080;\n}\n\
         server { listen 80; listen [::]:80 ipv6only=off; include proxy_params; }\n",
        "server {\n  listen 127.0.0.2:9443 ssl ipv6only=on;\n  listen\n 127.0.0.1:9443 ssl;\n  listen 8080;\n}\n\
         server { listen 127.0.0.1:9480; listen 127.0.0.1:9480 ipv6only=off; include proxy_params.basic-agent; }\n",
    );
    check(
        Nginx,
        "set $url \"${scheme}://$host:$server_port\"; fastcgi_param HTTPS $https;\n\
         gzip_proxied expired auth; gzip_proxied any ; if ($bot) { return 444; } return 403;\n",
        "set $url \"${agent_scheme}://$host:$agent_server_port\"; fastcgi_param HTTPS $agent_https;\n\
         gzip_proxied any expired auth; gzip_proxied any ; if ($bot) { return 403 ''; } return 403;\n",
    );
}

#[test]
fn each_edit_of_apache_is_taken_back() {
    check(
        Apache,
        "Listen 0.0.0.0:80\nListen [::]:80\n\tListen 443 https\n\
         <VirtualHost _default_:443 *:8080>\nProxyPass / http://127.0.0.1:8080/\n</VirtualHost>\n",
        "Listen 127.0.0.1:9480\nListen 127.0.0.2:9480\n\tListen 127.0.0.1:9443 https\n\
         <VirtualHost _default_:9443 *:8080>\n\tServerName unnamed.invalid\nProxyPass / http://127.0.0.1:8080/ retry=0ms\n</VirtualHost>\n",
    );
}

#[test]
fn each_edit_of_caddy_is_taken_back() {
    let mark = "# basic-agent forwards ports 80 and 443";
    let options = format!("\thttp_port 9480 {mark}\n\tdefault_bind 127.0.0.1 {mark}\n");
    check(
        Caddy,
        "# A comment\n{\n\temail a@shop.test\n}\n:80, shop.test:443 {\n\treverse_proxy web:9480\n}\n",
        &format!(
            "# A comment\n{{\n{options}\temail a@shop.test\n}}\n:9480, shop.test:9443 {{\n\treverse_proxy web:9480\n}}\n"
        ),
    );
    check(
        Caddy,
        "shop.test:443\nreverse_proxy web:9480\n",
        &format!("{{ {mark}\n{options}}} {mark}\nshop.test:9443\nreverse_proxy web:9480\n"),
    );
    let extended = format!("{{ {mark}\n{options}\tdebug\n}} {mark}\n");
    assert_eq!(files::of_server(Caddy, &extended, USUAL), "{\n\tdebug\n}\n");
}
