//! Accepted values, source precedence and reported origins.

use std::collections::BTreeSet;
use std::time::Duration;

use bytesize::ByteSize;
use proptest::prelude::*;

use super::super::key::Initial;
use super::super::schema::{self, KEYS};
use super::super::value::{Raw, Setting};
use super::super::*;
use super::Given;

/// A file in which every key is set, to another value than its default where the others allow that.
const EVERY_KEY: &str = r#"
[node]
cluster = "c1"
id = "n1"
data_dir = "data"
labels = { zone = "a", rack = "3" }
witness = false
[peer]
listen = "127.0.0.1:1"
advertise = "127.0.0.2:1"
seeds = ["[::1]:2", "localhost:3"]
secret_file = "secret"
tls_cert = "n1.pem"
tls_key = "n1.key"
tls_ca = "ca.pem"
insecure = true
[gossip]
interval = "1s"
phi = 10
[app]
url = "http://[::1]:4"
health = "/up?deep=1"
weight = 7
advertise = "app.example.org:5"
tls_ca = "app-ca.pem"
http2 = false
probe_interval = "2s"
probe_timeout = "500ms"
probe = "tcp"
probe_host = "app.test"
probe_headers = []
probe_statuses = ["2xx", 401]
probes_up = 3
probes_down = 4
command = ["./server", "a,b"]
environment = "agent/app.env"
stop_timeout = "3s"
restarts_max = 2
user = "www-data"
run_on = "all"
directories = ["/srv/uploads"]
ignore = ["*.tmp"]
wipes = "replicate"
[database]
url = "postgres://agent@localhost/app"
install_url = "postgres://owner@db/app"
password_file = "password"
topology = "primary"
exclude = ["cache_*"]
migrations = "pause"
writes = "anywhere"
apply_wait = "2s"
require_majority = true
id_stride = false
auto_adopt = true
data_dir = "/var/lib/postgresql/15/main"
command = ["postgres"]
socket = "/run/postgresql/.s.PGSQL.5432"
peer_authentication = true
listen = ["10.0.0.1:5432"]
log_max = "2GiB"
[api]
listen = "127.0.0.1:6"
watches_max = 5
auth = "always"
admin_group = "wheel"
tls_cert = "api.pem"
tls_key = "api.key"
hosts = ["agent.test"]
probe_listen = "127.0.0.1:8"
[proxy]
app_idle_timeout = "3s"
shutdown_timeout = "9s"
listen = "0.0.0.0:7"
strategy = "latency"
prefer = "zone"
tls_cert = "www.pem"
tls_key = "www.key"
hash = "path"
trusted = ["10.0.0.0/8", "::1"]
app_networks = ["10.7.0.0/16"]
affinity = "cookie"
requests_max = 8
app_requests_max = 9
queue_timeout = "0s"
queue_max = 11
client_connections_max = 10
connection_requests_max = 12
workers = 2
connect_timeout = "3s"
response_timeout = "1m 30s"
body_timeout = "10m"
retry_body_max = "0B"
access_log = "access.log"
access_log_format = "combined"
access_log_sample = 0.5
memory_max = "64MiB"
buffer_request_bodies = true
buffer_disk_max = "2GiB"
http_listen = "127.0.0.1:80"
https_listen = "127.0.0.1:443"
domains = ["www.example.test"]
acme_directory = "https://127.0.0.1:14000/dir"
acme_email = "ops@example.test"
acme_ca_file = "acme-ca.pem"
[replication]
pull_interval = "5s"
push_buffer = "1GiB"
tombstone_age = "2h"
absent_max = "3h"
verify_interval = "0s"
[sync]
workers = 3
queue_max = 50
retries = 0
retry_interval = "200ms"
task_timeout = "2s"
[events]
command = ["/bin/notify", "a,b"]
webhook = "https://hooks.example.org/x?y=z"
on = ["failed", "left"]
hooks_on = "every-node"
[log]
level = "warn,basic_sync=trace"
format = "json"
files = ["app.log"]
store_max = "64MiB"
redact = "[0-9]{11}"
[alerts]
interval = "2s"
for = "20s"
resolve_after = "30s"
[traces]
endpoint = "http://127.0.0.1:9/"
sample = 0.5
context_wait = "10ms"
[backup]
dir = "backups"
interval = "1h"
keep = 3
key_file = "backup.key"
[scaling]
concurrency = 4
latency = "1s"
nodes_min = 3
nodes_max = 5
window = "30s"
"#;

