//! The merge laws, the stored encoding and the parsers.

use basic_database_types::DatabaseUrl;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::engine::Dialect::{Mysql, Postgres, Sqlite};
use crate::record::{Reason, Record, Stamp};
use crate::value::Value;
use crate::{codec, fragment, fuzzing};

#[test]
fn join_is_commutative_associative_and_idempotent() {
    let join = |a: &Record, b: &Record| {
        let mut joined = a.clone();
        joined.join(b);
        joined
    };
    for seed in 0..300 {
        let (mut random, mut records) = (
            StdRng::seed_from_u64(seed),
            [(); 3].map(|()| Record::default()),
        );
        for _ in 0..40 {
            let (at, other) = (
                random.random_range(0..3),
                records[random.random_range(0..3)].clone(),
            );
            let stamp = Stamp {
                micros: random.random_range(0..20),
                origin: at as u64,
            };
            let row = (0..random.random_range(1..4))
                .map(|column| (column, Value::Int(random.random_range(0..3))))
                .collect();
            let before = records[at].clone();
            match random.random_range(0..8) {
                0 => records[at].write(None, stamp),
                1 => records[at].withhold(Reason::Orphan),
                2..5 => records[at].write(Some(&row), stamp),
                _ => records[at].merge(&other, seed % 2 == 0),
            }
            let [a, b, c] = &records;
            assert_eq!(join(&before, &records[at]), records[at], "seed {seed}");
            assert_eq!(join(a, a), *a, "seed {seed}");
            assert_eq!(join(a, b), join(b, a), "seed {seed}");
            assert_eq!(join(&join(a, b), c), join(a, &join(b, c)), "seed {seed}");
        }
    }
}

#[test]
fn a_padded_record_decodes_as_usual_and_keeps_its_size_in_an_update() {
    let mut record = Record::new(vec![Value::Int(7)]);
    let stamp = Stamp {
        micros: 1 << 50,
        origin: 1 << 60,
    };
    let mut sizes = Vec::new();
    for amount in 0..3 {
        let row = [(1, Value::Int(7)), (2, Value::Int(amount))].into();
        record.write(Some(&row), stamp);
        assert_eq!(codec::decode(&record.encode_padded()).as_ref(), Ok(&record));
        sizes.push(record.encode_padded().len());
    }
    assert_eq!(sizes, [codec::encode(&record).len(); 3]);
}

#[test]
fn the_stored_encoding_does_not_change() {
    let mut record = Record::new(vec![Value::Int(-1)]);
    let row = (1..)
        .zip([Value::Null, Value::Real(2), "a".into(), Value::blob(b"b")])
        .collect();
    record.write(
        Some(&row),
        Stamp {
            micros: 5,
            origin: 7,
        },
    );
    record.withhold(Reason::Unique);
    assert_eq!(
        hex::encode(codec::encode(&record)),
        "0101010107050105070102040100000200020203000301610400040162"
    );
}

#[test]
fn urls_are_read_as_people_write_them() {
    for (text, shown, password) in [
        (
            "mysql://app:p@ss/w:o#r?d@db:3307/jobs",
            "mysql://app@db:3307/jobs",
            "p@ss/w:o#r?d",
        ),
        (
            " MariaDB://app:p%40ss@[::1]/jobs ",
            "mysql://app@::1:3306/jobs",
            "p@ss",
        ),
        (
            "app:1%40@tcp(db:3306)/jobs?parseTime=True&loc=Asia/Shanghai",
            "mysql://app@db:3306/jobs",
            "1%40",
        ),
        (
            "app:x@unix(/run/my.sock)/jobs",
            "mysql://app@/run/my.sock:3306/jobs",
            "x",
        ),
        (
            "postgresql://app@/jobs?host=/run/pg&sslmode=disable",
            "postgres://app@/run/pg:5432/jobs",
            "",
        ),
        (
            "host=db user=app password='a b' dbname=jobs",
            "postgres://app@db:5432/jobs",
            "a b",
        ),
        ("sqlite:///var/app.db?mode=rwc", "sqlite:/var/app.db", ""),
    ] {
        let url: DatabaseUrl = text.parse().unwrap();
        assert_eq!(
            (
                url.to_string().as_str(),
                url.password.unwrap_or_default().as_str()
            ),
            (shown, password)
        );
    }
    for text in [
        "",
        "redis://a:secret@b/0",
        "mysql://a:secret@b",
        "mysql://a:secret@b:x/c",
        "sqlite::memory:",
    ] {
        assert!(
            !text
                .parse::<DatabaseUrl>()
                .unwrap_err()
                .message
                .contains("secret")
        );
    }
}

#[test]
fn a_fragment_cannot_leave_its_place_or_call_unknown_functions() {
    for (dialects, text) in [
        (
            &[Mysql, Postgres, Sqlite][..],
            "int; DROP TABLE t|int, DROP COLUMN a|int) --|int /* */|DEFAULT (SELECT 1)|DEFAULT '|(1",
        ),
        (
            &[Mysql],
            r"DEFAULT (load_file('x'))|DEFAULT (`sleep`(9))|DEFAULT 'a\''; '|int # x|DEFAULT @a",
        ),
        (
            &[Postgres],
            r#"pg_read_file('x')|"pg_sleep"(1)|other.lower(a)|E'\''; --'|$$a$$"#,
        ),
    ] {
        for text in text.split('|') {
            assert!(
                dialects
                    .iter()
                    .all(|dialect| fragment::validate(*dialect, text).is_err()),
                "{text}"
            );
        }
    }
}

#[test]
fn parsers_keep_their_properties_on_near_valid_input() {
    for entry in std::fs::read_dir(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../tests/fuzz/corpus/sql"
    ))
    .unwrap()
    {
        fuzzing::parsers(&std::fs::read(entry.unwrap().path()).unwrap());
    }
    let pieces: Vec<_> =
        "(|)|[|]|'|\"|`|\\|,| |a|lower|梁|--|/*|/*!|*/|\n|@|:|/|%|mysql://|dbname=|i31|\u{1}|\0"
            .split('|')
            .collect();
    let mut random = StdRng::seed_from_u64(1);
    for _ in 0..50_000 {
        let text: String = (0..random.random_range(0..9))
            .map(|_| pieces[random.random_range(0..pieces.len())])
            .collect();
        fuzzing::parsers(text.as_bytes());
    }
}

#[test]
fn mysql_errors_hide_values_and_keep_the_cause() {
    for (code, message, shown) in [
        (
            1062,
            "Duplicate entry 'it's' for key 'name'",
            "Duplicate entry (hidden) for key 'name'",
        ),
        (
            1292,
            "Truncated incorrect INTEGER value: 'x'",
            "Truncated incorrect INTEGER value: (hidden)",
        ),
        (1015, "Can't lock file", "Can't lock file"),
    ] {
        let error = mysql_async::ServerError {
            code,
            message: message.to_owned(),
            state: "HY000".to_owned(),
        };
        assert_eq!(
            basic_database_types::Error::from(mysql_async::Error::Server(error)).message,
            format!("{shown} (error {code})")
        );
    }
}
