use std::fs;

use tempfile::TempDir;

use super::*;
use crate::http1::HeaderSlots;

const REQUEST: &str = "GET /a?b=1&access_token=hush&q=\"x HTTP/1.1\r\nHost: a.example\r\n\
                       User-Agent: curl\"\t梁\r\n\r\n";

struct Fixture {
    directory: TempDir,
    journal: Journal,
    metrics: Arc<ProxyMetrics>,
}

impl Fixture {
    fn new(format: AccessLogFormat, sample: f64) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("access.log");
        let metrics = Arc::new(ProxyMetrics::default());
        let config = AccessLogConfig {
            path,
            format,
            sample,
        };
        let log = AccessLog::open(config, Arc::clone(&metrics)).unwrap();
        let journal = Journal::new(log, Arc::clone(&metrics));
        Self {
            directory,
            journal,
            metrics,
        }
    }

    /// Writes a line for a request that ended with this status.
    fn log(&mut self, status: u16, dice: f64) {
        let mut slots = HeaderSlots::new();
        let (request, _) = Request::parse(REQUEST.as_bytes(), &mut slots)
            .unwrap()
            .unwrap();
        let mut notes = LogContext::default();
        let (entry, client) = (&mut notes.entry, "192.0.2.7");
        self.journal.begin(entry, client, "1.1", &request);
        let account = Account {
            status: Cell::new(status),
            bytes: Cell::new(1234),
            attempts: Cell::new(2),
            node: RefCell::new(Some("n1".into())),
            ..Account::default()
        };
        let end = End {
            account: &account,
            duration: Duration::from_millis(5),
            is_cut: false,
        };
        self.journal.end(&notes, &end, dice);
    }

    /// Waits for the file to have `count` lines and returns them.
    fn lines(&mut self, name: &str, count: usize) -> Vec<String> {
        self.journal.flush();
        let path = self.directory.path().join(name);
        for _ in 0..2000 {
            let text = fs::read_to_string(&path).unwrap_or_default();
            let lines: Vec<String> = text.lines().map(str::to_owned).collect();
            if lines.len() >= count && text.ends_with('\n') {
                return lines;
            }
            thread::sleep(Duration::from_millis(5));
        }
        panic!("{name} did not get {count} lines");
    }
}

#[test]
fn a_combined_line_is_standard_and_contains_no_secret() {
    let mut fixture = Fixture::new(AccessLogFormat::Combined, 1.0);
    fixture.log(200, 0.5);
    let line = &fixture.lines("access.log", 1)[0];
    let (begin, rest) = line.split_once('[').unwrap();
    assert_eq!(begin, "192.0.2.7 - - ");
    let (time, rest) = rest.split_once("] ").unwrap();
    assert_eq!((time.len(), time.ends_with(" +0000")), (26, true), "{time}");
    assert_eq!(
        rest,
        "\"GET /a?b=1&access_token=***&q=\\x22x HTTP/1.1\" 200 1234 \"-\" \
         \"curl\\x22\\x09\\xE6\\xA2\\x81\""
    );
}

#[test]
fn a_json_line_holds_all_that_is_known() {
    let mut fixture = Fixture::new(AccessLogFormat::Json, 1.0);
    fixture.log(200, 0.5);
    let line: serde_json::Value = serde_json::from_str(&fixture.lines("access.log", 1)[0]).unwrap();
    let expected = serde_json::json!({
        "time": line["time"], "client": "192.0.2.7", "method": "GET", "host": "a.example",
        "target": "/a?b=1&access_token=***&q=\"x", "version": "1.1", "referer": "",
        "user_agent": "curl\"\t梁", "status": 200, "bytes": 1234, "duration_us": 5000,
        "attempts": 2, "cut": false, "node": "n1", "request_id": "",
    });
    assert_eq!(line, expected);
}

