//! Benchmark results: printed as they arrive, or at the end as one JSON document.

use std::fmt::Display;
use std::io::{self, Write};

use serde_json::Value;

use crate::instructions::Instructions;
use crate::table::Table;

pub(crate) struct Results {
    /// The results collected for `--json`; `None` for text output.
    documents: Option<Vec<Value>>,
    /// The missed goals, each with its bench.
    missed: Vec<String>,
}

impl Results {
    pub(crate) fn new(json: bool) -> Self {
        Self {
            documents: json.then(Vec::new),
            missed: Vec::new(),
        }
    }

    pub(crate) fn add_table(&mut self, table: &Table) -> io::Result<()> {
        self.judge(table);
        self.add(table, || table.to_json())
    }

    pub(crate) fn add_instructions(&mut self, instructions: &Instructions) -> io::Result<()> {
        self.judge(&instructions.table);
        self.add(instructions, || instructions.to_json())
    }

    fn judge(&mut self, table: &Table) {
        let judged = table.judged();
        let missed = judged.iter().filter(|judged| !judged.is_kept());
        let missed = missed.map(|judged| format!("{}: {}: {judged}", table.bench, table.work));
        self.missed.extend(missed);
    }

    /// Prints a result as text, or stores it for the JSON output.
    fn add(&mut self, text: &impl Display, document: impl FnOnce() -> Value) -> io::Result<()> {
        match &mut self.documents {
            Some(documents) => documents.push(document()),
            None => print(&text.to_string())?,
        }
        Ok(())
    }

    /// Prints the JSON output, if any, and returns the missed goals.
    pub(crate) fn finish(self) -> io::Result<Vec<String>> {
        if let Some(documents) = self.documents {
            print(&format!("{:#}\n", Value::from(documents)))?;
        }
        Ok(self.missed)
    }
}

/// Ignores a closed pipe, as when the output goes to `head`.
fn print(text: &str) -> io::Result<()> {
    match io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        result => result,
    }
}
