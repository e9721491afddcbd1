//! nginx or HAProxy with one instance per backend, as on separate hosts.
//!
//! The first instance takes the load. It balances over its own backend, in plain HTTP, and the
//! other instances, over TLS 1.3 with keep-alive. The cipher is OpenSSL's default, AES-256-GCM.
//! Certificates are not verified, which would affect only the handshakes.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::Context;
use basic_tests::harness::layout::NodeLayout;

use crate::peers::{Program, haproxy, nginx};
use crate::service::Contestant;
use crate::workspace::Workspace;

/// What an instance does besides forwarding to its own backend.
#[derive(Clone, Copy)]
pub(super) enum Role<'a> {
    /// Also balances over these instances.
    Front(&'a [SocketAddr]),
    /// Terminates TLS with the certificate and key in this PEM file.
    Remote(&'a Path),
}

/// Starts all instances, and returns each with its address. The front instance comes first.
pub(crate) fn start(
    program: Program,
    workspace: &Workspace,
    backends: &[SocketAddr],
    workers: Option<u16>,
) -> anyhow::Result<Vec<(Contestant, SocketAddr)>> {
    let name = format!("{}-tls", program.name());
    let layout = workspace.layout(&name, backends.len().try_into()?)?;
    let pair = rcgen::generate_simple_self_signed(["localhost".to_owned()])?;
    let pem = layout.directory().join("certificate.pem");
    std::fs::write(&pem, pair.cert.pem() + &pair.signing_key.serialize_pem())?;
    let remotes: Vec<_> = layout.iter().skip(1).map(|node| node.proxy()).collect();
    let start = |(node, backend): (NodeLayout, &SocketAddr)| {
        let role = match node.number() {
            1 => Role::Front(&remotes),
            _ => Role::Remote(&pem),
        };
        let instance = match program {
            Program::Nginx => nginx::start_tls(&node, *backend, role, workers),
            _ => haproxy::start_tls(&node, *backend, role, workers),
        };
        Ok((instance.context(name.clone())?, node.proxy()))
    };
    layout.iter().zip(backends).map(start).collect()
}