#[test]
fn sampling_never_drops_a_failed_request() {
    let mut fixture = Fixture::new(AccessLogFormat::Json, 0.1);
    for (status, dice) in [(200, 0.5), (404, 0.5), (200, 0.05), (502, 0.5), (0, 0.9)] {
        fixture.log(status, dice);
    }
    let lines = fixture.lines("access.log", 3);
    let statuses = lines.iter().map(|line| {
        let line: serde_json::Value = serde_json::from_str(line).unwrap();
        line["status"].as_u64().unwrap()
    });
    assert_eq!(statuses.collect::<Vec<_>>(), [200, 502, 0]);
}

#[test]
fn a_request_with_an_invalid_head_is_always_logged() {
    let cases = [
        ("GET /a?token=hush&b HTTP/3.0\r\n", Some("/a?token=***&b")),
        ("GET /a#token=hush HTTP/1.1\r\n", Some("/a")),
        ("GET /a\"b\r\n", Some("/a\"b")),
        ("GET http://user:hush@a/ HTTP/1.1\r\n", None),
        ("GET /unfinished", None),
        ("\u{16}\u{3}\u{1} / ", None),
        ("", None),
    ];
    let mut combined = Fixture::new(AccessLogFormat::Combined, 0.0);
    let mut json = Fixture::new(AccessLogFormat::Json, 0.0);
    for (seen, _) in cases {
        for fixture in [&mut combined, &mut json] {
            fixture
                .journal
                .refuse("192.0.2.7", seen.as_bytes(), 400, 99);
        }
    }
    let lines = |fixture: &mut Fixture| fixture.lines("access.log", cases.len());
    let (combined, json) = (lines(&mut combined), lines(&mut json));
    for (index, (seen, target)) in cases.into_iter().enumerate() {
        let request = target.map_or("-".to_owned(), |target| {
            format!("GET {}", target.replace('"', "\\x22"))
        });
        let (begin, rest) = combined[index].split_once('[').unwrap();
        assert_eq!(begin, "192.0.2.7 - - ", "{seen}");
        let (_, rest) = rest.split_once("] ").unwrap();
        assert_eq!(rest, format!("\"{request}\" 400 99 \"-\" \"-\""), "{seen}");
        let line: serde_json::Value = serde_json::from_str(&json[index]).unwrap();
        let mut expected = serde_json::json!({
            "time": line["time"], "client": "192.0.2.7", "status": 400, "bytes": 99,
        });
        if let Some(target) = target {
            expected["method"] = "GET".into();
            expected["target"] = target.into();
        }
        assert_eq!(line, expected, "{seen}");
    }
}

#[test]
fn a_file_that_is_moved_away_is_followed_by_a_new_one() {
    let mut fixture = Fixture::new(AccessLogFormat::Combined, 1.0);
    fixture.log(200, 0.0);
    fixture.lines("access.log", 1);
    let path = fixture.directory.path();
    fs::rename(path.join("access.log"), path.join("access.log.1")).unwrap();
    fixture.log(200, 0.0);
    assert_eq!(fixture.lines("access.log", 1).len(), 1);
    assert_eq!(fixture.lines("access.log.1", 1).len(), 1);
    assert_eq!(fixture.metrics.log_lines_lost.value(), 0);
}

#[test]
fn lines_that_cannot_be_written_are_counted() {
    let mut fixture = Fixture::new(AccessLogFormat::Combined, 1.0);
    let path = fixture.directory.path().join("access.log");
    fs::remove_file(&path).unwrap();
    fs::create_dir(&path).unwrap();
    fixture.log(200, 0.0);
    fixture.log(200, 0.0);
    fixture.journal.flush();
    for _ in 0..2000 {
        if fixture.metrics.log_lines_lost.value() == 2 {
            return;
        }
        thread::sleep(Duration::from_millis(5));
    }
    panic!("{} were counted", fixture.metrics.log_lines_lost.value());
}

#[test]
fn a_value_is_a_secret_by_its_name() {
    for (target, written) in [
        ("https://a/b?sig=1&sigma=2", "https://a/b?sig=***&sigma=2"),
        (
            "/cb?code=x&postcode=1&Pwd=y",
            "/cb?code=***&postcode=1&Pwd=***",
        ),
        ("/a?key=&b", "/a?key=&b"),
    ] {
        assert_eq!(without_secrets(target), written);
    }
}
