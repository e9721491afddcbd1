//! Reads the storage's access key, from AWS's credentials file or from a file of its environment variables.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use basic_os::paths;

const FILE_BYTES_MAX: u64 = 64 << 10;

#[derive(Clone)]
pub(super) struct Credentials {
    pub(super) id: String,
    pub(super) secret: String,
    pub(super) token: Option<String>,
}

impl Credentials {
    /// The error completes the sentence "the file ...".
    pub(super) fn read(path: &Path) -> Result<Self, &'static str> {
        let file = paths::open(path).map_err(|_| "cannot be read")?;
        if file.metadata().map_err(|_| "cannot be read")?.mode() & 0o007 != 0 {
            return Err("is world-readable; run `chmod 600` on it");
        }
        let text = basic_os::text::read_from(file.take(FILE_BYTES_MAX));
        Self::parse(&text.map_err(|_| "is not UTF-8 or UTF-16 text")?)
    }

    fn parse(text: &str) -> Result<Self, &'static str> {
        let mut values = BTreeMap::new();
        let mut is_default = true;
        for line in text.lines().map(str::trim) {
            if line.starts_with('[') {
                is_default = line == "[default]";
            } else if let Some((name, value)) = line.split_once('=').filter(|_| is_default) {
                let name = name
                    .trim_start_matches("export ")
                    .trim()
                    .to_ascii_lowercase();
                values.insert(name, value.trim().trim_matches(['"', '\'']));
            }
        }
        let value = |name: &str| match values.get(name).filter(|value| !value.is_empty()) {
            // The library panics on a value that cannot stand in a header.
            Some(value) if !value.bytes().all(|byte| byte.is_ascii_graphic()) => {
                Err("has a value with a space, a comment or a character beyond ASCII")
            }
            value => Ok(value.map(|value| (*value).to_owned())),
        };
        let missing = "needs the lines aws_access_key_id = ID and aws_secret_access_key = SECRET, in no profile or in [default]";
        Ok(Self {
            id: value("aws_access_key_id")?.ok_or(missing)?,
            secret: value("aws_secret_access_key")?.ok_or(missing)?,
            token: value("aws_session_token")?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_credential_formats_are_read_and_other_profiles_are_ignored() {
        for text in [
            "[default]\r\naws_access_key_id = a\r\naws_secret_access_key = b=\r\n[x]\r\naws_access_key_id = c",
            "# AWS_ACCESS_KEY_ID=c\nexport AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=\"b=\"",
        ] {
            let Credentials { id, secret, token } = Credentials::parse(text).unwrap();
            assert_eq!((&*id, &*secret, token), ("a", "b=", None));
        }
        for text in [
            "",
            "aws_access_key_id = a\naws_secret_access_key =",
            "aws_access_key_id = a\u{7}\naws_secret_access_key = b",
            "[x]\naws_access_key_id = a\naws_secret_access_key = b",
        ] {
            assert!(Credentials::parse(text).is_err(), "{text}");
        }
    }
}
