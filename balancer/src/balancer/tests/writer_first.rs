//! The preference for the writer, with clients that wait for each response, in simulated time.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

/// The milliseconds that a page takes on each server. n0 is the writer.
type Page = [u64; 3];
const QUERIES: Page = [11, 90, 90];
const STATIC: Page = [1, 1, 1];

struct Site {
    proxies: Vec<Balancer>,
    now: Instant,
    random: StdRng,
    /// When each worker of each server is free.
    workers: [Vec<Instant>; 3],
    /// Each request draws one of these.
    pages: Vec<Page>,
    /// The percentage of the writer's requests that fail at once, and their status.
    errors: (u32, u16),
    stay: Option<EndpointId>,
    spread: Option<Spread>,
}

#[derive(Debug, Default)]
struct Run {
    shares: [f64; 3],
    mean_ms: f64,
    per_second: f64,
}

impl Site {
    fn new(proxies: usize, workers: usize, pages: &[Page]) -> Self {
        let now = Instant::now();
        let site = Self {
            proxies: (0..proxies).map(|_| balancer(&[ACCEPTING; 3])).collect(),
            now,
            random: StdRng::seed_from_u64(7),
            workers: [(); 3].map(|()| vec![now; workers]),
            pages: pages.to_vec(),
            errors: (0, 500),
            stay: None,
            spread: None,
        };
        site.set_writer(Some("n0"));
        site
    }

    /// One proxy that has learnt that the writer is faster.
    fn preferring() -> Self {
        let mut site = Self::new(1, 4, &[QUERIES]);
        site.run(1, 100);
        assert!(site.run(1, 100).shares[0] > 0.97);
        site
    }

    fn set_writer(&self, id: Option<&str>) {
        for proxy in &self.proxies {
            proxy.set_preferred_writer(id.map(EndpointId::from));
        }
    }

    fn change_writers_endpoint(&self, change: impl FnOnce(&mut Endpoint)) {
        let mut all = endpoints(&[ACCEPTING; 3]);
        change(&mut all[0]);
        self.proxies[0].set_endpoints(all);
    }

    fn run(&mut self, clients: usize, requests: usize) -> Run {
        let (mut run, began, mut pending) = (Run::default(), self.now, BTreeMap::new());
        let mut sent = 0;
        loop {
            while pending.len() < clients && sent < requests {
                let proxy = self.random.random_range(0..self.proxies.len());
                let (picked, server, waited, status) = self.send(proxy);
                run.shares[server] += 1.0 / requests as f64;
                run.mean_ms += waited.as_secs_f64() * 1e3 / requests as f64;
                let outcome = Outcome::Answered { waited, status };
                pending.insert((self.now + waited, sent), (proxy, picked, outcome));
                sent += 1;
            }
            let Some(((end, _), (proxy, picked, outcome))) = pending.pop_first() else {
                run.per_second = requests as f64 / (self.now - began).as_secs_f64();
                return run;
            };
            self.now = end;
            self.proxies[proxy].record(end, &picked, outcome);
        }
    }

    fn send(&mut self, proxy: usize) -> (Picked, usize, Duration, u16) {
        let ask = Ask {
            stay: self.stay.as_ref(),
            spread: self.spread.as_ref(),
            ..ask(self.now)
        };
        let picked = self.proxies[proxy].next_attempt(ask).unwrap();
        let server: usize = picked.id().as_str()[1..].parse().unwrap();
        if server == 0 && self.random.random_range(0..100) < self.errors.0 {
            return (picked, server, Duration::from_millis(1), self.errors.1);
        }
        let page = self.pages[self.random.random_range(0..self.pages.len())];
        let work = Duration::from_millis(page[server]).mul_f64(self.random.random_range(0.8..1.2));
        let worker = self.workers[server].iter_mut().min().unwrap();
        *worker = self.now.max(*worker) + work;
        (picked, server, *worker - self.now, 200)
    }
}

#[track_caller]
fn assert_even(run: &Run, tolerance: f64) {
    let is_even = |share: &f64| (share - 1.0 / 3.0).abs() < tolerance;
    assert!(run.shares.iter().all(is_even), "{run:?}");
}

