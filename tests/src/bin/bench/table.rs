//! A result table: each contestant's figures, and the agent's relative to them.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde_json::{Map, Value, json};

use crate::goals::{Goal, Judged};
use crate::peers::Program;

/// The name of the agent's row.
pub(crate) const OURS: &str = "basic-agent";

/// The result of one bench.
pub(crate) struct Table {
    /// The bench's name on the command line.
    pub(crate) bench: &'static str,
    /// A short description of the workload.
    pub(crate) work: String,
    /// The cluster size.
    pub(crate) nodes: u16,
    pub(crate) columns: &'static [Column],
    /// One row per contestant, starting with the agent.
    pub(crate) contestants: Vec<Figures>,
    /// Peers that are not installed.
    pub(crate) absent: Vec<Program>,
    pub(crate) goals: &'static [Goal],
    /// Context that a reader needs to interpret the figures.
    pub(crate) notes: Vec<String>,
}

/// A metric, with one figure per contestant.
pub(crate) struct Column {
    /// The JSON key, which includes the unit.
    pub(crate) key: &'static str,
    /// The heading, without the unit.
    pub(crate) heading: &'static str,
    pub(crate) unit: Unit,
    pub(crate) summary: Summary,
}

/// How samples are aggregated into one figure.
#[derive(Clone, Copy)]
pub(crate) enum Summary {
    /// The median of the samples under the column's key.
    Median,
    /// The median of a named series, which several columns can share.
    MedianOf(&'static str),
    /// The maximum of a named series.
    WorstOf(&'static str),
    /// The sum of the samples under the column's key.
    Sum,
    /// A quartile of a named series in which contestants alternate each round. Ratios are computed
    /// per round before their quartile is taken, so noise that slows a whole round cancels out.
    ByRound(&'static str, Quartile),
}

#[derive(Clone, Copy)]
pub(crate) enum Quartile {
    Lower = 1,
    Median = 2,
    Upper = 3,
}

/// Determines how a figure is formatted.
#[derive(Clone, Copy)]
pub(crate) enum Unit {
    Milliseconds,
    Microseconds,
    PerSecond,
    Percent,
    /// Percent with three decimals, for figures such as 99.995 %.
    PrecisePercent,
    Mebibytes,
    Count,
}

/// A contestant and its measurements.
pub(crate) struct Figures {
    pub(crate) name: String,
    pub(crate) version: String,
    /// The samples by column key or series name, in chronological order and in the column's unit.
    samples: BTreeMap<&'static str, Vec<f64>>,
    pub(crate) rounds: u16,
}

impl Figures {
    pub(crate) fn new(name: impl Into<String>, version: impl Into<String>) -> Figures {
        Figures {
            name: name.into(),
            version: version.into(),
            samples: BTreeMap::new(),
            rounds: 0,
        }
    }

    pub(crate) fn add(&mut self, series: &'static str, value: f64) {
        self.samples.entry(series).or_default().push(value);
    }

    /// Adds a round, with one measurement for each column.
    pub(crate) fn add_round(&mut self, columns: &[Column], round: &[f64]) {
        for (column, value) in columns.iter().zip(round) {
            self.add(column.key, *value);
        }
        self.rounds += 1;
    }

    fn figures(&self, columns: &[Column]) -> Vec<Option<f64>> {
        columns.iter().map(|column| column.figure(self)).collect()
    }
}

impl Column {
    /// The name of the series that holds the column's samples.
    fn series(&self) -> &'static str {
        match self.summary {
            Summary::Median | Summary::Sum => self.key,
            Summary::MedianOf(series) | Summary::WorstOf(series) | Summary::ByRound(series, _) => {
                series
            }
        }
    }

    fn figure(&self, figures: &Figures) -> Option<f64> {
        let samples = figures.samples.get(self.series())?;
        match self.summary {
            Summary::Median | Summary::MedianOf(_) => quartile(samples.clone(), Quartile::Median),
            Summary::WorstOf(_) => samples.iter().copied().max_by(f64::total_cmp),
            Summary::Sum => (!samples.is_empty()).then(|| samples.iter().sum()),
            Summary::ByRound(_, which) => quartile(samples.clone(), which),
        }
    }

    fn ratio(&self, ours: &Figures, theirs: &Figures) -> Option<f64> {
        let Summary::ByRound(series, which) = self.summary else {
            return divided(self.figure(ours)?, self.figure(theirs)?);
        };
        let rounds = ours.samples.get(series)?.iter();
        let rounds = rounds.zip(theirs.samples.get(series)?);
        let ratios = rounds.filter_map(|(ours, theirs)| divided(*ours, *theirs));
        quartile(ratios.collect(), which)
    }
}

impl Table {
    /// Each contestant's name and figures.
    fn rows(&self) -> Vec<(String, Vec<Option<f64>>)> {
        let measured = self.contestants.iter();
        let rows = measured.map(|c| (c.name.clone(), c.figures(self.columns)));
        rows.collect()
    }

    fn ratios(&self) -> Vec<(String, Vec<Option<f64>>)> {
        let contestants = self.contestants.iter();
        let Some(ours) = contestants.clone().find(|c| c.name == OURS) else {
            return Vec::new();
        };
        let theirs = contestants.filter(|c| c.name != OURS);
        theirs
            .map(|theirs| {
                let columns = self.columns.iter();
                let ratios = columns.map(|column| column.ratio(ours, theirs));
                (theirs.name.clone(), ratios.collect())
            })
            .collect()
    }

    /// Evaluates the goals. Returns none if the agent was not measured.
    pub(crate) fn judged(&self) -> Vec<Judged> {
        let contestants = &self.contestants;
        let Some(ours) = contestants.iter().find(|c| c.name == OURS) else {
            return Vec::new();
        };
        let figure = |goal: &Goal| {
            let column = self.columns.iter().find(|c| c.key == goal.column)?;
            match goal.beside {
                None => column.figure(ours),
                Some(program) => {
                    let theirs = contestants.iter().find(|c| c.name == program.name())?;
                    column.ratio(ours, theirs)
                }
            }
        };
        let goals = self.goals.iter();
        let judged = goals.map(|goal| Judged {
            goal: *goal,
            figure: figure(goal),
        });
        judged.collect()
    }

    /// The table as JSON, including every sample.
    pub(crate) fn to_json(&self) -> Value {
        let keyed = |values: &[Option<f64>]| {
            let keys = self.columns.iter().map(|column| column.key.to_owned());
            keys.zip(values.iter().map(|value| json!(value)))
                .collect::<Map<_, _>>()
        };
        let contestants = self.contestants.iter().map(|contestant| {
            json!({
                "name": contestant.name,
                "version": contestant.version,
                "figures": keyed(&contestant.figures(self.columns)),
                "samples": contestant.samples,
                "rounds": contestant.rounds,
            })
        });
        let ratios = self.ratios();
        let ratios = ratios
            .iter()
            .map(|(name, ratio)| (name.clone(), keyed(ratio).into()));
        let judged = self.judged();
        let goals = judged
            .iter()
            .map(|judged| json!({"goal": judged.to_string(), "kept": judged.is_kept()}));
        let absent = self
            .absent
            .iter()
            .map(|program| json!({"name": program.name(), "install": program.advice()}));
        json!({
            "bench": self.bench,
            "work": self.work,
            "nodes": self.nodes,
            "contestants": contestants.collect::<Vec<_>>(),
            "ours_divided_by": ratios.collect::<Map<_, _>>(),
            "not_installed": absent.collect::<Vec<_>>(),
            "goals": goals.collect::<Vec<_>>(),
            "notes": self.notes,
        })
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "\n{}: {}\n", self.bench, self.work)?;
        let mut lines = vec![
            std::iter::once(String::new())
                .chain(self.columns.iter().map(|column| column.heading.to_owned()))
                .collect::<Vec<_>>(),
        ];
        for (name, figures) in self.rows() {
            let cells = self
                .columns
                .iter()
                .zip(figures)
                .map(|(column, figure)| match figure {
                    Some(figure) => column.unit.written(figure),
                    None => "-".to_owned(),
                });
            lines.push(std::iter::once(name).chain(cells).collect());
        }
        for (name, ratio) in self.ratios() {
            let cells = ratio.into_iter().map(|ratio| match ratio {
                Some(ratio) => format!("{ratio:.2}"),
                None => "-".to_owned(),
            });
            lines.push(
                std::iter::once(format!("ours / {name}"))
                    .chain(cells)
                    .collect(),
            );
        }
        write_aligned(f, &lines)?;
        writeln!(f)?;
        for contestant in &self.contestants {
            let rounds = match contestant.rounds {
                1 => "1 round".to_owned(),
                count => format!("{count} rounds"),
            };
            writeln!(f, "{} {}: {rounds}", contestant.name, contestant.version)?;
        }
        for program in &self.absent {
            writeln!(
                f,
                "{} is not installed: {}",
                program.name(),
                program.advice()
            )?;
        }
        for judged in self.judged() {
            writeln!(f, "{judged}")?;
        }
        self.notes.iter().try_for_each(|note| writeln!(f, "{note}"))
    }
}

impl Unit {
    fn written(self, figure: f64) -> String {
        let decimals = match figure {
            figure if figure < 10.0 => 2,
            figure if figure < 100.0 => 1,
            _ => 0,
        };
        match self {
            Unit::Milliseconds => format!("{figure:.decimals$} ms"),
            Unit::Microseconds => format!("{figure:.decimals$} µs"),
            Unit::PerSecond => format!("{figure:.0} /s"),
            Unit::Percent => format!("{figure:.decimals$} %"),
            Unit::PrecisePercent => format!("{figure:.3} %"),
            Unit::Mebibytes => format!("{figure:.1} MiB"),
            Unit::Count => format!("{figure:.0}"),
        }
    }
}

pub(crate) fn milliseconds(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

pub(crate) fn microseconds(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e6
}

fn divided(ours: f64, theirs: f64) -> Option<f64> {
    (theirs > 0.0).then(|| ours / theirs)
}

/// Interpolates linearly between samples, so the median of two is their mean.
fn quartile(mut values: Vec<f64>, which: Quartile) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    let quarters = which as usize * values.len().checked_sub(1)?;
    let below = *values.get(quarters / 4)?;
    let above = *values.get(quarters.div_ceil(4))?;
    Some(below + (above - below) * (quarters % 4) as f64 / 4.0)
}

/// Writes aligned columns: the first left-aligned, the others right-aligned.
pub(crate) fn write_aligned(f: &mut fmt::Formatter<'_>, lines: &[Vec<String>]) -> fmt::Result {
    let width = |column: usize| {
        let cells = lines.iter().filter_map(|line| line.get(column));
        cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
    };
    for line in lines {
        let mut text = String::new();
        for (column, cell) in line.iter().enumerate() {
            let width = width(column);
            text.push_str(&match column {
                0 => format!("  {cell:<width$}"),
                _ => format!("  {cell:>width$}"),
            });
        }
        writeln!(f, "{}", text.trim_end())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::goals::Bound;

    const COLUMNS: &[Column] = &[
        Column {
            key: "p50_ms",
            heading: "p50",
            unit: Unit::Milliseconds,
            summary: Summary::Median,
        },
        Column {
            key: "requests_per_second",
            heading: "requests",
            unit: Unit::PerSecond,
            summary: Summary::Median,
        },
    ];

    const GOALS: &[Goal] = &[
        Goal::ours("p50_ms", Bound::AtMost(1.5)),
        Goal::beside(Program::Nginx, "requests_per_second", Bound::AtLeast(2.0)),
        Goal::beside(Program::Haproxy, "p50_ms", Bound::AtMost(1.0)),
    ];

    fn table() -> Table {
        let contestant = |name: &str, rounds: &[[f64; 2]]| {
            let mut figures = Figures::new(name, "1.0");
            for round in rounds {
                figures.add_round(COLUMNS, round);
            }
            figures
        };
        Table {
            bench: "proxy",
            work: "some work".to_owned(),
            nodes: 3,
            columns: COLUMNS,
            contestants: vec![
                contestant(OURS, &[[1.0, 300.0], [2.0, 100.0], [9.0, 200.0]]),
                contestant("nginx", &[[3.0, 100.0], [5.0, 100.0]]),
            ],
            absent: vec![Program::Haproxy],
            goals: GOALS,
            notes: vec!["a note".to_owned()],
        }
    }

    #[test]
    fn medians_and_ratios_are_written_in_aligned_columns() {
        let text = table().to_string();
        let expected = "
proxy: some work

                    p50  requests
  basic-agent   2.00 ms    200 /s
  nginx         4.00 ms    100 /s
  ours / nginx     0.50      2.00

basic-agent 1.0: 3 rounds
nginx 1.0: 2 rounds
haproxy is not installed: scripts/bench --install-peers (Debian package haproxy)
MISSED: p50_ms <= 1.5
kept: requests_per_second / nginx >= 2
not measured: p50_ms / haproxy <= 1
a note
";
        assert_eq!(text, expected);
    }

    #[test]
    fn json_holds_figures_ratios_and_every_measurement() {
        let document = table().to_json();
        assert_eq!(document["contestants"][0]["figures"]["p50_ms"], 2.0);
        assert_eq!(document["contestants"][0]["samples"]["p50_ms"][2], 9.0);
        assert_eq!(
            document["ours_divided_by"]["nginx"]["requests_per_second"],
            2.0
        );
        assert_eq!(document["not_installed"][0]["name"], "haproxy");
    }

    #[test]
    fn two_columns_can_look_at_one_series_and_a_missing_one_is_empty() {
        let column = |summary| Column {
            key: "key",
            heading: "heading",
            unit: Unit::Count,
            summary,
        };
        let columns = [
            column(Summary::MedianOf("series")),
            column(Summary::WorstOf("series")),
            column(Summary::Sum),
        ];
        let mut figures = Figures::new("name", "1.0");
        for value in [5.0, 1.0, 3.0] {
            figures.add("series", value);
        }
        assert_eq!(figures.figures(&columns), [Some(3.0), Some(5.0), None]);
    }

    #[test]
    fn ratios_are_computed_within_each_round() {
        let column = |which| Column {
            key: "key",
            heading: "heading",
            unit: Unit::Microseconds,
            summary: Summary::ByRound("series", which),
        };
        let columns = [Quartile::Lower, Quartile::Median, Quartile::Upper].map(column);
        let figures = |values: &[f64]| {
            let mut figures = Figures::new("name", "1.0");
            for value in values {
                figures.add("series", *value);
            }
            figures
        };
        // The machine was busy in the second round, for both.
        let ours = figures(&[8.0, 90.0, 10.0, 12.0, 9.0]);
        let theirs = figures(&[10.0, 100.0, 10.0, 10.0, 10.0]);
        let ratios = columns
            .iter()
            .map(|column| column.ratio(&ours, &theirs).unwrap());
        assert_eq!(ratios.collect::<Vec<_>>(), [0.9, 0.9, 1.0]);
        assert_eq!(ours.figures(&columns), [Some(9.0), Some(10.0), Some(12.0)]);
        assert_eq!(columns[1].ratio(&ours, &figures(&[0.0])), None);
    }

    #[test]
    fn a_quartile_between_two_values_is_interpolated() {
        assert_eq!(quartile(Vec::new(), Quartile::Median), None);
        assert_eq!(quartile(vec![3.0, 1.0], Quartile::Median), Some(2.0));
        let four = vec![4.0, 1.0, 3.0, 2.0];
        assert_eq!(quartile(four, Quartile::Lower), Some(1.75));
        assert_eq!(quartile(vec![7.0], Quartile::Upper), Some(7.0));
    }
}
