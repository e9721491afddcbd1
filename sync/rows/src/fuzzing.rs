//! What must hold for any input to this crate's parsers. Run by the fuzzer and by a property test.

use basic_database_types::DatabaseUrl;

use crate::engine::Dialect;
use crate::record::Record;
use crate::{codec, fragment, value};

/// Feeds the bytes to every parser.
///
/// # Panics
/// If a property is violated.
pub fn parsers(bytes: &[u8]) {
    value::parse_key(bytes);
    if let Ok(mut record) = codec::decode::<Record>(bytes) {
        assert_eq!(codec::decode(&codec::encode(&record)).as_ref(), Ok(&record));
        assert_eq!(codec::decode(&record.encode_padded()).as_ref(), Ok(&record));
        record.merge(&record.clone(), true);
    }
    let text = String::from_utf8_lossy(bytes);
    let _ = text.parse::<DatabaseUrl>();
    let url: DatabaseUrl = format!("mysql://user:{text}@host:1/name")
        .parse()
        .expect("any password is accepted");
    assert_eq!(url.to_string(), "mysql://user@host:1/name");
    for dialect in [Dialect::Mysql, Dialect::Postgres, Dialect::Sqlite] {
        fragment::list(dialect, &fragment::uncommented(dialect, &text));
        let quoted = dialect.quote(&text);
        assert_eq!(
            fragment::tokens(dialect, &quoted)[0].name().as_deref(),
            Some(&*text)
        );
        // An accepted fragment stays inside its place in a statement.
        if fragment::validate(dialect, &text).is_ok() {
            let statement = format!("t (a, {text}, b) c");
            assert_eq!(
                fragment::list(dialect, &statement),
                (vec!["a", text.trim(), "b"], "c")
            );
        }
    }
}