#[test]
fn at_light_load_a_page_is_about_as_fast_as_on_one_server() {
    for proxies in [1, 3] {
        let mut site = Site::new(proxies, 1, &[QUERIES]);
        site.run(1, 20 * proxies);
        let run = site.run(1, 3_000);
        assert!(run.shares[0] > 0.99 && run.mean_ms < 12.0, "{run:?}");
        assert!(run.shares[1] > 0.0 && run.shares[2] > 0.0, "{run:?}");
    }
}

#[test]
fn a_writer_with_idle_workers_keeps_concurrent_requests() {
    let run = Site::new(1, 64, &[QUERIES]).run(50, 10_000);
    assert!(run.shares[0] > 0.97, "{run:?}");
}

#[test]
fn at_saturation_the_others_add_capacity_and_round_robin_is_no_faster() {
    for page in [QUERIES, [20, 40, 40], [50, 55, 55], [50, 50, 50]] {
        for (proxies, workers, clients) in [(1, 1, 24), (3, 1, 24), (3, 4, 96)] {
            let mut site = Site::new(proxies, workers, &[page]);
            let run = site.run(clients, 10_000);
            site.set_writer(None);
            let plain = site.run(clients, 10_000);
            let one_server = workers as f64 * 1e3 / page[0] as f64;
            let case = format!("{page:?}, {proxies} proxies: {run:?} against {plain:?}");
            assert!(run.per_second > 0.99 * plain.per_second, "{case}");
            assert!(run.per_second > 1.15 * one_server, "{case}");
        }
    }
}

#[test]
fn the_writer_gets_the_requests_back_after_a_peak() {
    let mut site = Site::new(1, 1, &[QUERIES]);
    assert!(site.run(32, 2_000).shares[0] < 0.9);
    assert!(site.run(1, 100).shares[0] > 0.95);
}

#[test]
fn equally_fast_endpoints_share_the_load() {
    assert_even(&Site::new(1, 4, &[[10; 3]]).run(1, 3_000), 0.001);
    assert_even(&Site::new(3, 1, &[[10; 3]]).run(24, 9_000), 0.05);
    let pages = [STATIC, [10; 3], [10; 3], [40; 3]];
    assert_even(&Site::new(1, 4, &pages).run(1, 30_000), 0.15);
}

#[test]
fn slow_pages_of_very_different_lengths_leave_no_endpoint_idle() {
    let pages = [[300; 3], [1_000; 3], [5_000; 3]];
    assert_even(&Site::new(2, 4, &pages).run(8, 9_000), 0.2);
}

#[test]
fn a_burst_before_the_first_response_is_shared() {
    assert_even(&Site::new(1, 4, &[QUERIES]).run(90, 90), 0.001);
}

#[test]
fn a_new_endpoint_is_tried_at_once() {
    let mut site = Site::new(1, 4, &[[11, 90, 11]]);
    site.proxies[0].set_endpoints(endpoints(&[ACCEPTING; 2]));
    site.run(1, 100);
    site.proxies[0].set_endpoints(endpoints(&[ACCEPTING; 3]));
    assert!(site.run(1, 1_000).shares[2] > 0.2);
}

#[test]
fn a_writer_that_is_slower_gets_only_its_own_turns() {
    assert_even(&Site::new(1, 4, &[[90, 11, 11]]).run(1, 3_000), 0.001);
}

#[test]
fn pages_without_queries_do_not_hide_those_with_them() {
    // The proxy is on n1, so the others are a round trip away.
    let pages = [&[[3, 1, 3]; 9][..], &[[13, 90, 92]]].concat();
    let run = Site::new(1, 4, &pages).run(1, 30_000);
    assert!(run.mean_ms < 1.25 * 4.0, "{run:?}");
}

#[test]
fn long_polls_do_not_end_the_preference() {
    let pages = [&[QUERIES; 199][..], &[[30_000; 3]]].concat();
    let run = Site::new(1, 4, &pages).run(1, 30_000);
    assert!(run.shares[0] > 0.9, "{run:?}");
}

#[test]
fn open_streams_do_not_count_as_a_queue() {
    let mut site = Site::preferring();
    let writer = EndpointId::from("n0");
    let open = |_| site.proxies[0].pick_pinned(&writer);
    let _streams: Vec<_> = (0..500).map(open).collect();
    site.run(1, 1_000);
    assert!(site.run(1, 1_000).shares[0] > 0.98);
}

