//! Reports on certificates and the maintenance mode, and follows the shared file that replaces the error page and the
//! routes to which the proxy responds itself. It also forwards the ports of the stores, which the app needs when it starts.

use basic_agent_api::{self as api, Features};
use basic_agent_cluster::routing::forwarding::Forwarding;
use basic_agent_cluster::tasks::Tasks;
use basic_agent_types::files::FileId;
use std::collections::BTreeMap;
use std::sync::Arc;

use basic_agent_config::Loaded;
use basic_agent_observe::monitor::Monitor;
use basic_balancer::JsonSource;

use super::Context;

const ERROR_PAGE: &str = "agent/error.html";
/// The page is copied for every failed request.
const PAGE_BYTES_MAX: usize = 64 << 10;

pub(super) fn start(context: &Context<'_>, tasks: &mut Tasks, features: &mut Features) {
    let node = &context.settings.node;
    if !node.is_witness() && !node.is_dormant() {
        tasks.spawn("stores", context.forwarder.clone().serve_stores());
    }
    let site = context.site;
    let (certificates, maintenance) = (site.certificates.clone(), site.maintenance.clone());
    features.monitored.push(certificates.clone());
    features.monitored.push(maintenance.clone());
    features.monitored.push(context.budget.clone());
    features.monitored.push(Arc::new(Forwarding::new(
        context.core.cluster.identity().id.as_str(),
        context.untrusted_forwarder.clone(),
        context.reloader.loaded(),
    )));
    if let Some(acme) = certificates.acme() {
        let reloader = context.reloader.clone();
        acme.serve_checks(Arc::new(move || {
            reloader
                .restart_required_by_file()
                .map_err(|errors| errors.one_line())
        }));
    }
    let routes = api::https::routes(certificates, maintenance, context.audit.clone());
    features.routes.push(routes);
    follow_responses(context, tasks);

    let id: FileId = ERROR_PAGE.parse().expect("a valid file name");
    context
        .files
        .veto(id.clone(), |content| template(content).map(drop));
    let (mut follower, page) = (
        context.files.follow(id, "error page"),
        site.error_page.clone(),
    );
    tasks.spawn("error page", async move {
        loop {
            let released = follower.next().await;
            let checked = released.map(|it| template(&it.content)).transpose();
            // An empty file stands for none.
            let outcome = checked.map(|text| page.set_template(text.filter(|it| !it.is_empty())));
            follower.report(outcome).await;
        }
    });
}

fn follow_responses(context: &Context<'_>, tasks: &mut Tasks) {
    let mut settings = context.reloader.loaded();
    let monitor = context.monitor.clone();
    let responses = context.site.own_responses.clone();
    responses.set(sources(&settings.borrow_and_update(), &monitor));
    tasks.spawn("own responses", async move {
        while settings.changed().await.is_ok() {
            responses.set(sources(&settings.borrow_and_update(), &monitor));
        }
        std::future::pending::<()>().await;
    });
}

fn sources(loaded: &Loaded, monitor: &Monitor) -> BTreeMap<String, JsonSource> {
    let mut sources = BTreeMap::new();
    for (path, route) in &loaded.config.routes {
        let Some(response) = route.respond else {
            continue;
        };
        let monitor = monitor.clone();
        let source: JsonSource = Arc::new(move || monitor.jobfirst_document(response));
        sources.insert(path.clone(), source);
    }
    sources
}

fn template(content: &[u8]) -> Result<String, String> {
    if content.len() > PAGE_BYTES_MAX {
        return Err(format!(
            "the error page is larger than {} KiB",
            PAGE_BYTES_MAX >> 10
        ));
    }
    String::from_utf8(content.to_vec()).map_err(|_| "the error page is not UTF-8".to_owned())
}