#[test]
fn without_any_source_the_defaults_apply() {
    let config = Given::nothing().config();
    assert_eq!(config.node.cluster.as_str(), "jobfirst-cluster-1");
    assert_eq!(config.node.id, None);
    assert_eq!(config.peer.listen.to_string(), "127.0.0.1:9400");
    assert_eq!(
        config.peer.advertised(config.peer.listen),
        config.peer.listen
    );
    assert_eq!(config.gossip.interval, Duration::from_millis(200));
    assert_eq!(config.gossip.phi, 8.0);
    assert_eq!(config.app.url.to_string(), "http://127.0.0.1:8080");
    assert_eq!(config.app.advertise, None);
    assert_eq!(config.app.weight, 100);
    assert_eq!(config.proxy.response_timeout, Duration::from_secs(60));
    assert_eq!(config.proxy.retry_body_max, ByteSize::kib(64));
    assert_eq!(config.replication.push_buffer, ByteSize::mib(64));
    let day = Duration::from_secs(24 * 3600);
    assert_eq!(config.replication.tombstone_age, day);
    assert_eq!(config.replication.absent_max, 7 * day);
    assert_eq!(config.log.format, LogFormat::Text);
}

#[test]
fn every_key_is_read_from_a_file() {
    let config = Given::nothing().file(EVERY_KEY).config();
    assert_eq!(config.node.cluster.as_str(), "c1");
    assert_eq!(config.node.id.as_ref().map(NodeName::as_str), Some("n1"));
    assert_eq!(config.node.labels["zone"], "a");
    assert_eq!(config.peer.advertise.unwrap().to_string(), "127.0.0.2:1");
    assert_eq!(config.peer.seeds[1].host(), "localhost");
    assert!(config.peer.insecure);
    assert_eq!(config.gossip.phi, 10.0);
    assert_eq!(config.app.url.to_string(), "http://[::1]:4");
    assert_eq!(config.app.health.as_str(), "/up?deep=1");
    assert_eq!(
        config.app.advertise.unwrap().to_string(),
        "app.example.org:5"
    );
    assert_eq!(config.proxy.strategy, crate::Strategy::Latency);
    assert_eq!(config.proxy.prefer, Preference::Zone);
    assert_eq!(config.proxy.workers, 2);
    assert_eq!(config.proxy.response_timeout, Duration::from_secs(90));
    assert_eq!(config.proxy.body_timeout, Duration::from_secs(600));
    assert_eq!(config.proxy.access_log_format, AccessLogFormat::Combined);
    assert_eq!(config.proxy.access_log_sample, 0.5);
    assert_eq!(config.proxy.affinity, Affinity::Cookie);
    assert_eq!(
        (config.proxy.requests_max, config.proxy.app_requests_max),
        (8, 9)
    );
    assert_eq!(config.proxy.queue_timeout, Duration::ZERO);
    assert_eq!(config.proxy.queue_max, 11);
    assert_eq!(config.proxy.client_connections_max, 10);
    assert_eq!(config.proxy.connection_requests_max, 12);
    assert_eq!((config.app.probes_up, config.app.probes_down), (3, 4));
    assert_eq!(config.log.level.as_str(), "warn,basic_sync=trace");
}

#[test]
fn the_output_of_show_loads_to_the_same_settings() {
    let without_secrets = EVERY_KEY.replace("/x?y=z", "");
    let loaded = Given::nothing().file(without_secrets).load().unwrap();
    for with_origin in [false, true] {
        let printed = loaded.to_toml(with_origin);
        assert_eq!(
            Given::nothing().file(&printed).config(),
            loaded.config,
            "{printed}"
        );
    }
}

