//! Text files as editors save them: UTF-8 with or without a byte order mark, or UTF-16 with one.

use std::io::{self, Read};
use std::path::Path;

use encoding_rs::UTF_8;

/// The text of a file, without its byte order mark.
pub fn read(path: &Path) -> io::Result<String> {
    read_from(crate::paths::open(path)?)
}

/// Like [`read`], for a file that is open.
pub fn read_from(mut file: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    decode(&bytes)
}

/// Like [`read`], for a file's content.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let (text, _, is_malformed) = UTF_8.decode(bytes);
    if is_malformed {
        let message = "it is neither UTF-8 nor UTF-16 text";
        return Err(io::Error::new(io::ErrorKind::InvalidData, message));
    }
    Ok(text.into_owned())
}

/// The content of a PEM file as its parser needs it. The lines between its entries may have any encoding, so
/// malformed bytes are replaced. The parser refuses a replacement within an entry.
pub fn pem(bytes: &[u8]) -> Vec<u8> {
    let (text, ..) = UTF_8.decode(bytes);
    text.into_owned().into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_encoding_gives_the_same_text() {
        let text = "密码 🔑\r\n";
        let marked = format!("\u{feff}{text}");
        for bytes in [
            text.as_bytes().to_vec(),
            marked.as_bytes().to_vec(),
            marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        ] {
            assert_eq!(decode(&bytes).unwrap(), text);
        }
    }

    #[test]
    fn a_pem_file_may_have_a_comment_in_another_encoding() {
        let text = pem(b"# \xc1\xba\n-----BEGIN CERTIFICATE-----\n");
        assert!(text.ends_with(b"\n-----BEGIN CERTIFICATE-----\n"));
    }

    #[test]
    fn other_bytes_are_refused() {
        for bytes in [&b"\xe9t\xe9"[..], b"\xff\xfea", b"\xff\xfe\x00\xd8"] {
            assert!(decode(bytes).is_err(), "{bytes:?}");
        }
    }
}
