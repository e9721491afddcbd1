//! The text of a configuration file in any encoding, which can be copied to another host without loss.

use std::fmt;
use std::io::{self, Read as _};
use std::path::Path;

use basic_os::host::facts::observe_secret;
use basic_os::host::{files, redact};
use basic_os::paths;
use serde::{Deserialize, Serialize};

/// Lists of addresses or redirects can be long.
const BYTES_MAX: u64 = 4 << 20;

/// The servers' syntax is ASCII, but comments may be in GBK or Latin-1.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Text {
    pub text: String,
    /// It is not UTF-8, so each character stands for the byte of its number.
    #[serde(default)]
    is_bytes: bool,
}

impl Text {
    pub fn read(path: &Path) -> io::Result<Self> {
        let look = || match Self::read_now(path) {
            // The file is known, and is of no use.
            Err(error) if error.raw_os_error().is_none() => Ok(Some(Err(error.to_string()))),
            read => files::present(path, read.map(Ok)),
        };
        let redacted = |read: Option<Result<Self, String>>| {
            Some(read?.map(|text| text.map(redact::directives)))
        };
        let read = observe_secret(format_args!("directives {path:?}"), look, redacted)?;
        read.ok_or(rustix::io::Errno::NOENT)?
            .map_err(io::Error::other)
    }

    fn read_now(path: &Path) -> io::Result<Self> {
        // Opening a pipe would block.
        if !path.metadata()?.is_file() {
            return Err(io::Error::other("it is no regular file"));
        }
        let mut bytes = Vec::new();
        paths::open(path)?
            .take(BYTES_MAX + 1)
            .read_to_end(&mut bytes)?;
        if bytes.len() as u64 > BYTES_MAX {
            return Err(io::Error::other(format!(
                "it is larger than {} MiB",
                BYTES_MAX >> 20
            )));
        }
        Ok(Self::decode(bytes))
    }

    pub fn decode(bytes: Vec<u8>) -> Self {
        match String::from_utf8(bytes) {
            Ok(text) => text.into(),
            Err(error) => Self {
                text: error.as_bytes().iter().copied().map(char::from).collect(),
                is_bytes: true,
            },
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        if !self.is_bytes {
            return self.text.clone().into_bytes();
        }
        self.text
            .chars()
            .map(|character| u8::try_from(character).unwrap_or(b'?'))
            .collect()
    }

    /// `change` may add only ASCII.
    fn map(&self, change: impl FnOnce(&str) -> String) -> Self {
        Self {
            text: change(&self.text),
            is_bytes: self.is_bytes,
        }
    }
}

impl From<String> for Text {
    fn from(text: String) -> Self {
        Self {
            text,
            is_bytes: false,
        }
    }
}

impl fmt::Debug for Text {
    /// It may be a private key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} characters", self.text.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comment_in_another_encoding_stays_as_it_is() {
        let bytes = b"# \xc1\xba\xa0\nlisten 80;";
        assert_eq!(Text::decode(bytes.to_vec()).encode(), bytes);
    }
}
