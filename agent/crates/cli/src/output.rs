//! Command output: data on standard output, diagnostics on standard error, colours only on a terminal.

use std::fmt::Display;
use std::io::{self, IsTerminal as _, Write};
use std::time::{Duration, Instant};

use basic_agent_cluster::console::Console;
use basic_agent_config::Printable;
pub(super) use basic_agent_config::counted;
use bytesize::ByteSize;

use super::CliError;

/// The two streams of a command.
pub(super) struct Output {
    data: Box<dyn Write>,
    remarks: Box<dyn Write>,
    colour: bool,
    /// Data goes to a terminal, which would act on control characters.
    is_terminal: bool,
    progress: Option<Progress>,
}

/// A progress line for a long command, redrawn in place.
struct Progress {
    shown: Option<Instant>,
}

/// How often the progress line is redrawn.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

const ESCAPE: &str = "\u{1b}";
/// What follows [`ESCAPE`] in a painted text.
const COLOURS: [&str; 5] = ["[0m", "[2m", "[31m", "[32m", "[33m"];

/// A colour with a meaning.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Colour {
    /// Healthy.
    Good,
    /// Needs attention.
    Doubtful,
    /// Wrong.
    Bad,
    /// Of less interest than the rest.
    Faint,
}

impl Output {
    /// Standard output and standard error. There is colour only if the output is a terminal that can show it and
    /// `NO_COLOR` (<https://no-color.org>) is unset or empty.
    pub(super) fn stdio() -> Self {
        let wanted = std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
        let able = std::env::var_os("TERM").is_none_or(|value| value != "dumb");
        let colour = wanted && able && io::stdout().is_terminal();
        Self {
            data: Box::new(io::stdout()),
            remarks: Box::new(io::stderr()),
            colour,
            is_terminal: io::stdout().is_terminal(),
            progress: io::stderr()
                .is_terminal()
                .then_some(Progress { shown: None }),
        }
    }

    /// Writes to the given streams, for tests.
    #[cfg(test)]
    pub(super) fn to(
        data: impl Write + 'static,
        remarks: impl Write + 'static,
        colour: bool,
    ) -> Self {
        Self {
            data: Box::new(data),
            remarks: Box::new(remarks),
            colour,
            is_terminal: false,
            progress: None,
        }
    }

    /// Whether a person reads the data, and not a script.
    pub(super) fn is_terminal(&self) -> bool {
        self.is_terminal
    }

    /// Writes data and flushes it: verbatim, or to a terminal with its control characters escaped.
    pub(super) fn bytes(&mut self, bytes: &[u8]) -> Result<(), CliError> {
        match self.is_terminal {
            true => self.write(escaped(bytes).as_bytes()),
            false => self.write(bytes),
        }
    }

    /// Like [`Output::bytes`], but keeps the colours of [`Output::paint`].
    pub(super) fn text(&mut self, text: &str) -> Result<(), CliError> {
        let mut rest = text;
        while let Some((before, after)) = rest.split_once(ESCAPE) {
            self.bytes(before.as_bytes())?;
            match self.colour && COLOURS.iter().any(|code| after.starts_with(code)) {
                true => self.write(ESCAPE.as_bytes())?,
                false => self.bytes(ESCAPE.as_bytes())?,
            }
            rest = after;
        }
        self.bytes(rest.as_bytes())
    }

    /// Writes a text, and a line break if it does not end with one.
    pub(super) fn line(&mut self, text: &str) -> Result<(), CliError> {
        self.text(&format!("{}\n", text.strip_suffix('\n').unwrap_or(text)))
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), CliError> {
        self.data
            .write_all(bytes)
            .and_then(|()| self.data.flush())
            .map_err(CliError::Output)
    }

    /// Writes data, and a line break if it does not end with one.
    pub(super) fn document(&mut self, bytes: &[u8]) -> Result<(), CliError> {
        let line_break: &[u8] = if bytes.ends_with(b"\n") { b"" } else { b"\n" };
        self.bytes(&[bytes, line_break].concat())
    }

    /// Writes a message to standard error. A write failure does not fail the command.
    pub(super) fn remark(&mut self, remark: impl Display) {
        let _ = writeln!(self.remarks, "{remark}");
    }

    /// Asks on standard input.
    pub(super) fn confirms(&mut self) -> bool {
        self.ask("Type yes to continue:") == "yes"
    }

    /// The reply is empty if none can be read.
    pub(super) fn ask(&mut self, question: &str) -> String {
        self.remark(question);
        let reply = io::stdin().lines().next().and_then(Result::ok);
        reply.map_or_else(String::new, |it| it.trim().to_owned())
    }

    fn show(&mut self, text: impl FnOnce() -> String) {
        let Some(progress) = &mut self.progress else {
            return;
        };
        let recent = |shown: Instant| shown.elapsed() < PROGRESS_INTERVAL;
        if !progress.shown.is_some_and(recent) {
            progress.shown = Some(Instant::now());
            let _ = write!(self.remarks, "\r\u{1b}[K{}", text());
            let _ = self.remarks.flush();
        }
    }

    /// A text in a colour, if there are colours.
    pub(super) fn paint(&self, colour: Option<Colour>, text: &str) -> String {
        let code = match colour {
            Some(Colour::Good) => "32",
            Some(Colour::Doubtful) => "33",
            Some(Colour::Bad) => "31",
            Some(Colour::Faint) => "2",
            None => return text.to_owned(),
        };
        if self.colour {
            format!("\u{1b}[{code}m{text}\u{1b}[0m")
        } else {
            text.to_owned()
        }
    }
}

impl Console for Output {
    fn remark(&mut self, text: &str) {
        Self::remark(self, text);
    }

    fn progress(&mut self, verb: &str, bytes: u64, of: Option<u64>) {
        self.show(|| match of {
            Some(of) => format!("{verb} {} of {}", ByteSize(bytes), ByteSize(of)),
            None => format!("{verb} {}", ByteSize(bytes)),
        });
    }

    fn count(&mut self, verb: &str, collection: &str, documents: u64) {
        self.show(|| format!("{verb} {documents} documents, now in {collection}"));
    }

    fn end_progress(&mut self) {
        let shown = self
            .progress
            .as_mut()
            .and_then(|progress| progress.shown.take());
        if shown.is_some() {
            let _ = write!(self.remarks, "\r\u{1b}[K");
        }
    }
}

/// Text from the agent, with control characters escaped.
pub(super) fn shown(text: &str) -> String {
    Printable::plain(text).to_string()
}

/// Keeps line breaks and tabs. The escapes are JSON's, so a document keeps its meaning.
fn escaped(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().replace("\r\n", "\n").chars() {
            match Printable::is_unprintable(character) && !matches!(character, '\n' | '\t') {
                true => text += &format!("\\u{:04x}", u32::from(character)),
                false => text.push(character),
            }
        }
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}
