//! JobFirst-compatible task JSON and its variations.

use proptest::prelude::*;
use serde_json::json;

use super::*;

/// JobFirst's `ClusterSyncTask` with all fields set, as marshalled by Go's `encoding/json`.
const GOLDEN: &str = r#"{"task_id":"user_sync_1_1758298547","source_node":"basic-server-1","target_nodes":["basic-server-2","basic-server-3"],"data_type":"user","data":{"email":"liang@example.org","id":1,"role":"admin","status":"active","username":"梁鑫 \u003cadmin\u003e"},"priority":5,"timestamp":"2025-09-19T16:15:47.123456789+08:00"}"#;
/// The same type with only the required fields set, and Go's zero values for the rest.
const GOLDEN_ZERO: &str = r#"{"task_id":"","source_node":"","target_nodes":null,"data_type":"config","data":{"id":"app"},"priority":0,"timestamp":"0001-01-01T00:00:00Z"}"#;

fn task(body: &str) -> Task {
    Task::from_json(body.as_bytes()).unwrap_or_else(|error| panic!("{error}: {body}"))
}

fn refusal(body: &str) -> String {
    Task::from_json(body.as_bytes()).unwrap_err().to_string()
}

fn with_data(data_type: &str, data: Value) -> String {
    json!({ "data_type": data_type, "data": data }).to_string()
}

