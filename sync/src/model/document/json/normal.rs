//! Normal forms of JSON text that never round a number.

use std::collections::BTreeMap;

use serde_json::value::RawValue;
use serde_json::{Number, Value};

use super::{DEPTH_MAX, check};

/// A number that needs more zeros than this is written with an exponent.
const PADDING_MAX: usize = 32;

/// The text with sorted names, uniform escapes and no spaces. Numbers stay as written.
///
/// # Errors
/// The text is not a valid document.
pub fn compact_json(text: &str) -> serde_json::Result<String> {
    check(text.as_bytes(), DEPTH_MAX)?;
    rewrite(text.trim(), str::to_owned)
}

/// Like [`compact_json`], but numbers are respelled too, so that `1.50` equals `15e-1`.
///
/// # Errors
/// The text is not a valid document.
pub fn canonical_json(text: &str) -> serde_json::Result<String> {
    check(text.as_bytes(), DEPTH_MAX)?;
    rewrite(text.trim(), canonical_number)
}

fn rewrite(text: &str, number: fn(&str) -> String) -> serde_json::Result<String> {
    let mut items = Vec::new();
    Ok(match text.as_bytes().first() {
        Some(b'{') => {
            for (name, value) in serde_json::from_str::<BTreeMap<String, &RawValue>>(text)? {
                let value = rewrite(value.get(), number)?;
                items.push(format!("{}:{value}", Value::from(name)));
            }
            format!("{{{}}}", items.join(","))
        }
        Some(b'[') => {
            for value in serde_json::from_str::<Vec<&RawValue>>(text)? {
                items.push(rewrite(value.get(), number)?);
            }
            format!("[{}]", items.join(","))
        }
        Some(b'-' | b'0'..=b'9') => number(text),
        _ => serde_json::from_str::<Value>(text)?.to_string(),
    })
}

/// Stored set elements and task fingerprints use `serde_json`'s spelling, so that spelling
/// is kept whenever it has the exact value.
fn canonical_number(text: &str) -> String {
    let exact = exact(text);
    let usual = text.parse::<Number>().ok().map(|number| number.to_string());
    let usual = usual.filter(|usual| self::exact(usual) == exact);
    usual.or(exact).unwrap_or_else(|| text.to_owned())
}

/// One spelling for each decimal value; `None` if the exponent overflows.
fn exact(text: &str) -> Option<String> {
    let (sign, text) = text.split_at(usize::from(text.starts_with('-')));
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let all = format!("{whole}{fraction}");
    let digits = all.trim_matches('0');
    if digits.is_empty() {
        return Some("0".to_owned());
    }
    let end = i64::try_from(all.trim_end_matches('0').len()).ok()?;
    let shift = i64::try_from(whole.len()).ok()? - end;
    let exponent = exponent.parse::<i64>().ok()?.checked_add(shift)?;
    let places = usize::try_from(exponent.unsigned_abs()).ok()?;
    Some(if exponent >= 0 && places <= PADDING_MAX {
        format!("{sign}{digits}{}", "0".repeat(places))
    } else if exponent < 0 && places <= digits.len() + PADDING_MAX {
        let padded = "0".repeat((places + 1).saturating_sub(digits.len())) + digits;
        let (whole, fraction) = padded.split_at(padded.len() - places);
        format!("{sign}{whole}.{fraction}")
    } else {
        format!("{sign}{digits}e{exponent}")
    })
}
