//! Cross-checks and repairs each node's internal tables, on all nodes concurrently, one range at a
//! time.

use bytes::Bytes;

use super::{Repair, Run};
use crate::storage::repair::{Mend, Mended};
use crate::verify::indexes::Place;
use crate::verify::message::KEYS_MAX;
use crate::verify::{Answer, Fault, FaultKind, Request};

/// The maximum number of passes when repairing, because one fault may hide another.
const PASSES: usize = 4;
/// The maximum number of attempts at a digest computation that another one keeps cancelling.
const SUMS_MAX: usize = 3;
/// Digest computation steps per request.
const SUM_STEPS: usize = 4;

impl Run {
    /// Checks the tables of all participating nodes, and repairs them if requested.
    pub(super) async fn check_tables(&mut self) {
        let apply = matches!(self.options.repair, Repair::Apply | Repair::ApplyPartly);
        let mut nodes = self.participants();
        for _ in 0..if apply { PASSES } else { 1 } {
            // The report keeps the findings of the last pass.
            nodes = self.pass(nodes, apply).await;
            if nodes.is_empty() {
                break;
            }
        }
        self.sum(apply).await;
    }

    /// Makes one pass over the nodes' tables. Returns the nodes on which something was repaired.
    async fn pass(&mut self, nodes: Vec<usize>, apply: bool) -> Vec<usize> {
        let mut places: Vec<Option<Place>> = vec![None; self.clients.len()];
        for node in nodes {
            let report = &mut self.report.nodes[node];
            report.faults.clear();
            (report.faulty, report.rows) = (0, 0);
            places[node] = Some(Place::default());
        }
        let mut repaired = Vec::new();
        loop {
            let next = places.iter_mut().enumerate();
            let requests = next.filter_map(|(node, place)| {
                let from = place.take()?;
                Some((node, Request::Check { from }))
            });
            let requests: Vec<_> = requests.collect();
            if requests.is_empty() {
                return repaired;
            }
            if self.is_over() {
                self.report.complete = false;
                return repaired;
            }
            for (node, response) in self.request(requests).await {
                let Answer::Checked { rows, faults, next } = response else {
                    self.drop_for_bad_response(node);
                    continue;
                };
                let report = &mut self.report.nodes[node];
                report.rows = report.rows.saturating_add(rows);
                report.record(&faults);
                if apply && self.repair_faults(node, &faults).await && !repaired.contains(&node) {
                    repaired.push(node);
                }
                places[node] = next;
            }
        }
    }

    /// Repairs faults. Returns whether any of them has a remedy.
    async fn repair_faults(&mut self, node: usize, faults: &[Fault]) -> bool {
        let work: Vec<Mend> = faults.iter().filter_map(Fault::remedy).collect();
        for work in work.chunks(KEYS_MAX) {
            let mut work = work.to_vec();
            while !work.is_empty() && !self.is_over() {
                let request = Request::Mend { work: work.clone() };
                let mut outcomes = Vec::new();
                for (node, response) in self.request(vec![(node, request)]).await {
                    match response {
                        Answer::Mended(received) => outcomes = received,
                        _ => self.drop_for_bad_response(node),
                    }
                }
                let done = outcomes.iter().filter(|one| **one == Mended::Done);
                let done = u64::try_from(done.count()).unwrap_or(u64::MAX);
                self.report.nodes[node].mended += done;
                let left = work.into_iter().zip(outcomes);
                let left = left.filter(|(_, outcome)| *outcome == Mended::More);
                work = left.map(|(step, _)| step).collect();
            }
        }
        !work.is_empty()
    }

    /// Recomputes each node's digest from its documents and compares it with the stored one.
    async fn sum(&mut self, settle: bool) {
        let mut random = [0; 8];
        // Any id works if this fails: concurrent computations interfere with each other regardless.
        let _ = getrandom::fill(&mut random);
        let id = u64::from_be_bytes(random);
        // Pairs of node and attempts so far. A cancelled computation is started again.
        let participants = self.participants().into_iter();
        let mut begin: Vec<(usize, usize)> = participants.map(|node| (node, 0)).collect();
        let mut clear_flushed: Vec<(usize, usize)> = Vec::new();
        while !(begin.is_empty() && clear_flushed.is_empty()) {
            if self.is_over() {
                self.report.complete = false;
                return;
            }
            let steps = |begins: bool| -> Vec<Mend> {
                let step = |step| Mend::Sum {
                    id,
                    begin: begins && step == 0,
                    settle,
                };
                (0..SUM_STEPS).map(step).collect()
            };
            let begun = begin.drain(..).map(|(node, tries)| (node, tries + 1, true));
            let more = clear_flushed
                .drain(..)
                .map(|(node, tries)| (node, tries, false));
            let asked: Vec<(usize, usize, bool)> = begun.chain(more).collect();
            let requests = asked.iter().map(|(node, _, begins)| {
                let work = steps(*begins);
                (*node, Request::Mend { work })
            });
            for (node, response) in self.request(requests.collect()).await {
                let Answer::Mended(outcomes) = response else {
                    self.drop_for_bad_response(node);
                    continue;
                };
                let tries = asked.iter().find(|(asked, ..)| *asked == node);
                let tries = tries.map_or(SUMS_MAX, |(_, tries, _)| *tries);
                match outcomes.into_iter().find(|one| *one != Mended::More) {
                    None => clear_flushed.push((node, tries)),
                    Some(Mended::Lost) if tries < SUMS_MAX => begin.push((node, tries)),
                    Some(end) => self.summed(node, end, settle),
                }
            }
        }
    }

    fn summed(&mut self, node: usize, end: Mended, settle: bool) {
        let report = &mut self.report.nodes[node];
        match end {
            Mended::Done => report.digest_right = Some(true),
            Mended::WasWrong if settle => {
                report.digest_right = Some(true);
                report.mended += 1;
            }
            Mended::WasWrong => report.record(&[Fault {
                kind: FaultKind::Digest,
                key: Bytes::new(),
                dot: None,
                position: 0,
            }]),
            // Every attempt was cancelled by another computation or a failed commit.
            Mended::Lost | Mended::Changed | Mended::More => self.report.complete = false,
        }
    }
}
