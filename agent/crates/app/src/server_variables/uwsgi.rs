//! `env` and `envdir` among the options of uwsgi, from its arguments and its INI files.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};

use super::{FILES_MAX, Files, Hosted, Server, assignment, read, substitute};

/// The files that Debian's init scripts pass to the server.
const DEBIAN_APPS: &str = "/etc/uwsgi/apps-enabled";
const DEBIAN_EMPEROR: &str = "/etc/uwsgi-emperor/emperor.ini";
const FORMATS: [&str; 6] = ["ini", "xml", "yaml", "yml", "json", "js"];
/// The letters after a `%` that stand for something that only the running server knows.
const UNKNOWN_MAGIC: &str = "vVOPSDENCtTxXkuUgGhiIjJb[";
/// How deep placeholders may refer to each other.
const DEPTH_MAX: usize = 4;

/// The options of one instance, in order. A value is `None` if it is not understood.
struct Options<'a> {
    server: &'a Server<'a>,
    files: &'a dyn Files,
    all: Vec<(String, Option<String>)>,
    /// The block of a `for` or an `if` applies once for each of these, which `%(_)` stands for.
    block: Option<Vec<Option<String>>>,
    /// The files and sections of `inherit`, which follow all other options.
    templates: VecDeque<(PathBuf, String)>,
    loaded: usize,
}

pub(super) fn apps(
    server: &Server<'_>,
    program: &str,
    arguments: &[String],
    files: &dyn Files,
) -> Result<Vec<Hosted>, String> {
    let new = || Options {
        server,
        files,
        all: Vec::new(),
        block: None,
        templates: VecDeque::new(),
        loaded: 0,
    };
    let mut main = new();
    match program {
        "/etc/init.d/uwsgi" => main.add("emperor", Some(DEBIAN_APPS.to_owned()), None)?,
        "/etc/init.d/uwsgi-emperor" => main.load(DEBIAN_EMPEROR.as_ref(), "uwsgi")?,
        _ => main.add_arguments(arguments)?,
    }
    let own = main.hosted(PathBuf::new())?;
    let Some(vassals) = main
        .value("emperor", 0)
        .map(|path| server.start_directory.join(path))
    else {
        return Ok(vec![own]);
    };
    let pattern = if vassals.to_string_lossy().contains('*') {
        vassals
    } else {
        vassals.join("*")
    };
    let mut apps = Vec::new();
    for file in files
        .matching(&pattern)
        .into_iter()
        .filter(|file| format_of(file).is_some())
    {
        let mut options = new();
        let loaded = options.add(
            format_of(&file).unwrap_or("ini"),
            Some(file.display().to_string()),
            None,
        );
        // Another app's unreadable file must not cost this one its variables.
        let unread = |cause| Hosted {
            file: file.clone(),
            found: super::Found::warning(cause),
            ..Hosted::default()
        };
        let mut app = loaded
            .and_then(|()| options.hosted(file.clone()))
            .unwrap_or_else(unread);
        app.found.variables.splice(..0, own.found.variables.clone());
        apps.push(app);
    }
    Ok(apps)
}