#[test]
fn a_writer_that_hangs_gets_only_a_few_more_requests_than_its_share() {
    for (streams, most) in [(0, 36), (500, 46)] {
        let mut site = Site::preferring();
        let open = |_| site.proxies[0].pick_pinned(&EndpointId::from("n0"));
        let _streams: Vec<_> = (0..streams).map(open).collect();
        site.run(1, 1_000);
        let send = |_| site.proxies[0].next_attempt(ask(site.now)).unwrap();
        let sent = (0..90).map(send);
        let hanging: Vec<_> = sent.filter(|it| it.id().as_str() == "n0").collect();
        assert!((30..=most).contains(&hanging.len()), "{}", hanging.len());
    }
}

#[test]
fn a_writer_that_fails_fast_attracts_no_requests() {
    for errors in [(100, 500), (20, 503), (50, 429)] {
        for page in [QUERIES, [11, 1_500, 1_500]] {
            let mut site = Site::new(1, 4, &[page]);
            assert!(site.run(1, 1_000).shares[0] > 0.95);
            site.errors = errors;
            let run = site.run(1, 1_000);
            assert!(run.shares[0] < 0.4, "{errors:?}, {page:?}: {run:?}");
        }
    }
}

#[test]
fn rare_errors_do_not_end_the_preference() {
    let mut site = Site::new(1, 4, &[[5, 20, 20]]);
    site.errors = (1, 500);
    let run = site.run(1, 10_000);
    assert!(run.shares[0] > 0.9, "{run:?}");
}

#[test]
fn endpoints_that_are_no_longer_slow_get_their_share_back() {
    let mut site = Site::preferring();
    site.pages = vec![[11; 3]];
    site.run(1, 8_000);
    assert_even(&site.run(1, 300), 0.001);
}

#[test]
fn the_preference_follows_a_new_writer_at_once() {
    let mut site = Site::preferring();
    site.pages = vec![[90, 11, 90]];
    site.set_writer(Some("n1"));
    site.run(1, 15);
    assert!(site.run(1, 100).shares[1] > 0.97);
}

#[test]
fn a_writer_that_takes_no_requests_is_not_preferred() {
    let changes: [fn(&mut Endpoint); 4] = [
        |writer| writer.admission = UNHEALTHY,
        |writer| writer.admission = Admission::Draining,
        |writer| writer.weight = 0,
        |writer| writer.id = "n3".into(),
    ];
    for change in changes {
        let site = Site::preferring();
        site.change_writers_endpoint(change);
        let picks = picks(&site.proxies[0], site.now, 60);
        assert!(
            !picks.contains_key("n0") && picks["n1"].abs_diff(picks["n2"]) <= 2,
            "{picks:?}"
        );
    }
}

#[test]
fn a_returning_writer_has_a_slow_start() {
    let mut site = Site::preferring();
    site.run(1, 1_000);
    site.change_writers_endpoint(|writer| writer.admission = UNHEALTHY);
    site.change_writers_endpoint(|_| {});
    assert!(site.run(1, 50).shares[0] < 0.3);
    site.run(1, 200);
    assert!(site.run(1, 100).shares[0] > 0.97);
}

#[test]
fn a_lower_weight_spares_the_writer() {
    let mut site = Site::preferring();
    site.change_writers_endpoint(|writer| writer.weight = 50);
    assert!((site.run(1, 100).shares[0] - 0.2).abs() < 0.001);
}

#[test]
fn a_sticky_client_stays() {
    let mut site = Site::preferring();
    site.stay = Some("n2".into());
    assert!(site.run(1, 100).shares[2] > 0.999);
}

#[test]
fn a_route_keeps_its_strategy_and_does_not_affect_the_others() {
    let mut site = Site::preferring();
    site.spread = Some(Spread::new(crate::Strategy::RoundRobin));
    site.pages = vec![STATIC];
    assert_even(&site.run(1, 300), 0.001);
    (site.spread, site.pages) = (None, vec![QUERIES]);
    assert!(site.run(1, 30).shares[0] > 0.9);
}

#[test]
fn a_strategy_a_preference_or_a_split_decides_instead() {
    let choices: [fn(&Balancer); 3] = [
        |proxy| proxy.set_strategy(crate::Strategy::LeastConnections),
        |proxy| proxy.set_preference(Preference::Zone),
        |proxy| proxy.set_split(Some(Split::default())),
    ];
    for choose in choices {
        let site = Site::preferring();
        choose(&site.proxies[0]);
        assert_eq!(site.proxies[0].preferred_writer(), None);
    }
}
