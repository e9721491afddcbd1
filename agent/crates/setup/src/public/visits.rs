//! Requests each site as a visitor would, before a set-up and after it. Everything here blocks.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};
use std::{fmt, io};

use basic_agent_cluster::os::addresses;
use basic_agent_cluster::settings::observe_tls;
use basic_agent_config::Config;
use basic_agent_site::ports::transparent;
use basic_agent_site::{helper, rules};
use basic_balancer::Stream;
use basic_balancer::get::Get;
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::server::{HTTP, HTTPS};
use crate::block_on;
use crate::error::{Error, Result};

/// With this in `[app] dismiss`, the operator accepts that some responses change.
const DIFFERENCES: &str = "response-differences";
const TIMEOUT: Duration = Duration::from_secs(10);
/// The app and the certificates may need a moment after the agent is ready.
const SETTLE_MAX: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// A request for a site's front page, and what it got before the set-up.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Visit {
    address: SocketAddr,
    name: String,
    before: Response,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Response {
    /// `None` if the server has ended the connection instead, as it may without a client's certificate.
    status: Option<u16>,
    /// A hash of the server's certificate. `None` without TLS.
    certificate: Option<String>,
}

/// Visits the web ports of the `planned` settings by each of the site's names. What does not work now is left out.
pub(super) fn survey(planned: &Config) -> Result<Vec<Visit>> {
    let Some(own) = visited_address(planned) else {
        return Ok(Vec::new());
    };
    let public = &planned.public;
    let is_web = |port: &u16| {
        [&public.ports[..], &public.web_ports, &[HTTP, HTTPS]]
            .concat()
            .contains(port)
    };
    let mut names = BTreeSet::from_iter(public.names.iter().cloned());
    names.extend(names.is_empty().then(|| own.to_string()));
    let mut visits = Vec::new();
    for port in planned.public_ports().into_iter().filter(is_web) {
        let address = SocketAddr::from((own, port));
        for name in &names {
            let plain = (port != HTTPS)
                .then(|| request(address, name, false))
                .transpose()?
                .and_then(io::Result::ok);
            let mut found = plain.filter(|response| response.status.is_some());
            // A port with TLS rejects a plain request, or ends its connection.
            if port != HTTP
                && found
                    .as_ref()
                    .is_none_or(|response| matches!(response.status, Some(400 | 301 | 302)))
            {
                found = request(address, name, true)?.ok().or(found);
            }
            let works = |response: &Response| {
                response
                    .status
                    .is_none_or(|status| status < 500 && status != 429)
            };
            visits.extend(found.filter(works).map(|before| Visit {
                address,
                name: name.clone(),
                before,
            }));
        }
    }
    Ok(visits)
}

/// Says so if the site has a web server, and none of its names works. A firewall's limits may shut this host out too.
pub(crate) fn outage(settings: &Config) -> Result<Option<String>> {
    let public = &settings.public;
    let can_tell = public.server.is_some()
        && !public.names.is_empty()
        && public.limited.is_empty()
        && visited_address(settings).is_some();
    let is_down = can_tell && survey(settings)?.is_empty();
    Ok(is_down.then(|| "the web server serves none of the site's names".to_owned()))
}

/// `None` if no visits are to be made.
fn visited_address(settings: &Config) -> Option<std::net::Ipv4Addr> {
    let own = addresses::outward(settings.peer.advertised(settings.peer.listen).ip());
    own.filter(|_| !settings.dismiss.iter().any(|entry| entry == DIFFERENCES))
}

/// Fails if a status or a certificate differs from that before.
pub(crate) fn compare(visits: &[Visit]) -> Result<()> {
    let began = Instant::now();
    for Visit {
        address,
        name,
        before,
    } in visits
    {
        loop {
            let difference = match request(*address, name, before.certificate.is_some())? {
                Ok(now) if now.certificate != before.certificate => {
                    "presents another certificate than before".to_owned()
                }
                Ok(now) if now == *before => break,
                Ok(now) => format!("gives {now}, and gave {before} before"),
                Err(error) => format!("fails ({error}), and gave {before} before"),
            };
            if began.elapsed() > SETTLE_MAX {
                return Err(Error::Failed(format!(
                    "the front page of {name} at port {} {difference}\n  next: see `journalctl -u basic-agent`. If the difference is harmless, add {DIFFERENCES} to [app] dismiss",
                    address.port()
                )));
            }
            std::thread::sleep(RETRY_INTERVAL);
        }
    }
    visits.first().map_or(Ok(()), Visit::require_foreign_path)
}

impl Visit {
    /// Fails if the request hangs when it comes from a foreign address. Only such a one uses the marks and the routes that
    /// visitors need. Any response will do, and so does a refusal, because the server may admit only some addresses.
    fn require_foreign_path(&self) -> Result<()> {
        let strangers = transparent::foreign_addresses(self.address.ip())
            .map_err(|error| Error::Failed(format!("cannot read the host's routes: {error}")))?;
        strangers
            .into_iter()
            .try_for_each(|stranger| self.require_path_from(stranger))
    }

    fn require_path_from(&self, stranger: IpAddr) -> Result<()> {
        let connecting = transparent::visit(stranger, self.address);
        match request_over(connecting, &self.name, self.before.certificate.is_some())? {
            Err(error) if error.kind() == io::ErrorKind::TimedOut => Err(Error::Failed(format!(
                "port {} responds to this host, but not to a visitor from another address, such as {stranger}{}\n  next: {}",
                self.address.port(),
                suspects(self.address.port()),
                transparent::PATH_ADVICE
            ))),
            _ => Ok(()),
        }
    }
}

/// A line for each rule of the host that may be in a visitor's way.
pub(crate) fn suspects(port: u16) -> String {
    let listing = || {
        let routing = rules::earlier_routing_rules()?.into_iter();
        let routing =
            routing.map(|rule| format!("the routing rule `{rule}` comes before the agent's"));
        let chains = helper::firewall()?
            .chains_against_loopback(port)
            .into_iter();
        let chains =
            chains.map(|chain| format!("the firewall's chain {chain} may drop its packets on lo"));
        io::Result::Ok(Vec::from_iter(routing.chain(chains)))
    };
    let causes = listing()
        .unwrap_or_else(|error| vec![format!("the host's rules cannot be listed: {error}")]);
    causes
        .iter()
        .map(|cause| format!("\n  cause: {cause}"))
        .collect()
}

/// The inner error is that of the connection or of its handshake.
fn request(address: SocketAddr, name: &str, has_tls: bool) -> Result<io::Result<Response>> {
    request_over(TcpStream::connect(address), name, has_tls)
}

fn request_over(
    connecting: impl Future<Output = io::Result<TcpStream>>,
    name: &str,
    has_tls: bool,
) -> Result<io::Result<Response>> {
    let requesting = async {
        let stream = connecting.await?;
        let (stream, certificate) = if has_tls {
            let (stream, certificate) = observe_tls(stream, name).await?;
            (stream, Some(blake3::hash(&certificate).to_string()))
        } else {
            (Box::new(stream) as Box<dyn Stream>, None)
        };
        let request = Get::new(name, "/", "basic-agent").map_err(io::Error::other)?;
        let head = request.head(stream).await;
        let status = head.ok().map(|head| head.status().as_u16());
        Ok(Response {
            status,
            certificate,
        })
    };
    block_on(async { timeout(TIMEOUT, requesting).await? })
}

impl fmt::Display for Response {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.status {
            Some(status) => write!(f, "the status {status}"),
            None => f.write_str("no response"),
        }
    }
}