#[test]
fn jobfirsts_json_is_accepted_unchanged() {
    let task = task(GOLDEN);
    assert_eq!(task.id.as_deref(), Some("user_sync_1_1758298547"));
    assert_eq!(task.source.as_deref(), Some("basic-server-1"));
    assert_eq!(task.targets, ["basic-server-2", "basic-server-3"]);
    assert_eq!((task.data_type.as_str(), task.priority), ("user", 5));
    assert_eq!(
        task.timestamp.as_deref(),
        Some("2025-09-19T16:15:47.123456789+08:00")
    );
    assert_eq!(format!("{:?}", task.document), "users/1");
    let begin = GOLDEN.find(r#"{"email""#).unwrap();
    let end = GOLDEN.find(r#","priority""#).unwrap();
    assert_eq!(task.data, &GOLDEN[begin..end], "byte by byte");
}

#[test]
fn go_zero_values_count_as_absent() {
    let task = task(GOLDEN_ZERO);
    let nothing = (None, None, None, 0);
    assert_eq!(
        (task.id, task.source, task.timestamp, task.priority),
        nothing
    );
    assert!(task.targets.is_empty());
    assert_eq!(format!("{:?}", task.document), "config/app");
    let least = Task::from_json(br#"{"data_type":"config","data":{"id":"app"}}"#).unwrap();
    assert_eq!(least.fingerprint, task.fingerprint);
    assert!(refusal(&GOLDEN_ZERO.replace(r#"{"id":"app"}"#, "null")).contains("no \"data\""));
}

#[test]
fn the_key_is_the_first_key_field_present() {
    for (data_type, data, document) in [
        ("user", json!({"id": "u1", "user_id": 2}), "users/u1"),
        (
            "users",
            json!({"id": 18446744073709551615_u64}),
            "users/18446744073709551615",
        ),
        (
            "user",
            json!({"id": null, "user_id": -2, "uuid": "x"}),
            "users/-2",
        ),
        ("state", json!({"uuid": "a/b 梁"}), "state/a/b 梁"),
        ("business", json!({"business_id": "b"}), "business/b"),
        ("order-lines", json!({"id": 1}), "order-lines/1"),
    ] {
        assert_eq!(
            format!("{:?}", task(&with_data(data_type, data)).document),
            document
        );
    }
}

#[test]
fn a_go_zero_id_yields_to_a_key_that_is_set() {
    let nil = "00000000-0000-0000-0000-000000000000";
    for (data, key) in [
        (json!({"id": 0, "uuid": "a"}), "a"),
        (json!({"id": "", "uuid": "a"}), "a"),
        (json!({"id": "0", "uuid": "a"}), "a"),
        (json!({"user_id": 0, "uuid": "a"}), "a"),
        (json!({"id": 0, "user_id": 7, "uuid": "a"}), "a"),
        (json!({"id": 0, "user_id": 7, "uuid": nil}), "7"),
        (json!({"id": 1, "uuid": "a"}), "1"),
        (json!({"id": 0, "uuid": ""}), "0"),
    ] {
        let body = with_data("user", data);
        assert_eq!(task(&body).document.name(), key, "{body}");
    }
}

#[test]
fn an_invalid_task_is_refused_with_the_reason() {
    for (body, words) in [
        ("", "not a ClusterSyncTask"),
        ("[]", "expected a ClusterSyncTask"),
        (
            r#"{"data_type":"user","data":{"id":1},"action":"x"}"#,
            "unknown field `action`",
        ),
        (
            r#"{"data_type":"user","data":{"id":1},"priority":"high"}"#,
            "expected i64",
        ),
        (
            r#"{"data_type":"user","data":{"id":1},"priority":1.5}"#,
            "expected i64",
        ),
        (
            r#"{"data_type":"user","data":{"id":1},"target_nodes":"n2"}"#,
            "expected a sequence",
        ),
        (
            r#"{"data_type":"user","data":{"id":1},"timestamp":"yesterday"}"#,
            "RFC 3339",
        ),
        (
            r#"{"data_type":"user","data":{"id":1},"data":{"id":2}}"#,
            "duplicate field",
        ),
        (r#"{"data_type":"user","data":{"id":1}} {}"#, "trailing"),
        (
            r#"{"data_type":"user","data":{"id":1},"task_id":"a\u0000"}"#,
            "control characters",
        ),
        (r#"{"data":{"id":1}}"#, "no \"data_type\""),
        (r#"{"data_type":"user"}"#, "no \"data\""),
        (&with_data("user", json!([1])), "must be an object"),
        (
            &with_data("user", json!({})),
            "\"id\", \"user_id\" or \"uuid\"",
        ),
        (
            &with_data("user", json!({"id": 1.5})),
            "must be a string or an integer",
        ),
        (
            &with_data("user", json!({"id": {}})),
            "must be a string or an integer",
        ),
        (&with_data("user", json!({"id": ""})), "cannot be empty"),
        (
            &with_data("user", json!({"id": "k".repeat(513)})),
            "at most 512",
        ),
        (
            &with_data("User Data", json!({"id": 1})),
            "is not a valid collection name",
        ),
    ] {
        let refusal = refusal(body);
        assert!(refusal.contains(words), "{body}: {refusal}");
    }
    let long = json!({"data_type": "user", "data": {"id": 1}, "task_id": "t".repeat(257)});
    assert!(refusal(&long.to_string()).contains("256"));
    let many = json!({"data_type": "user", "data": {"id": 1}, "target_nodes": vec!["n2"; 257]});
    assert!(refusal(&many.to_string()).contains("257 targets"));
    let source = json!({"data_type": "user", "data": {"id": 1}, "source_node": "s".repeat(257)});
    assert!(refusal(&source.to_string()).contains("257 bytes"));
}

#[test]
fn data_that_is_nested_too_deep_is_refused_and_does_not_overflow_the_stack() {
    for depth in [200, 1_000_000] {
        let deep = format!("{}{}", "[".repeat(depth), "]".repeat(depth));
        let body = format!(r#"{{"data_type":"user","data":{{"id":1,"a":{deep}}}}}"#);
        let refusal = refusal(&body);
        assert!(refusal.contains("recursion limit"), "{refusal}");
    }
}

#[test]
fn the_fingerprint_depends_only_on_the_contents() {
    let first = task(GOLDEN).fingerprint;
    let spaced: Value = serde_json::from_str(GOLDEN).unwrap();
    let mut other = spaced.clone();
    other["task_id"] = json!("other");
    assert_eq!(
        task(&serde_json::to_string_pretty(&other).unwrap()).fingerprint,
        first
    );
    for (member, value) in [
        ("source_node", json!("x")),
        ("target_nodes", json!(["basic-server-3"])),
        ("data_type", json!("users")),
        ("data", json!({"id": 1})),
        ("priority", json!(6)),
        ("timestamp", json!("2025-09-19T16:15:48Z")),
    ] {
        let mut other = spaced.clone();
        other[member] = value;
        assert_ne!(task(&other.to_string()).fingerprint, first, "{member}");
    }
}

#[test]
fn a_new_id_is_a_uuid_of_version_7() {
    let id = new_id(0x0199_6000_abcd, [0xff; 10]);
    assert_eq!(id, "01996000-abcd-7fff-bfff-ffffffffffff");
    assert_eq!(new_id(1, [0; 10]), "00000000-0001-7000-8000-000000000000");
    assert!(is_id(&id));
}

#[test]
fn the_fingerprint_is_stable_and_sees_every_digit() {
    let of = |n| {
        task(&format!(
            r#"{{"data_type":"user","data":{{"n":{n},"id":1}}}}"#
        ))
        .fingerprint
    };
    let stored = blake3::hash(br#"[null,[],"user",0,null,{"id":1,"n":1.5}]"#);
    assert_eq!(of("1.50"), stored.to_hex().as_str());
    assert_ne!(of("100000000000000000000"), of("100000000000000000001"));
}

proptest! {
    #[test]
    fn a_task_with_a_changed_byte_is_refused_or_keeps_its_data(
        at in 0..GOLDEN.len(), byte in prop_oneof![4 => b' '..=b'~', 1 => any::<u8>()],
    ) {
        let mut body = GOLDEN.as_bytes().to_vec();
        body[at] = byte;
        if let Ok(task) = Task::from_json(&body) {
            prop_assert!(body.windows(task.data.len()).any(|part| part == &task.data[..]));
        }
    }

    #[test]
    fn a_valid_task_is_accepted_and_one_odd_member_causes_no_panic(
        id in "[!-~]{1,40}", kind in "[a-z]{1,20}", key in "[a-z梁]{1,40}", priority in 0..10,
        moment in "20[0-9]{2}-0[1-9]-1[0-9]T1[0-9]:[0-5][0-9]:00(\\.[0-9]{1,9})?(Z|[+-]0[0-9]:30)",
        member in prop::sample::select(vec!["/task_id", "/data_type", "/data/id", "/priority", "/timestamp"]),
        odd in prop_oneof![".{0,600}".prop_map(Value::from), any::<i64>().prop_map(Value::from)],
    ) {
        let mut body = json!({
            "task_id": id, "data_type": kind, "data": {"id": key}, "priority": priority, "timestamp": moment,
        });
        let valid = task(&body.to_string());
        prop_assert_eq!(valid.document.name(), key);
        *body.pointer_mut(member).unwrap() = odd;
        if let Ok(task) = Task::from_json(body.to_string().as_bytes()) {
            prop_assert_eq!(task.data, body["data"].to_string());
        }
    }
}
