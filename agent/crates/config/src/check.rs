//! Validation across settings.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use super::address::AppUrl;
use super::conflict::Conflict;
use super::key::KeyId;
use super::origin::Origin;
use super::origins::Origins;
use super::problem::Problem;
use super::schema::{api, app, database, peer, proxy, replication};
use super::settings::Config;
use super::value::ValueError;

/// All conflicts, each with the origin of the key to change. Keys in `faulty` were refused already and are not
/// compared with others.
pub(super) fn conflicts(
    config: &Config,
    origins: &Origins,
    faulty: &[KeyId],
    secret_is_given: bool,
) -> Vec<Problem> {
    let rules = [
        same_addresses(config),
        own_address(config),
        advertise(config),
        seeds(config),
        secret(config, secret_is_given),
        certificate(config),
        api(config, origins),
        app(config),
        absence(config),
    ];
    let found = rules.into_iter().flatten();
    found
        .filter(|found| !found.compared.iter().any(|key| faulty.contains(key)))
        .map(|found| Problem {
            origin: origins
                .of_key(found.key)
                .cloned()
                .unwrap_or(Origin::Default),
            subject: Some(found.key.to_string()),
            fault: found.conflict.into(),
        })
        .chain(witness(config, origins))
        .collect()
}

/// A witness has neither a database nor an app.
fn witness(config: &Config, origins: &Origins) -> Option<Problem> {
    let (key, value) = match (&config.database.url, config.launch.command.words().first()) {
        _ if !config.node.is_witness() => return None,
        (Some(url), _) => (database::URL.id(), url.to_string()),
        (None, program) => (app::COMMAND.id(), program?.clone()),
    };
    let expected = "allowed on a witness, which only votes; remove it, or unset [node] witness";
    Some(Problem {
        origin: origins.of_key(key).cloned().unwrap_or(Origin::Default),
        subject: Some(key.to_string()),
        fault: ValueError::Malformed { value, expected }.into(),
    })
}

struct Found {
    key: KeyId,
    /// The keys whose values make the conflict.
    compared: Vec<KeyId>,
    conflict: Conflict,
}

fn listeners(config: &Config) -> Vec<(KeyId, SocketAddr)> {
    let probes = config.access.probe_listen;
    [
        (peer::LISTEN.id(), config.peer.listen),
        (api::LISTEN.id(), config.api.listen),
        (proxy::LISTEN.id(), config.proxy.listen),
    ]
    .into_iter()
    .chain(probes.map(|address| (api::PROBE_LISTEN.id(), address)))
    .collect()
}

fn absence(config: &Config) -> Vec<Found> {
    let (absent_max, tombstone_age) = (
        config.replication.absent_max,
        config.replication.tombstone_age,
    );
    if absent_max > tombstone_age {
        return Vec::new();
    }
    vec![Found {
        key: replication::ABSENT_MAX.id(),
        compared: vec![
            replication::ABSENT_MAX.id(),
            replication::TOMBSTONE_AGE.id(),
        ],
        conflict: Conflict::AbsentTooShort {
            absent_max,
            tombstone_age,
        },
    }]
}

fn same_addresses(config: &Config) -> Vec<Found> {
    let mut listeners = listeners(config);
    let http = config.https.http_listen;
    listeners.extend(http.map(|address| (proxy::HTTP_LISTEN.id(), address)));
    let https = config.https.https_listen;
    listeners.extend(https.map(|address| (proxy::HTTPS_LISTEN.id(), address)));
    let mut found = Vec::new();
    for (i, (key, address)) in listeners.iter().enumerate() {
        for (other, other_address) in listeners.iter().take(i) {
            let either_is_all =
                address.ip().is_unspecified() || other_address.ip().is_unspecified();
            if address.port() == other_address.port()
                && address.port() != 0
                && (address.ip() == other_address.ip() || either_is_all)
            {
                let conflict = Conflict::SameAddress {
                    address: *address,
                    other: other.to_string(),
                };
                found.push(Found {
                    key: *key,
                    compared: vec![*key, *other],
                    conflict,
                });
            }
        }
    }
    found
}

fn own_address(config: &Config) -> Vec<Found> {
    let Some(app) = config.app.url.host_port() else {
        return Vec::new();
    };
    let app_address = match app.socket_address() {
        None if app.is_loopback() => {
            Some(SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), app.port()))
        }
        address => address,
    };
    let is_app = |listen: &SocketAddr| {
        app_address == Some(*listen)
            || listen.ip().is_unspecified() && app.is_loopback() && app.port() == listen.port()
    };
    let own = listeners(config)
        .into_iter()
        .filter(|(_, listen)| is_app(listen));
    own.map(|(key, _)| Found {
        key: app::URL.id(),
        compared: vec![app::URL.id(), key],
        conflict: Conflict::OwnAddress {
            url: config.app.url.to_string(),
            own: key.to_string(),
        },
    })
    .collect()
}

/// An address whose scope is a number of this host, which means nothing on another.
fn is_link_local(ip: IpAddr) -> bool {
    matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local())
}

