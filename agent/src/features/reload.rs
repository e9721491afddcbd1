//! Hot reload of the agent's own settings, from its file and from the cluster-wide one.

use basic_agent_api::{self as api, Features};
use basic_agent_cluster::settings::reload::Reloader;
use basic_agent_cluster::tasks::Tasks;
use basic_agent_config::SHARED_SETTINGS;
use basic_agent_release::files::Follower;
use basic_agent_types::files::FileId;

use super::Context;

/// Returns once the stored cluster-wide settings are in force, so that later features start with them.
pub(super) async fn start(context: &Context<'_>, tasks: &mut Tasks, features: &mut Features) {
    let reloader = context.reloader.clone();
    features
        .routes
        .push(api::settings::routes(reloader.clone()));
    features.monitored.push(reloader.clone());

    let id: FileId = SHARED_SETTINGS.parse().expect("a valid file name");
    let checker = reloader.clone();
    context.files.veto(id.clone(), move |content| {
        checker
            .check_shared(content)
            .map_err(|errors| errors.one_line())
    });
    let mut follower = context.files.follow(id, "agent settings");
    if let Some(released) = follower.next().await {
        apply(&reloader, &follower, &released.content).await;
    }
    tasks.spawn("cluster-wide settings", async move {
        let mut reloaded = reloader.loaded();
        loop {
            tokio::select! {
                released = follower.next() => {
                    let content = released.map(|released| released.content.clone());
                    apply(&reloader, &follower, &content.unwrap_or_default()).await;
                }
                Ok(()) = reloaded.changed() => report_overrides(&reloader, &follower).await,
            }
        }
    });
}

async fn apply(reloader: &Reloader, follower: &Follower, content: &[u8]) {
    let outcome = reloader.set_shared(content.to_vec()).await;
    report_overrides(reloader, follower).await;
    follower
        .report(outcome.map_err(|error| error.to_string()))
        .await;
}

async fn report_overrides(reloader: &Reloader, follower: &Follower) {
    let keys = reloader.ignored().await;
    let exception = format!("the node's own settings override {}", keys.join(", "));
    follower.set_exception((!keys.is_empty()).then_some(exception));
}
