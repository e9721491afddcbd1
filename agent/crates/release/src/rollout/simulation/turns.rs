//! A model of one node's turn. The declaration and the question to the others are a tick apart, so they can cross.

use std::time::Instant;

use basic_agent_app::turn::Cover;

use super::host::{Caller, Others};
use crate::rollout::cover;
use crate::rollout::protocol::Step;
use crate::rollout::turns::LOAN_MAX;

#[derive(Debug, Default)]
pub(super) struct Turn {
    is_declared: bool,
    /// The coordinator that has it, and when that ends.
    loan: Option<(usize, Instant)>,
}

impl Turn {
    pub(super) fn is_declared(&self) -> bool {
        self.is_declared
    }

    pub(super) fn is_lent(&self) -> bool {
        self.loan.is_some()
    }

    /// Whether a request can be taken up now.
    pub(super) fn admits(&self, caller: &Caller, step: Step) -> bool {
        self.loan.is_none() || caller.is_settings && step != Step::Withdraw
    }

    pub(super) fn ask(
        &mut self,
        is_serving: bool,
        is_urgent: bool,
        others: &Others,
    ) -> Option<Cover> {
        if self.is_lent() {
            return None;
        } else if is_serving && !self.is_declared {
            self.is_declared = others.may_ask || is_urgent;
            return None;
        }
        let cover = cover::decide(&others.presences, is_serving && !is_urgent);
        self.is_declared &= cover.is_some();
        cover
    }

    pub(super) fn end_work(&mut self) {
        self.is_declared &= self.is_lent();
    }

    pub(super) fn lend(&mut self, caller: &Caller, now: Instant) {
        self.loan = Some((caller.coordinator, now + LOAN_MAX));
    }

    pub(super) fn end_loan(&mut self, caller: &Caller) {
        self.loan
            .take_if(|(holder, _)| *holder == caller.coordinator);
    }

    pub(super) fn expire(&mut self, now: Instant) {
        self.loan.take_if(|(_, end)| *end <= now);
    }
}
