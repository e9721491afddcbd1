//! Benchmark targets.
//!
//! Each table shows whether each goal was met. With `--check`, a missed goal, or one whose peer was
//! not measured, fails the run after all measurements finish.

use std::fmt;

use crate::peers::Program;

/// A bound on one of the agent's figures.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Goal {
    /// The key of the column.
    pub(crate) column: &'static str,
    /// The peer whose figure divides the agent's; `None` for an absolute bound.
    pub(crate) beside: Option<Program>,
    pub(crate) bound: Bound,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Bound {
    AtMost(f64),
    AtLeast(f64),
}

/// A goal and its figure, if that was measured.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Judged {
    pub(crate) goal: Goal,
    pub(crate) figure: Option<f64>,
}

impl Goal {
    pub(crate) const fn ours(column: &'static str, bound: Bound) -> Self {
        Self {
            column,
            beside: None,
            bound,
        }
    }

    pub(crate) const fn beside(program: Program, column: &'static str, bound: Bound) -> Self {
        Self {
            column,
            beside: Some(program),
            bound,
        }
    }
}

impl Judged {
    pub(crate) fn is_kept(&self) -> bool {
        self.figure.is_some_and(|figure| match self.goal.bound {
            Bound::AtMost(most) => figure <= most,
            Bound::AtLeast(least) => figure >= least,
        })
    }
}

impl fmt::Display for Judged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Goal {
            column,
            beside,
            bound,
        } = self.goal;
        let verdict = match self.figure {
            None => "not measured",
            Some(_) if self.is_kept() => "kept",
            Some(_) => "MISSED",
        };
        write!(f, "{verdict}: {column}")?;
        if let Some(program) = beside {
            write!(f, " / {}", program.name())?;
        }
        match bound {
            Bound::AtMost(most) => write!(f, " <= {most}"),
            Bound::AtLeast(least) => write!(f, " >= {least}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_threshold_is_inclusive_and_a_missing_measurement_fails_it() {
        let judged = |bound, figure| Judged {
            goal: Goal::beside(Program::Nginx, "p99_us", bound),
            figure,
        };
        let (most, least) = (Bound::AtMost(0.9), Bound::AtLeast(5.0));
        assert!(judged(most, Some(0.9)).is_kept() && judged(least, Some(5.0)).is_kept());
        assert!(!judged(most, Some(0.91)).is_kept() && !judged(least, Some(4.9)).is_kept());
        assert!(!judged(most, None).is_kept() && !judged(least, None).is_kept());
        let text = judged(most, Some(0.91)).to_string();
        assert_eq!(text, "MISSED: p99_us / nginx <= 0.9");
    }
}
