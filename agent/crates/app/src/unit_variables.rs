//! The variables that systemd gives a unit's program, by the rules of systemd.exec(5).
//!
//! An `EnvironmentFile=` looks like a `.env` file, but differs in its backslashes, quotes and comments. A migration that
//! got another password or key than the app would fail, or write data that the app cannot read.

use std::iter::Peekable;
use std::path::{Path, PathBuf};
use std::str::Chars;
use std::{io, mem};

use basic_os::host::listing::matching;
use basic_os::paths;
use basic_os::unit::Properties;

use crate::service::context::Variables;

/// The properties that [`UnitVariables::of`] needs.
pub(crate) const PROPERTIES: &str = "Environment,EnvironmentFiles,UnsetEnvironment";
/// Before this version, a comment that ends with a backslash continues on the next line.
const PLAIN_COMMENTS_SINCE: u32 = 254;
const BLANKS: [char; 2] = [' ', '\t'];
const LINE_ENDS: [char; 2] = ['\n', '\r'];

type Input<'a> = Peekable<Chars<'a>>;

#[derive(Default)]
pub struct UnitVariables {
    assignments: Vec<String>,
    files: Vec<EnvironmentFile>,
    /// Names, or whole assignments.
    unset: Vec<String>,
}

struct EnvironmentFile {
    /// It may have wildcards.
    path: PathBuf,
    is_optional: bool,
}

/// How a comment that ends with a backslash is read.
#[derive(Clone, Copy)]
enum Comments {
    EndWithLine,
    Continue,
}

impl UnitVariables {
    pub(crate) fn of(properties: &Properties) -> Self {
        let files = properties.all("EnvironmentFiles");
        Self {
            assignments: split_quoted(properties.get("Environment")),
            files: files.filter_map(EnvironmentFile::parse).collect(),
            unset: split_quoted(properties.get("UnsetEnvironment")),
        }
    }

    /// The files of variables. It blocks.
    pub fn files(&self) -> impl Iterator<Item = PathBuf> {
        self.files.iter().flat_map(EnvironmentFile::paths)
    }

    /// The files without which the unit does not start. It blocks.
    pub fn required_files(&self) -> impl Iterator<Item = PathBuf> {
        self.files
            .iter()
            .filter(|file| !file.is_optional)
            .flat_map(EnvironmentFile::paths)
    }

    /// Each name occurs once. It blocks.
    pub(crate) fn read(&self) -> io::Result<Variables> {
        let assigned = self
            .assignments
            .iter()
            .filter_map(|assignment| assignment.split_once('='));
        let mut all = Vec::from_iter(assigned.map(|(name, value)| (name.into(), value.into())));
        for file in &self.files {
            all.extend(file.read()?);
        }
        let mut variables = std::collections::BTreeMap::<String, String>::from_iter(all);
        variables.retain(|name, value| {
            !self.unset.contains(name) && !self.unset.contains(&format!("{name}={value}"))
        });
        Ok(variables.into_iter().collect())
    }
}

impl EnvironmentFile {
    /// Parses `PATH (ignore_errors=no)`.
    fn parse(line: &str) -> Option<Self> {
        let (path, flag) = line.rsplit_once(" (ignore_errors=")?;
        Some(Self {
            path: path.into(),
            is_optional: flag.starts_with("yes"),
        })
    }

    /// Without a match it is the pattern itself, so that reading it fails.
    fn paths(&self) -> Vec<PathBuf> {
        let mut found = matching(&self.path);
        found.sort();
        if found.is_empty() {
            found.push(self.path.clone());
        }
        found
    }

    fn read(&self) -> io::Result<Variables> {
        let mut variables = Vec::new();
        for path in self.paths() {
            match read_file(&path) {
                Ok(read) => variables.extend(read),
                Err(error) if self.is_optional && error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(io::Error::other(format!("{}: {error}", path.display()))),
            }
        }
        Ok(variables)
    }
}

fn read_file(path: &Path) -> io::Result<Variables> {
    // systemd neither removes a byte order mark nor minds another encoding in a comment.
    let text = String::from_utf8_lossy(&paths::read(path)?).into_owned();
    let variables = parse(&text, Comments::EndWithLine);
    let before = parse(&text, Comments::Continue);
    if before != variables && basic_os::systemd::version()? < PLAIN_COMMENTS_SINCE {
        return Ok(before);
    }
    Ok(variables)
}

/// Like systemd, it skips a line without `=` or with an invalid name, such as `export NAME=value`.
fn parse(text: &str, comments: Comments) -> Variables {
    let mut input = text.chars().peekable();
    let mut variables = Vec::new();
    while let Some(first) = input.next() {
        if first == '#' || first == ';' {
            skip_comment(&mut input, comments);
        } else if !BLANKS.contains(&first) && !LINE_ENDS.contains(&first) {
            let mut name = String::from(first);
            while let Some(next) = input.next_if(|c| *c != '=' && !LINE_ENDS.contains(c)) {
                name.push(next);
            }
            if input.next() == Some('=') {
                let name = name.trim_end_matches(BLANKS).to_owned();
                variables.push((name, read_value(&mut input)));
            }
        }
    }
    variables.retain(|(name, _)| {
        !name.starts_with(|c: char| c.is_ascii_digit())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
    });
    variables
}

