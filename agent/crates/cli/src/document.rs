//! Reads JSON documents from arguments, files and pipes, and shortens them for display.

use std::fs::File;
use std::io::{self, Read};
use std::path::PathBuf;

use basic_sync::model::document::compact_json;
use bytes::Bytes;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;

/// Maximum size of a document read from a file or a pipe, in bytes. The agent enforces its own,
/// lower limit; this one keeps a wrong file from exhausting memory.
const DOCUMENT_MAX: u64 = 16 * 1024 * 1024;
/// Characters of a document that the list shows.
const EXCERPT_CHARS: usize = 100;

/// Why a document to write cannot be used. Nothing was sent.
#[derive(Debug, thiserror::Error)]
pub enum DocumentError {
    /// The file or pipe cannot be read.
    #[error("{place} cannot be read")]
    Unreadable {
        /// The file, or standard input.
        place: String,
        /// The IO error.
        source: io::Error,
    },
    /// Larger than any document may be.
    #[error("{place} is larger than {} MiB; split the document into several", DOCUMENT_MAX >> 20)]
    TooLarge {
        /// The file, or standard input.
        place: String,
    },
    /// Not JSON.
    #[error("{place}:{line}:{column}: not a JSON document, so nothing was written: {reason}")]
    NotJson {
        /// The file, standard input, or the argument.
        place: String,
        /// The line, from 1.
        line: usize,
        /// The column, from 1 if there is anything at all, in bytes.
        column: usize,
        /// What was expected there.
        reason: String,
    },
}

/// Reads the document that an argument refers to, and validates it as JSON.
pub(super) fn read_document(argument: &str, input: impl Read) -> Result<Bytes, DocumentError> {
    let (place, bytes) = match argument.strip_prefix('@') {
        Some(path) => {
            let place = PathBuf::from(path).display().to_string();
            let file = File::open(path).map_err(|source| DocumentError::Unreadable {
                place: place.clone(),
                source,
            })?;
            (place.clone(), read_capped(file, place)?)
        }
        None if argument == "-" => {
            let place = "standard input".to_owned();
            (place.clone(), read_capped(input, place)?)
        }
        None => ("argument".to_owned(), argument.as_bytes().to_vec()),
    };
    match serde_json::from_slice::<IgnoredAny>(&bytes) {
        Ok(_) => Ok(bytes.into()),
        Err(error) => {
            // The position is reported separately, so strip it from the message.
            let text = error.to_string();
            let end = format!(" at line {} column {}", error.line(), error.column());
            let reason = text.strip_suffix(&end).unwrap_or(&text).to_owned();
            let (line, column) = (error.line(), error.column());
            Err(DocumentError::NotJson {
                place,
                line,
                column,
                reason,
            })
        }
    }
}

fn read_capped(source: impl Read, place: String) -> Result<Vec<u8>, DocumentError> {
    let mut bytes = Vec::new();
    let read = source.take(DOCUMENT_MAX + 1).read_to_end(&mut bytes);
    match read {
        Err(source) => Err(DocumentError::Unreadable { place, source }),
        Ok(_) if bytes.len() as u64 > DOCUMENT_MAX => Err(DocumentError::TooLarge { place }),
        Ok(_) => Ok(bytes),
    }
}

/// A document on one line, with its numbers as they were written.
pub(super) fn one_line(document: &RawValue) -> String {
    let text = document.get();
    compact_json(text).as_deref().unwrap_or(text).to_owned()
}

pub(super) fn excerpt(text: &str) -> String {
    let mut chars = text.chars();
    let mut excerpt: String = chars.by_ref().take(EXCERPT_CHARS).collect();
    if chars.next().is_some() {
        excerpt.push('…');
    }
    excerpt
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_document_that_is_not_json_is_refused_with_its_position() {
        let error = read_document("-", &b"{\"name\":\n  oops}"[..]).unwrap_err();
        assert_eq!(
            error.to_string(),
            "standard input:2:3: not a JSON document, so nothing was written: expected value"
        );
        let error = read_document("{\"a\":1", io::empty()).unwrap_err();
        assert_eq!(
            error.to_string(),
            "argument:1:6: not a JSON document, so nothing was written: EOF while parsing an object"
        );
        assert!(read_document("-", io::empty()).is_err());
        assert!(read_document("{} {}", io::empty()).is_err());
    }

    #[test]
    fn a_document_is_an_argument_a_file_or_standard_input() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "[1]").unwrap();
        let from_file = format!("@{}", file.path().display());
        assert_eq!(read_document(&from_file, io::empty()).unwrap(), "[1]");
        assert_eq!(read_document("-", &b"[2]"[..]).unwrap(), "[2]");
        assert_eq!(read_document("-3", io::empty()).unwrap(), "-3");
    }

    #[test]
    fn a_file_that_is_missing_or_too_large_is_refused() {
        let error = read_document("@missing.json", io::empty()).unwrap_err();
        assert_eq!(error.to_string(), "missing.json cannot be read");
        let error = read_document("-", io::repeat(b' ')).unwrap_err();
        assert_eq!(
            error.to_string(),
            "standard input is larger than 16 MiB; split the document into several"
        );
    }
}