#[test]
fn the_default_file_loads_to_the_defaults() {
    let text = default_file();
    assert_eq!(
        Given::nothing().file(&text).config(),
        Given::nothing().config(),
        "{text}"
    );
    for key in KEYS {
        let name = key.id().name;
        assert!(
            text.lines().any(|line| line
                .trim_start_matches("# ")
                .starts_with(&format!("{name} = "))),
            "{name}"
        );
    }
}

#[test]
fn the_default_file_with_its_examples_loads_too() {
    let examples = default_file()
        .replace("# id =", "id =")
        .replace("# advertise =", "advertise =");
    let examples = examples.replacen("# secret_file =", "secret_file =", 1);
    let config = Given::nothing().file(examples).config();
    assert_eq!(config.peer.advertise.unwrap().to_string(), "10.0.0.1:9400");
    assert_eq!(config.app.advertise.unwrap().to_string(), "10.0.0.1:8080");
}

#[test]
fn every_default_and_example_of_the_schema_is_valid() {
    for key in KEYS {
        let (Initial::Default(text) | Initial::Unset { example: text }) = key.initial();
        let checked = key.check(&Raw::Text(text.to_owned()));
        let checked = checked.unwrap_or_else(|error| panic!("{}: {error}", key.id()));
        assert!(key.check(&Raw::Toml(checked)).is_ok(), "{}", key.id());
    }
}

