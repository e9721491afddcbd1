//! Every corruption of a backup is detected, at the cost of at most one frame.

use proptest::prelude::*;

use super::super::frame::{HEADER_BYTES, Kind};
use super::*;

fn secret() -> BackupKey {
    BackupKey::derive("a secret of thirty-two characters")
}

/// A backup of a few writes.
fn small() -> Vec<u8> {
    let mut node = Node::new(1);
    node.put("u1", "梁鑫");
    node.put("u2", "first");
    node.put("u2", "second");
    node.delete("u1");
    node.backed_up()
}

/// Where each frame begins and ends.
fn frames(bytes: &[u8]) -> Vec<std::ops::Range<usize>> {
    let mut at = HEADER_BYTES;
    let mut frames = Vec::new();
    while at < bytes.len() {
        let length = u32::from_be_bytes(bytes[at + 5..at + 9].try_into().unwrap());
        let end = at + 9 + length as usize + 32;
        frames.push(at..end);
        at = end;
    }
    frames
}

#[test]
fn a_backup_whose_key_had_a_byte_order_mark_opens_without_the_mark() {
    let marked = BackupKey::derive("\u{feff}a secret of thirty-two characters");
    assert!(items(&sealed(&small(), &marked), Some(&secret())).is_ok());
}

#[test]
fn a_backup_round_trips_with_and_without_encryption() {
    let plain = small();
    let items = items(&plain, None).unwrap();
    let Item::Manifest(manifest) = &items[0] else {
        panic!("{items:?}");
    };
    assert_eq!((manifest.cluster.as_str(), manifest.began_ms), ("c1", 5));
    let Item::End(totals) = items.last().unwrap() else {
        panic!("{items:?}");
    };
    assert_eq!(
        (totals.writes, totals.deletions, totals.ended_ms),
        (2, 1, 9)
    );
    let sealed = sealed(&plain, &secret());
    assert_eq!(super::items(&sealed, Some(&secret())).unwrap(), items);
    // Searching for plaintext would prove nothing, because compression also hides it.
    for frame in frames(&plain) {
        let body = &plain[frame.start + 9..frame.end - 32];
        assert!(body.len() > 8, "shorter ones could be there by chance");
        assert!(!sealed.windows(body.len()).any(|window| window == body));
    }
}

#[test]
fn every_flipped_bit_is_detected() {
    let plain = small();
    let sealed = sealed(&plain, &secret());
    for (bytes, key) in [(&plain, None), (&sealed, Some(secret()))] {
        let frames = frames(bytes);
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 1 << (at % 8);
            let error = items(&changed, key.as_ref()).unwrap_err();
            let frame = frames.iter().position(|frame| frame.contains(&at));
            let reported = match (&error, frame) {
                (BackupError::NotABackup, None) => at < 8,
                (BackupError::Header, None) => at >= 8,
                // A corrupt length in one of the last frames can point past the end of the file.
                (BackupError::Cut { frame, .. }, Some(is)) => *frame as usize == is,
                (BackupError::Damaged { frame, .. }, Some(is)) => *frame as usize == is,
                (BackupError::Order { frame, .. }, Some(is)) => *frame as usize == is,
                _ => false,
            };
            assert!(
                reported,
                "byte {at} of {}, frame {frame:?}: {error}",
                bytes.len()
            );
        }
    }
}

#[test]
fn every_truncation_is_detected() {
    let plain = small();
    let sealed = sealed(&plain, &secret());
    for (bytes, key) in [(&plain, None), (&sealed, Some(secret()))] {
        for length in 0..bytes.len() {
            let error = items(&bytes[..length], key.as_ref()).unwrap_err();
            match error {
                BackupError::NotABackup => assert_eq!(length, 0),
                BackupError::Cut { at, .. } => assert_eq!(at, length as u64),
                other => panic!("{length}: {other}"),
            }
        }
        let longer = [bytes.as_slice(), b"x"].concat();
        let error = items(&longer, key.as_ref()).unwrap_err();
        let at = bytes.len() as u64;
        assert_eq!(error, BackupError::Trailing { at });
    }
}

#[test]
fn missing_duplicated_swapped_or_foreign_frames_are_detected() {
    let plain = small();
    let other = {
        let mut node = Node::new(2);
        node.put("u9", "other");
        node.backed_up()
    };
    let sealed_one = sealed(&plain, &secret());
    // The same contents, encrypted with the same key.
    let sealed_two = sealed(&plain, &secret());
    for (bytes, other, key) in [
        (&plain, &other, None),
        (&sealed_one, &sealed_two, Some(secret())),
    ] {
        let at = frames(bytes);
        let theirs = frames(other);
        let frame = |n: usize| &bytes[at[n].clone()];
        let begin = &bytes[..at[1].start];
        let end = &bytes[at[2].start..];
        let cases = [
            ("missing", [begin, end].concat()),
            ("doubled", [begin, frame(1), frame(1), end].concat()),
            (
                "swapped",
                [begin, frame(2), frame(1), &bytes[at[3].start..]].concat(),
            ),
            ("foreign", [begin, &other[theirs[1].clone()], end].concat()),
        ];
        for (case, bytes) in cases {
            let error = items(&bytes, key.as_ref()).unwrap_err();
            let reported = match case {
                "foreign" => matches!(error, BackupError::Damaged { frame: 1, .. }),
                _ => matches!(error, BackupError::Order { .. }),
            };
            assert!(reported, "{case}: {error}");
        }
    }
}