impl Options<'_> {
    fn add_arguments(&mut self, arguments: &[String]) -> Result<(), String> {
        let mut words = arguments
            .iter()
            .map(|word| word.trim_matches(['"', '\'']))
            .peekable();
        while let Some(word) = words.next() {
            let (name, value) = match word.strip_prefix("--") {
                Some(option) => {
                    let takes_file = FORMATS.contains(&option)
                        || option.starts_with("ini-paste")
                        || option == "emperor";
                    let is_value = |next: &&str| {
                        !next.starts_with('-')
                            && (takes_file
                                || next.contains('=')
                                || format_of(next.as_ref()).is_none())
                    };
                    option
                        .split_once('=')
                        .unwrap_or_else(|| (option, words.next_if(is_value).unwrap_or("")))
                }
                None => (format_of(word.as_ref()).unwrap_or(""), word),
            };
            // systemd replaces these in a unit's arguments.
            let value = substitute(value, "${", '}', |name| {
                self.server.inherited(name).map(str::to_owned)
            });
            self.add(name, value, None)?;
        }
        Ok(())
    }

    fn load(&mut self, file: &Path, section: &str) -> Result<(), String> {
        self.loaded += 1;
        if self.loaded > FILES_MAX {
            return Err(format!("uwsgi has more than {FILES_MAX} files"));
        }
        let mut is_wanted = false;
        for line in read(self.files, file)?.lines().map(str::trim_ascii) {
            if let Some(header) = line.strip_prefix('[') {
                is_wanted = header.strip_suffix(']') == Some(section);
            } else if is_wanted && !line.is_empty() && !line.starts_with([';', '#']) {
                let (name, value) = line.split_once('=').unwrap_or((line, ""));
                let value = magic(value, file).map(|value| value.trim_ascii().to_owned());
                self.add(name.trim_ascii(), value, Some(file))?;
            }
        }
        Ok(())
    }

    fn add(
        &mut self,
        name: &str,
        value: Option<String>,
        file: Option<&Path>,
    ) -> Result<(), String> {
        if matches!(name, "endfor" | "end-for" | "endif" | "end-if") {
            self.block = None;
        } else if let Some(items) = self.block.take() {
            for item in &items {
                let value = value
                    .as_ref()
                    .zip(item.as_ref())
                    .map(|(value, item)| value.replace("%(_)", item));
                self.add(name, value, file)?;
            }
            self.block = Some(items);
        } else if name == "for" || name.starts_with("for-") || name.starts_with("if-") {
            let items = value.and_then(|value| self.items(name, &value));
            self.block =
                Some(items.map_or(vec![None], |items| items.into_iter().map(Some).collect()));
        } else if matches!(
            name,
            "ini" | "ini-paste" | "ini-paste-logged" | "include" | "inherit"
        ) {
            let value = value
                .and_then(|value| self.expand(&value, 0))
                .ok_or("a file that uwsgi includes is unknown")?;
            let (path, section) = value.rsplit_once(':').unwrap_or((&value, "uwsgi"));
            let own = file.filter(|_| path.is_empty());
            let path = own.map_or_else(|| self.server.start_directory.join(path), Path::to_owned);
            if name == "inherit" {
                self.templates.push_back((path, section.to_owned()));
            } else {
                self.load(&path, section)?;
            }
        } else if FORMATS.contains(&name) {
            return Err(format!(
                "uwsgi has a file in the format {name}, and only INI is read"
            ));
        } else {
            self.all.push((name.to_owned(), value));
        }
        Ok(())
    }

    /// `None` for a statement that is not understood.
    fn items(&self, statement: &str, argument: &str) -> Option<Vec<String>> {
        let argument = self.expand(argument, 0)?;
        let path = self.server.start_directory.join(&argument);
        let exists = || !self.files.matching(&path).is_empty();
        let when = |holds: bool| Vec::from_iter(holds.then(|| argument.clone()));
        Some(match statement {
            "for" => argument.split_whitespace().map(str::to_owned).collect(),
            "for-readline" => self
                .files
                .read(&path)
                .ok()?
                .lines()
                .map(str::to_owned)
                .collect(),
            "if-env" if !argument.contains('=') => {
                Vec::from_iter(self.server.inherited(&argument).map(str::to_owned))
            }
            "if-not-env" if !argument.contains('=') => {
                when(self.server.inherited(&argument).is_none())
            }
            "if-exists" => when(exists()),
            "if-not-exists" => when(!exists()),
            "if-dir" => when(self.files.is_directory(&path)),
            "if-not-dir" => when(!self.files.is_directory(&path)),
            "if-file" => when(exists() && !self.files.is_directory(&path)),
            "if-not-file" => when(!exists() || self.files.is_directory(&path)),
            _ => return None,
        })
    }

    fn value(&self, name: &str, depth: usize) -> Option<String> {
        let (_, value) = self.all.iter().find(|(own, _)| own == name)?;
        self.expand(value.as_ref()?, depth)
    }

    fn expand(&self, text: &str, depth: usize) -> Option<String> {
        let text = substitute(text, "$(", ')', |name| {
            self.server.inherited(name).map(str::to_owned)
        })?;
        let content = |path: &str| {
            Some(
                self.files
                    .read(&self.server.start_directory.join(path))
                    .ok()?
                    .trim_end_matches('\n')
                    .to_owned(),
            )
        };
        let text = substitute(&text, "@(", ')', content)?;
        substitute(&text, "%(", ')', |name| {
            (depth < DEPTH_MAX).then(|| self.value(name, depth + 1))?
        })
    }

    fn hosted(&mut self, file: PathBuf) -> Result<Hosted, String> {
        while let Some((template, section)) = self.templates.pop_front() {
            self.load(&template, &section)?;
        }
        let mut app = Hosted {
            file,
            user: self.value("uid", 0),
            directory: self.value("chdir", 0).map(Into::into),
            ..Hosted::default()
        };
        let concerned = self.all.iter().filter(|(name, _)| {
            matches!(
                name.as_str(),
                "env" | "ienv" | "unenv" | "envdir" | "early-envdir"
            )
        });
        // The server reads those directories after all other options.
        let mut concerned = Vec::from_iter(concerned);
        concerned.sort_by_key(|(name, _)| name == "envdir");
        for (name, value) in concerned {
            let variables = &mut app.found.variables;
            match (
                name.as_str(),
                value.as_ref().and_then(|value| self.expand(value, 0)),
            ) {
                (_, None) => app
                    .found
                    .warn(&format!("an option {name} of uwsgi is not understood")),
                ("env" | "ienv", Some(text)) => variables.extend(assignment(&text)),
                ("unenv", Some(unset)) => variables.retain(|(own, _)| *own != unset),
                (_, Some(directory)) => {
                    for path in self
                        .files
                        .matching(&self.server.start_directory.join(directory).join("*"))
                    {
                        let text = read(self.files, &path)?;
                        let name = path.file_name().unwrap_or_default().to_string_lossy();
                        variables.retain(|(own, _)| *own != name);
                        if !text.is_empty() {
                            variables.extend(assignment(&format!("{name}={}", text.trim_end())));
                        }
                    }
                }
            }
        }
        Ok(app)
    }
}