#[test]
fn a_list_in_a_flag_has_commas_or_is_spelled_as_in_the_file() {
    use crate::value::Setting as _;

    for (text, expected) in [
        ("/a.py,*.log", ["/a.py", "*.log"]),
        (r#"["/a,b", '*.log']"#, ["/a,b", "*.log"]),
        ("[0],[ab]", ["[0]", "[ab]"]),
    ] {
        let items = Vec::<crate::sink::Text>::from_text(text).unwrap();
        assert_eq!(Vec::from_iter(items.iter().map(|it| &it.0)), expected);
    }
}

#[test]
fn keys_variables_and_flags_are_each_unique() {
    let ids: BTreeSet<_> = KEYS.iter().map(|key| key.id()).collect();
    let variables: BTreeSet<_> = KEYS.iter().map(|key| key.id().variable()).collect();
    let flags: Vec<_> = KEYS.iter().filter_map(|key| key.flag()).collect();
    assert_eq!(ids.len(), KEYS.len());
    assert_eq!(variables.len(), KEYS.len());
    assert_eq!(flags.iter().collect::<BTreeSet<_>>().len(), flags.len());
    assert!(schema::tables().iter().collect::<BTreeSet<_>>().len() == schema::tables().len());
}

#[test]
fn every_key_of_the_schema_takes_effect_when_set() {
    // A unit excludes a command, and an environment file hides its arguments from `show`.
    let detected = "[app]\nunit = \"shop\"\nworking_dir = \"/srv\"\nenvironment_file = \"app.env\"\ndismiss = [\"locks\"]\n\
        start_timeout = '1m'\ntrial_timeout = '1m'\nbusy_timeout = '1m'\n\
        [deploy]\nupdate = ['u']\nmigrate = ['m']\nuser = 'deploy'\ntimeout = '1m'\nobserve = '1s'\n\
        [redis]\nurl = 'redis://localhost'\npassword_file = 'p'\ndata_dir = 'r'\ncommand = ['valkey-server']\nlisten = ['10.0.0.1:6379']\nsocket = 's'";
    let offsite = "[backup]\nurl = 's3://b/p'\nendpoint = 'http://127.0.0.1:1'\nregion = 'r'\n\
        credentials_file = 'c'\nkey_file = 'k'\nretention = '1h'\ncontinuous = false\ndrill_interval = '1day'";
    let project = "app.container = 'web'\ndeploy.container = 'php'\n\
        [database]\nurl = 'postgres://a@127.0.0.1/b'\ntopology = 'primary'\ndata_dir = 'd'\ncontainer = 'db'\n\
        [redis]\nurl = 'redis://localhost'\ndata_dir = 'r'\ncontainer = 'redis'\n\
        [compose]\ndirectory = '/srv'\nname = 'shop'\nfiles = ['a.yaml']\noverride_file = 'b.yaml'\n\
        command = ['docker-compose']\nengine = '/run/engine.sock'";
    let public = "[app]\nunit = 'shop'\nports = [2222]\nmirror = false\nmirror_paths = ['/opt/fonts']\n\
        [public]\nports = [80, 443]\nnames = ['shop.example.org']\nserver = 'nginx'\nserver_unit = 'nginx'\n\
        server_configuration = '/etc/nginx/nginx.conf'\n\
        passthrough = [8448]\nweb_ports = [8448]\nwriter_ports = [8448]\nipv4_only = [80]\nlimited = [80]";
    let files = [EVERY_KEY, detected, offsite, project, public]
        .map(|file| Given::nothing().file(file).load().unwrap());
    for key in KEYS {
        let is_set = files.iter().any(|loaded| {
            let origin = loaded.origins.of(key.id().table, key.id().name);
            matches!(origin, Some(Origin::File { .. }))
        });
        assert!(is_set, "{}", key.id());
    }
}

#[test]
fn the_mirror_needs_an_app_that_the_agent_runs() {
    let is_valid = |keys: &str| {
        Given::nothing()
            .file(format!("[app]\nmirror = true\n{keys}"))
            .load()
            .is_ok()
    };
    assert!(is_valid("unit = 'shop'\nrun_on = 'writer'"));
    assert!(is_valid("unit = 'shop'"));
    assert!(!is_valid(
        "unit = 'shop'\nrun_on = 'writer'\n[services.a]\nunit = 'a'\nrun_on = 'all'"
    ));
    assert!(!is_valid("run_on = 'writer'"));
    assert!(!is_valid(
        "unit = 'shop'\nrun_on = 'writer'\nmirror_paths = ['fonts']"
    ));
}

#[test]
fn the_later_source_wins_and_is_named_as_the_origin() {
    let given =
        Given::nothing().file("[app]\nweight = 1\n[node]\n\nid = \"from-file\"\ncluster = \"c\"\n");
    let given = given.environment(&[
        ("BASIC_AGENT_APP_WEIGHT", "2"),
        ("BASIC_AGENT_NODE_ID", "from-env"),
    ]);
    let given = given.flag("--weight", "3").flag("--set", "app.weight=4");
    let loaded = given.load().unwrap();
    assert_eq!(loaded.config.app.weight, 4);
    let origin = |table, name| loaded.origins.of(table, name).map(ToString::to_string);
    let file = given.sources.file.as_ref().unwrap().display();
    assert_eq!(
        origin("app", "weight").as_deref(),
        Some("flag --set app.weight")
    );
    assert_eq!(
        origin("node", "id").as_deref(),
        Some("environment BASIC_AGENT_NODE_ID")
    );
    assert_eq!(origin("node", "cluster"), Some(format!("file {file}:6")));
    assert_eq!(origin("gossip", "phi").as_deref(), Some("default"));
    assert_eq!(origin("app", "advertise"), None);
}

#[test]
fn of_two_flags_for_one_key_the_later_wins() {
    let given = Given::nothing()
        .flag("--set", "app.weight=4")
        .flag("--weight", "3");
    let loaded = given.load().unwrap();
    assert_eq!(loaded.config.app.weight, 3);
    assert_eq!(
        loaded
            .origins
            .of("app", "weight")
            .map(ToString::to_string)
            .as_deref(),
        Some("flag --weight")
    );
}

#[test]
fn lists_and_labels_of_variables_and_flags_are_separated_by_commas() {
    let given =
        Given::nothing().environment(&[("BASIC_AGENT_PEER_SEEDS", "localhost:1, [::1]:2 ,")]);
    let config = given.flag("--label", "zone=a,note=x=y").config();
    let seeds: Vec<_> = config.peer.seeds.iter().map(ToString::to_string).collect();
    assert_eq!(seeds, ["localhost:1", "[::1]:2"]);
    assert_eq!(config.node.labels["note"], "x=y");
}

#[test]
fn a_table_may_be_written_inline_dotted_or_under_a_header_of_its_own() {
    for file in [
        "node = { labels = { zone = \"a\" } }",
        "node.labels.zone = \"a\"",
        "[node.labels]\nzone = \"a\"",
        "[node]\nlabels.zone = \"a\"",
    ] {
        assert_eq!(
            Given::nothing().file(file).config().node.labels["zone"],
            "a",
            "{file}"
        );
    }
}

#[test]
fn kubernetes_service_variables_are_ignored() {
    Given::nothing()
        .environment(&[
            ("BASIC_AGENT_SERVICE_HOST", "10.0.0.1"),
            ("BASIC_AGENT_SERVICE_PORT", "9401"),
            ("BASIC_AGENT_SERVICE_PORT_API", "9401"),
            ("BASIC_AGENT_PORT", "tcp://10.0.0.1:9401"),
            ("BASIC_AGENT_PORT_9401_TCP_ADDR", "10.0.0.1"),
            ("OTHER_VARIABLE", "x"),
        ])
        .config();
}

#[test]
fn the_config_flag_overrides_the_config_variable() {
    let given = Given::nothing().file("[node]\nid = \"n1\"\n");
    let given = given.environment(&[("BASIC_AGENT_CONFIG", "/nonexistent/agent.toml")]);
    assert_eq!(given.config().node.id.unwrap().as_str(), "n1");
}

#[test]
fn a_client_needs_only_the_address_of_the_api() {
    let given = Given::nothing()
        .file("[peer]\nlisten = \"10.0.0.1:9400\"\n[api]\nlisten = \"127.0.0.1:5\"\n");
    assert!(given.load().is_err(), "an agent would need a secret");
    assert_eq!(
        given.sources.api_listen().unwrap().to_string(),
        "127.0.0.1:5"
    );
    let given = Given::nothing().file("[api]\nlisten = 5\n");
    assert!(given.sources.api_listen().is_err());
}

#[test]
fn show_as_json_has_values_with_their_types_and_origins() {
    let loaded = Given::nothing()
        .flag("--label", "zone=a")
        .flag("--seed", "a:1")
        .load()
        .unwrap();
    let json = loaded.to_json(false);
    assert_eq!(json["node"]["labels"]["zone"], "a");
    assert_eq!(json["peer"]["seeds"][0], "a:1");
    assert_eq!(json["gossip"]["phi"], 8.0);
    assert_eq!(json["app"]["weight"], 100);
    let json = loaded.to_json(true);
    assert_eq!(json["peer"]["seeds"]["origin"], "flag --seed");
    assert_eq!(json["peer"]["insecure"]["value"], false);
}

proptest! {
    #[test]
    fn arbitrary_bytes_as_a_file_never_panic(bytes: Vec<u8>) {
        let _ = Given::nothing().file(bytes).load();
    }

    #[test]
    fn arbitrary_lines_with_real_names_never_panic(
        lines in proptest::collection::vec(
            (r"(\[|\[\[|)(node|peer|app|x|)(\.labels|)(\]|)", r"(listen|seeds|labels|url| |\n)= ?.{0,12}"), 0..6),
    ) {
        let text: String = lines.iter().map(|(a, b)| format!("{a}\n{b}\n")).collect();
        if let Err(errors) = Given::nothing().file(&text).load() {
            prop_assert!(!errors.problems().is_empty());
        }
    }

    #[test]
    fn arbitrary_values_of_flags_never_panic(flag in r"(--set|--seed|--label|--app-url)", value: String) {
        let _ = Given::nothing().flag(&flag, &value).load();
    }

    #[test]
    fn sizes_round_trip_through_text(bytes: u64) {
        let size = ByteSize::b(bytes);
        prop_assert_eq!(ByteSize::from_text(&size.to_text()), Ok(size));
    }

    #[test]
    fn durations_round_trip_through_text(nanoseconds in 0..=u64::MAX) {
        let duration = Duration::from_nanos(nanoseconds);
        prop_assert_eq!(Duration::from_text(&duration.to_text()), Ok(duration));
    }

    #[test]
    fn hosts_round_trip_through_text(text in r"([a-z0-9._:\[\]-]{1,20}):[0-9]{1,5}") {
        if let Ok(host) = HostPort::from_text(&text) {
            prop_assert_eq!(HostPort::from_text(&host.to_text()), Ok(host));
        }
    }
}