#[test]
fn frames_cannot_be_forged_without_the_key() {
    let plain = small();
    let theirs = sealed(
        &plain,
        &BackupKey::derive("another secret of some characters"),
    );
    let ours = sealed(&plain, &secret());
    // A valid frame number and checksum, around a body encrypted with another key.
    let body = &theirs[frames(&theirs)[0].clone()];
    let body = &body[..body.len() - 32];
    let checksum = blake3::hash(&[&ours[HEADER_BYTES - 32..HEADER_BYTES], body].concat());
    let forged = [&ours[..HEADER_BYTES], body, checksum.as_bytes()].concat();
    let error = items(&forged, Some(&secret())).unwrap_err();
    assert!(
        matches!(error, BackupError::Forged { frame: 0, .. }),
        "{error}"
    );
}

#[test]
fn wrong_missing_or_unexpected_keys_are_reported() {
    let plain = small();
    let sealed = sealed(&plain, &secret());
    let other = BackupKey::derive("another secret of some characters");
    assert_eq!(items(&sealed, Some(&other)), Err(BackupError::WrongKey));
    assert_eq!(items(&sealed, None), Err(BackupError::KeyNeeded));
    let unneeded = Err(BackupError::KeyNotNeeded);
    assert_eq!(items(&plain, Some(&secret())), unneeded);
    assert!(!format!("{:?}", secret()).contains("secret of"));
}

#[test]
fn other_files_and_newer_formats_are_distinguished() {
    let other = items(b"\x1f\x8b a compressed file of another program", None);
    assert_eq!(other, Err(BackupError::NotABackup));
    let mut later = small();
    later[9] = 2;
    let sum = blake3::hash(&later[..HEADER_BYTES - 32]);
    later[HEADER_BYTES - 32..HEADER_BYTES].copy_from_slice(sum.as_bytes());
    let found = 2;
    assert_eq!(items(&later, None), Err(BackupError::TooNew { found }));
}

#[test]
fn a_decompression_bomb_is_limited_to_one_frame() {
    // An excessive length is rejected before the body arrives.
    let mut long = small();
    long.truncate(HEADER_BYTES);
    long.extend([0, 0, 0, 0, 1, 0x7f, 0xff, 0xff, 0xff]);
    let at = HEADER_BYTES as u64;
    let corrupted = BackupError::Damaged { frame: 0, at };
    assert_eq!(items(&long, None), Err(corrupted));
    // A decompression bomb.
    let mut sealer = Sealer::plain();
    let mut bomb = sealer.header().to_vec();
    let packed = zstd::bulk::compress(&vec![b' '; 64 << 20], 19).unwrap();
    bomb.extend(sealer.frame(Kind::Manifest, &packed).unwrap());
    let error = items(&bomb, None).unwrap_err();
    assert!(
        matches!(error, BackupError::Content { frame: 0, .. }),
        "{error}"
    );
}

#[test]
fn frames_in_an_invalid_order_are_detected() {
    let manifest = br#"{"cluster":"c1"}"#.as_slice();
    let one = br#"{"writes":1}"#.as_slice();
    let none = b"{}".as_slice();
    let empty = b"".as_slice();
    for frames in [
        vec![(Kind::Writes, empty)],
        vec![(Kind::Manifest, manifest), (Kind::Manifest, manifest)],
        // A full backup that lacks a claim.
        vec![(Kind::Manifest, manifest), (Kind::End, none)],
        vec![
            (Kind::Manifest, manifest),
            (Kind::Claim, empty),
            (Kind::Writes, empty),
        ],
        vec![
            (Kind::Manifest, manifest),
            (Kind::Claim, empty),
            (Kind::End, one),
        ],
    ] {
        let mut sealer = Sealer::plain();
        let mut bytes = sealer.header().to_vec();
        for (kind, content) in frames {
            bytes.extend(sealer.content(kind, content).unwrap());
        }
        let error = items(&bytes, None).unwrap_err();
        assert!(matches!(error, BackupError::Content { .. }), "{error}");
    }
}

proptest! {
    #[test]
    fn any_bytes_are_refused_without_a_panic(bytes: Vec<u8>, whole: bool) {
        let bytes = match whole {
            true => bytes,
            false => [&small()[..HEADER_BYTES], &bytes].concat(),
        };
        prop_assert!(items(&bytes, None).is_err());
    }

    #[test]
    fn any_content_is_refused_or_valid(content: Vec<u8>, kind in 1..=3_u8) {
        let mut sealer = Sealer::plain();
        let mut bytes = sealer.header().to_vec();
        if kind > 1 {
            bytes.extend(sealer.content(Kind::Manifest, b"{}").unwrap());
        }
        let kind = [Kind::Manifest, Kind::Writes, Kind::Claim][usize::from(kind) - 1];
        bytes.extend(sealer.content(kind, &content).unwrap());
        prop_assert!(items(&bytes, None).is_err(), "it has no end");
    }
}
