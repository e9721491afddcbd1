//! Clients stay within the budgets of memory and descriptors, and do not keep others out.

use std::sync::Arc;

use basic_balancer::{Config, Resource, ResourceBudget};

use crate::harness::http2::{END_HEADERS, END_STREAM, Frames, HEADERS, block};
use crate::harness::{Backend, TestProxy, eventually, get};

const MEMORY_MAX: usize = 2 << 20;

fn limited(backend: &Backend, budget: &Arc<ResourceBudget>) -> TestProxy {
    TestProxy::built(
        &[backend.addr],
        Config::default(),
        |_| {},
        |proxy| proxy.with_resources(Arc::clone(budget)),
    )
}

#[tokio::test]
async fn idle_clients_make_way_when_descriptors_run_out() {
    let backend = Backend::answering("ok").await;
    let budget = Arc::new(ResourceBudget::new(usize::MAX, || 32));
    let proxy = limited(&backend, &budget);
    let mut idle = Vec::new();
    for _ in 0..40 {
        idle.push(proxy.client().await);
    }
    let usage = || budget.usage(Resource::Descriptors);
    eventually("the budget is full", || usage().full_at.is_some()).await;
    assert!(usage().used <= 32, "{:?}", usage());
    // Long before the idle timeout of 75 s.
    assert_eq!(proxy.ask(&get("/")).await.status, 200);
}

#[tokio::test]
async fn unread_responses_stay_within_the_budget_and_are_released() {
    let backend = Backend::start(|mut connection| async move {
        while let Some(request) = connection.request().await {
            let length = if request.target == "/large" {
                1 << 20
            } else {
                2
            };
            connection.answer(&"x".repeat(length)).await;
        }
    })
    .await;
    let budget = Arc::new(ResourceBudget::new(MEMORY_MAX, || usize::MAX));
    let proxy = limited(&backend, &budget);
    let mut greedy = Frames::connect(proxy.addr()).await;
    let fields = [
        (":method", "GET"),
        (":scheme", "http"),
        (":path", "/large"),
        (":authority", "a"),
    ];
    for stream in (1..80).step_by(2) {
        greedy
            .send(HEADERS, END_HEADERS | END_STREAM, stream, &block(&fields))
            .await;
    }
    let usage = || budget.usage(Resource::Memory);
    let metrics = proxy.running.metrics();
    eventually("responses are refused or cut", || {
        metrics.shed.value() + metrics.responses_cut.value() > 0
    })
    .await;
    eventually("stalled responses make way", || {
        usage().used < MEMORY_MAX / 4 * 3
    })
    .await;
    assert_eq!(proxy.ask(&get("/")).await.status, 200);
    drop(greedy);
    eventually("every claim is released", || usage().used == 0).await;
}
