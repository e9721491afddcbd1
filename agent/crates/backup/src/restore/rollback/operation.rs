//! Rollback operations, and fallbacks for rejected ones.

use std::collections::BTreeMap;

use basic_agent_cluster::client::ClientError;
use basic_agent_types::data::{BatchOperation as Operation, Op};
use serde::Serialize;
use serde_json::value::RawValue;

/// Maximum number of set elements per operation.
const ELEMENTS_MAX: usize = 4096;

/// Fallbacks for a rejected operation, each a sequence of batches. First the operation is retried
/// alone. Then it is retried after a delete, because the current document may have another type
/// (such as a counter instead of a list). Finally, a large set is written in parts.
pub(super) fn attempts(operation: &Operation) -> Vec<Vec<Vec<Operation>>> {
    let mut fallbacks = vec![vec![vec![operation.clone()]]];
    let Some(value) = operation
        .value
        .as_deref()
        .filter(|_| operation.op == Op::Put)
    else {
        return fallbacks;
    };
    let change = |op, value| Operation {
        op,
        value,
        ttl: None,
        ..operation.clone()
    };
    fallbacks.push(vec![vec![change(Op::Delete, None), operation.clone()]]);
    let elements: Vec<&RawValue> = serde_json::from_str(value.get()).unwrap_or_default();
    if elements.len() > ELEMENTS_MAX {
        let (first, rest) = elements.split_at(ELEMENTS_MAX);
        let first = Operation {
            value: raw(&first),
            ..operation.clone()
        };
        let rest = rest.chunks(ELEMENTS_MAX);
        let added = rest.map(|part| change(Op::Patch, raw(&BTreeMap::from([("add", part)]))));
        let parts = std::iter::once(first).chain(added);
        fallbacks.push(parts.map(|part| vec![part]).collect());
    }
    fallbacks
}

fn raw(value: &impl Serialize) -> Option<Box<RawValue>> {
    serde_json::value::to_raw_value(value).ok()
}

/// Whether the error concerns particular documents, so that others may still be accepted.
pub(super) fn is_about_documents(error: &ClientError) -> bool {
    match error {
        ClientError::Refused { refusal } => {
            refusal.status().is_client_error() && !matches!(refusal.status().as_u16(), 401 | 429)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(value: &str) -> Operation {
        Operation {
            op: Op::Put,
            collection: "sets".to_owned(),
            key: "s".to_owned(),
            value: RawValue::from_string(value.to_owned()).ok(),
            if_match: None,
            if_absent: false,
            ttl: Some("5000ms".to_owned()),
        }
    }

    fn text(fallback: &[Vec<Operation>]) -> String {
        serde_json::to_string(fallback).unwrap()
    }

    #[test]
    fn a_refused_put_is_retried_after_a_delete_and_a_large_set_in_parts() {
        let fallbacks = attempts(&put("1e400"));
        assert_eq!(fallbacks.len(), 2);
        let over = r#"{"op":"put","collection":"sets","key":"s","value":1e400,"ttl":"5000ms"}"#;
        assert_eq!(text(&fallbacks[0]), format!("[[{over}]]"));
        let delete = r#"{"op":"delete","collection":"sets","key":"s"}"#;
        assert_eq!(text(&fallbacks[1]), format!("[[{delete},{over}]]"));

        let elements: Vec<u128> = (10_u128.pow(20)..).take(ELEMENTS_MAX * 2 + 1).collect();
        let fallbacks = attempts(&put(&serde_json::to_string(&elements).unwrap()));
        let parts: Vec<Op> = fallbacks[2].iter().map(|batch| batch[0].op).collect();
        assert_eq!(parts, [Op::Put, Op::Patch, Op::Patch]);
        let last = r#"[{"op":"patch","collection":"sets","key":"s","value":{"add":[100000000000000008192]}}]"#;
        assert_eq!(serde_json::to_string(&fallbacks[2][2]).unwrap(), last);
    }

    #[test]
    fn a_delete_has_no_fallback() {
        let delete = Operation {
            op: Op::Delete,
            value: None,
            ..put("1")
        };
        assert_eq!(attempts(&delete).len(), 1);
    }
}