fn format_of(file: &Path) -> Option<&str> {
    file.extension()?
        .to_str()?
        .split(':')
        .next()
        .filter(|extension| FORMATS.contains(extension))
}

/// Replaces the "magic variables", which describe the file's own path.
fn magic(text: &str, file: &Path) -> Option<String> {
    let directory = file.parent()?;
    let mut result = String::new();
    let mut letters = text.chars().peekable();
    while let Some(letter) = letters.next() {
        let replacement = match letters.peek().copied().filter(|_| letter == '%') {
            Some('%') => Some("%".into()),
            Some('d') => Some(directory.join("").into_os_string()),
            Some('p' | 'o') => Some(file.into()),
            Some('s') => file.file_name().map(Into::into),
            Some('n') => file.file_stem().map(Into::into),
            Some('e') => file.extension().map(Into::into),
            Some('c') => directory.file_name().map(Into::into),
            Some(digit @ '0'..='9') => {
                let component = directory.iter().nth(digit.to_digit(10)? as usize + 1);
                Some(component.unwrap_or_default().into())
            }
            Some(other) if UNKNOWN_MAGIC.contains(other) => return None,
            Some('(') | None => None,
            Some(_) => Some("".into()),
        };
        if let Some(replacement) = replacement {
            result += replacement.to_str()?;
            letters.next();
        } else {
            result.push(letter);
        }
    }
    Some(result)
}