fn skip_comment(input: &mut Input<'_>, comments: Comments) {
    while let Some(next) = input.next_if(|c| !LINE_ENDS.contains(c)) {
        if next == '\\' && matches!(comments, Comments::Continue) {
            input.next();
        }
    }
}

/// A value is any number of quoted parts, and then an unquoted rest in which quotes are ordinary characters.
fn read_value(input: &mut Input<'_>) -> String {
    let mut value = String::new();
    loop {
        match input.next_if(|c| BLANKS.contains(c) || matches!(c, '\'' | '"')) {
            Some('\'') => value.extend(input.take_while(|c| *c != '\'')),
            Some('"') => read_double_quoted(input, &mut value),
            Some(_) => {}
            None => break,
        }
    }
    // Blanks at the end are dropped, unless they are quoted or escaped.
    let mut kept = value.len();
    while let Some(next) = input.next_if(|c| !LINE_ENDS.contains(c)) {
        if next == '\\' {
            value.extend(input.next().filter(|c| !LINE_ENDS.contains(c)));
        } else {
            value.push(next);
        }
        if !BLANKS.contains(&next) {
            kept = value.len();
        }
    }
    value.truncate(kept);
    value
}

fn read_double_quoted(input: &mut Input<'_>, value: &mut String) {
    while let Some(next) = input.next().filter(|c| *c != '"') {
        if next != '\\' {
            value.push(next);
            continue;
        }
        match input.next() {
            Some(escaped @ ('"' | '\\' | '`' | '$')) => value.push(escaped),
            Some('\n') | None => {}
            Some(other) => value.extend(['\\', other]),
        }
    }
}

/// Splits a list as `systemctl show` prints it: a word with special characters is in double quotes, with C's escapes.
fn split_quoted(text: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word = String::new();
    let mut is_quoted = false;
    let mut input = text.chars().peekable();
    while let Some(next) = input.next() {
        match next {
            '"' => is_quoted = !is_quoted,
            ' ' if !is_quoted => words.push(mem::take(&mut word)),
            '\\' => word.extend(unescape(&mut input)),
            other => word.push(other),
        }
    }
    words.push(word);
    words.retain(|word| !word.is_empty());
    words
}

fn unescape(input: &mut Input<'_>) -> Option<char> {
    Some(match input.next()? {
        'a' => '\x07',
        'b' => '\x08',
        'f' => '\x0c',
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        'v' => '\x0b',
        first @ '0'..='3' => {
            let digits = String::from_iter([first, input.next()?, input.next()?]);
            u8::from_str_radix(&digits, 8).ok()?.into()
        }
        other => other,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn values(text: &str, comments: Comments) -> Vec<String> {
        let variables = parse(text, comments).into_iter();
        variables.map(|(_, value)| value).collect()
    }

    #[test]
    fn a_units_variables_are_read_as_systemd_prints_them() {
        let shown = r#"A=1 "B=two words" "C=\"q\" \$x\\y\n" "D=\033\a""#;
        let expected = ["A=1", "B=two words", "C=\"q\" $x\\y\n", "D=\x1b\x07"];
        assert_eq!(split_quoted(shown), expected);
        assert!(split_quoted("").is_empty());
    }

    #[test]
    fn an_environment_file_is_read_as_systemd_reads_it() {
        for (line, value) in [
            ("A=x #y", "x #y"),
            ("A = \"c d\" 'e' f ", "c def"),
            ("A=one\\\ntwo", "onetwo"),
            (r"A=a\$b", "a$b"),
            (r#"A="\n\$""#, r"\n$"),
            (r#"A={"c":"dark #1"}"#, r#"{"c":"dark #1"}"#),
            ("A='two\nlines\\'\r\n", "two\nlines\\"),
            ("; note\nexport B=1\nC\n1=2\nA=", ""),
        ] {
            assert_eq!(values(line, Comments::EndWithLine), [value], "{line}");
        }
    }

    #[test]
    fn only_an_older_systemd_continues_a_comment() {
        let text = "# note \\\nA=1\nB=2";
        assert_eq!(values(text, Comments::EndWithLine), ["1", "2"]);
        assert_eq!(values(text, Comments::Continue), ["2"]);
    }

    proptest! {
        #[test]
        fn no_text_makes_the_readers_panic(text in "[A=\\\\'\" \t\r\n#;07é]{0,40}") {
            for (name, _) in parse(&text, Comments::Continue) {
                prop_assert!(!name.is_empty() && !name.contains('='));
            }
            split_quoted(&text);
        }
    }
}
