//! Reports a load balancer that is missing from `[proxy] trusted`.

use std::fmt;
use std::time::Instant;

use basic_agent_config::Loaded;
use basic_agent_types::finding::{Finding, Kind};
use basic_balancer::UntrustedForwarder;
use tokio::sync::watch;

use crate::instrumentation::{Encoder, Monitored};

/// The source of that finding.
#[derive(Debug)]
pub struct Forwarding {
    node: String,
    forwarder: UntrustedForwarder,
    settings: watch::Receiver<Loaded>,
}

impl Forwarding {
    /// For the proxy of the node with this id.
    pub fn new(
        node: &str,
        forwarder: UntrustedForwarder,
        settings: watch::Receiver<Loaded>,
    ) -> Self {
        Self {
            node: node.to_owned(),
            forwarder,
            settings,
        }
    }
}

impl Monitored for Forwarding {
    fn findings(&self) -> Vec<Finding> {
        let address = self
            .forwarder
            .address(Instant::now())
            .map(|address| address.to_string());
        let is_reported =
            |address: &String| !self.settings.borrow().config.dismiss.contains(address);
        let finding = |address: String| {
            Finding::warning(Kind::ProxyUntrusted, format!("the app takes {address} for all of its clients"))
                .about(&self.node)
                .cause("that address is not trusted, so the proxy replaces the client's address and scheme that it forwards")
                .evidence("it keeps sending X-Forwarded-For")
                .next(format!(
                    "if it is your load balancer, add it to [proxy] trusted and restart the agent; otherwise add {address:?} to [app] dismiss"
                ))
        };
        Vec::from_iter(address.filter(is_reported).map(finding))
    }

    fn metrics(&self, _: &mut Encoder<'_>) -> fmt::Result {
        Ok(())
    }
}