fn advertise(config: &Config) -> Vec<Found> {
    let (listen, compared) = (
        config.peer.listen,
        vec![peer::LISTEN.id(), peer::ADVERTISE.id()],
    );
    let found = match config.peer.advertise {
        None if listen.ip().is_unspecified() => {
            (peer::LISTEN.id(), Conflict::AdvertiseRequired { listen })
        }
        Some(advertise)
            if advertise.ip().is_unspecified()
                || is_link_local(advertise.ip())
                || advertise.port() == 0 =>
        {
            (
                peer::ADVERTISE.id(),
                Conflict::AdvertiseUnusable { advertise },
            )
        }
        _ => return Vec::new(),
    };
    vec![Found {
        key: found.0,
        compared,
        conflict: found.1,
    }]
}

fn seeds(config: &Config) -> Vec<Found> {
    let listen = config.peer.listen;
    let compared = vec![peer::LISTEN.id(), peer::SEEDS.id()];
    // Names are not resolved here: what they stand for may change, and a check should not need the network.
    let beyond = config.peer.seeds.iter().find(|seed| {
        seed.socket_address()
            .is_some_and(|address| !address.ip().is_loopback())
    });
    match beyond {
        Some(seed) if listen.ip().is_loopback() => {
            let conflict = Conflict::SeedBeyondLoopback {
                seed: seed.to_string(),
                listen,
            };
            vec![Found {
                key: peer::SEEDS.id(),
                compared,
                conflict,
            }]
        }
        _ => Vec::new(),
    }
}

fn secret(config: &Config, is_given: bool) -> Vec<Found> {
    if is_given || config.peer.insecure {
        return Vec::new();
    }
    let listen = (peer::LISTEN.id(), config.peer.listen);
    let advertise = config
        .peer
        .advertise
        .map(|address| (peer::ADVERTISE.id(), address));
    let exposed = [Some(listen), advertise]
        .into_iter()
        .flatten()
        .find(|(_, a)| !a.ip().is_loopback());
    let found = exposed.map(|(key, address)| Found {
        key,
        compared: vec![key],
        conflict: Conflict::SecretRequired { address },
    });
    found.into_iter().collect()
}

fn certificate(config: &Config) -> Vec<Found> {
    let (peer, proxy) = (&config.peer, &config.proxy);
    let for_peers = [
        (peer::TLS_CERT.id(), peer.tls_cert.is_some()),
        (peer::TLS_KEY.id(), peer.tls_key.is_some()),
        (peer::TLS_CA.id(), peer.tls_ca.is_some()),
    ];
    let for_clients = [
        (proxy::TLS_CERT.id(), proxy.tls_cert.is_some()),
        (proxy::TLS_KEY.id(), proxy.tls_key.is_some()),
    ];
    let all = "[peer] tls_cert, tls_key and tls_ca";
    let peers = incomplete(&for_peers, all);
    let clients = incomplete(&for_clients, "[proxy] tls_cert and tls_key");
    let for_api = [
        (api::TLS_CERT.id(), config.access.tls_cert.is_some()),
        (api::TLS_KEY.id(), config.access.tls_key.is_some()),
    ];
    let api = incomplete(&for_api, "[api] tls_cert and tls_key");
    peers.into_iter().chain(clients).chain(api).collect()
}

/// What is missing of keys that are of use only together.
fn incomplete(keys: &[(KeyId, bool)], needed: &'static str) -> Option<Found> {
    let (key, _) = keys.iter().find(|(_, is_given)| *is_given)?;
    let missing = keys.iter().filter(|(_, is_given)| !*is_given);
    let missing: Vec<String> = missing.map(|(key, _)| key.to_string()).collect();
    (!missing.is_empty()).then(|| Found {
        key: *key,
        compared: vec![*key],
        conflict: Conflict::CertificateIncomplete {
            needed,
            missing: missing.join(", "),
        },
    })
}

fn api(config: &Config, origins: &Origins) -> Vec<Found> {
    let listen = config.api.listen;
    // Tokens cross the network in plain text only if the user has named a mode that needs them.
    let is_named = origins.of_key(api::AUTH.id()) != Some(&Origin::Default);
    let takes_tokens = is_named && config.access.auth != crate::Auth::Auto;
    let secured = takes_tokens || config.access.tls_cert.is_some();
    if listen.ip().is_loopback() || config.peer.insecure || secured {
        return Vec::new();
    }
    let key = api::LISTEN.id();
    vec![Found {
        key,
        compared: vec![key],
        conflict: Conflict::ApiExposed { listen },
    }]
}

fn app(config: &Config) -> Vec<Found> {
    let otherwise = match &config.app.url {
        AppUrl::Https(_) => Some((app::URL.id(), "[app] url is an https URL")),
        _ if config.app.http2 => Some((app::HTTP2.id(), "[app] http2 is set")),
        _ => None,
    };
    if let (Some((key, otherwise)), Some(app)) = (otherwise, &config.app.advertise) {
        let app = app.clone();
        return vec![Found {
            key: app::ADVERTISE.id(),
            compared: vec![app::ADVERTISE.id(), key],
            conflict: Conflict::AppDiffers { app, otherwise },
        }];
    }
    let advertised = config.peer.advertised(config.peer.listen).ip();
    let is_usable = !advertised.is_unspecified() && !is_link_local(advertised);
    let app = config
        .app
        .advertise
        .as_ref()
        .filter(|app| app.is_loopback());
    let Some(app) = app.filter(|_| is_usable && !advertised.is_loopback()) else {
        return Vec::new();
    };
    vec![Found {
        key: app::ADVERTISE.id(),
        compared: vec![app::ADVERTISE.id(), peer::LISTEN.id(), peer::ADVERTISE.id()],
        conflict: Conflict::AppUnreachable { app: app.clone() },
    }]
}
