//! Reports on certificates and the maintenance mode, and follows the shared file that replaces the error page.

use basic_agent_rollout::files::FileId;

use super::Context;
use crate::api::{self, Features};
use crate::tasks::Tasks;

const ERROR_PAGE: &str = "agent/error.html";
/// The page is copied for every failed request.
const PAGE_BYTES_MAX: usize = 64 << 10;

pub(super) fn start(context: &Context<'_>, tasks: &mut Tasks, features: &mut Features) {
    let site = context.site;
    let (certificates, maintenance) = (site.certificates.clone(), site.maintenance.clone());
    features.monitored.push(certificates.clone());
    features.monitored.push(maintenance.clone());
    let routes = api::https::routes(certificates, maintenance, context.audit.clone());
    features.routes.push(routes);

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

fn template(content: &[u8]) -> Result<String, String> {
    if content.len() > PAGE_BYTES_MAX {
        return Err(format!(
            "the error page is larger than {} KiB",
            PAGE_BYTES_MAX >> 10
        ));
    }
    String::from_utf8(content.to_vec()).map_err(|_| "the error page is not UTF-8".to_owned())
}
