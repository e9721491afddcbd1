use proptest::prelude::*;
use proptest::sample::Index;

use super::*;
use crate::model::SEQ_MAX;

fn origin(replica: u8, epoch: u64) -> Origin {
    Origin {
        replica: ReplicaId([replica; 16]),
        epoch: Epoch(epoch),
    }
}

fn vector(ranges: &[(Origin, u64, u64)]) -> VersionVector {
    let mut vector = VersionVector::default();
    for &(origin, first, last) in ranges {
        vector.insert_range(origin, SeqRange { first, last });
    }
    vector
}

/// Ranges of a few origins, so that vectors have some in common.
fn ranges() -> impl Strategy<Value = Vec<(Origin, u64, u64)>> {
    let epoch = prop_oneof![
        0..4_u64,
        Just(u64::MAX),
        Just(1 << 39),
        (1 << 57)..(1_u64 << 57) + 3,
    ];
    let origin = (1..4_u8, epoch).prop_map(|(replica, epoch)| origin(replica, epoch));
    let range = prop_oneof![
        4 => (Just(1), 0..300_u64),
        3 => (1..40_u64, 0..9_u64),
        1 => (SEQ_MAX - 2..=SEQ_MAX, Just(0)),
    ];
    let range = (origin, range).prop_map(|(origin, (first, more))| (origin, first, first + more));
    proptest::collection::vec(range, 0..12)
}

/// Three vectors that mostly overlap.
fn vectors() -> impl Strategy<Value = [VersionVector; 3]> {
    (ranges(), ranges(), ranges(), any::<[bool; 3]>()).prop_map(|(common, one, other, with)| {
        let of = |with, own: &[_]| {
            let common = if with { common.as_slice() } else { &[] };
            vector(&[common, own].concat())
        };
        [of(with[0], &[]), of(with[1], &one), of(with[2], &other)]
    })
}

fn read<const N: usize>(bytes: &[u8]) -> Result<[VersionVector; N], DecodeError> {
    WireVectors(bytes.into()).read()
}

proptest! {
    #[test]
    fn vectors_round_trip([one, two, three] in vectors()) {
        let alone = WireVectors::new([&two]).read::<1>();
        prop_assert_eq!(alone, Ok([two.clone()]));
        let both = WireVectors::new([&two, &three]).read::<2>();
        prop_assert_eq!(both, Ok([two.clone(), three.clone()]));
        let all = WireVectors::new([&one, &two, &three]).read::<3>();
        prop_assert_eq!(all, Ok([one, two, three]));
    }

    #[test]
    fn only_the_canonical_encoding_decodes(
        [one, two, _] in vectors(),
        changes in proptest::collection::vec((any::<Index>(), any::<u8>(), 0..3_u8), 1..4),
    ) {
        let mut bytes = WireVectors::new([&one, &two]).0.into_owned();
        for (at, by, kind) in changes {
            let at = at.index(bytes.len() + 1);
            match (kind, bytes.get_mut(at)) {
                (0, Some(byte)) => *byte = by,
                (1, Some(_)) => drop(bytes.remove(at)),
                _ => bytes.insert(at, by % 4),
            }
        }
        if let Ok([one, two]) = read(&bytes) {
            prop_assert_eq!(&*WireVectors::new([&one, &two]).0, &bytes);
        }
        if let Ok([one]) = read(&bytes) {
            prop_assert_eq!(&*WireVectors::new([&one]).0, &bytes);
        }
    }
}

#[test]
fn the_encoding_matches_its_golden_bytes() {
    assert!(WireVectors::new([&VersionVector::default()]).0.is_empty());

    let (first, later) = (
        0x0123_4567_89ab_cdef,
        0x0123_4567_89ab_cdef + 0x01_0000_0007,
    );
    let has = vector(&[
        (origin(1, first), 1, 200),
        (origin(1, later), 3, 4),
        (origin(1, later), 6, 6),
        (origin(2, 0), 1, 1),
    ]);
    let horizon = vector(&[(origin(1, first), 1, 200), (origin(3, 5), 1, 2)]);

    let replica = |id: u8, origins_of_replica: u8| [&[id; 16][..], &[origins_of_replica]].concat();
    // 0x89abcdef and the lowest 7 bits of 0x67, doubled; then the higher bits.
    let first = [0xde, 0x9b, 0x57, 0x13, 0xcf, 0x8a, 0x8d, 0x09];
    let alone = [
        replica(1, 2),
        first.to_vec(),
        vec![0xc9, 1],
        vec![14, 0, 0, 0, 2, 0],
        vec![1, 2, 2, 1, 0, 0],
        replica(2, 1),
        vec![0, 0, 0, 0, 0, 0, 2],
    ];
    assert_eq!(*WireVectors::new([&has]).0, alone.concat());
    let both = [
        replica(1, 2),
        first.to_vec(),
        vec![0xc9, 1],
        vec![15, 0, 0, 0, 2, 0],
        vec![1, 2, 2, 1, 0, 0, 0],
        replica(2, 1),
        vec![1, 0, 0, 0, 0, 0, 2, 0],
        replica(3, 1),
        vec![11, 0, 0, 0, 0, 0, 0, 3],
    ];
    assert_eq!(*WireVectors::new([&has, &horizon]).0, both.concat());
}

#[test]
fn a_noncanonical_encoding_is_refused_with_the_reason() {
    let replica = |id: u8, rest: &[u8]| [&[id; 16][..], rest].concat();
    let life = [2, 0, 0, 0, 0, 0];
    let one = |set: &[u8]| replica(1, &[&[1], &life[..], set].concat());
    assert!(read::<1>(&one(&[9])).is_ok());
    for (bytes, reason) in [
        (one(&[]), "truncated"),
        (replica(1, &[0]), "a replica without origins"),
        (one(&[0]), "an origin without writes"),
        (one(&[0x89, 0]), "too long"),
        ([one(&[9]), one(&[9])].concat(), "out of order"),
        (
            replica(1, &[&[2], &life[..], &[9], &[0; 6], &[9]].concat()),
            "an epoch in a vector is invalid",
        ),
        // A single range from 1 and an empty set both have a shorter, canonical form.
        (one(&[1, 1, 0, 7]), "a range of sequence numbers is invalid"),
        (one(&[1, 0]), "a range of sequence numbers is invalid"),
        (
            replica(1, &[1, 3, 0, 0, 0, 0, 0, 9]),
            "encoded as different",
        ),
    ] {
        let refused = read::<1>(&bytes).unwrap_err().to_string();
        assert!(refused.contains(reason), "{refused}, not {reason}");
    }
    let same = replica(1, &[1, 3, 0, 0, 0, 0, 0, 9, 9]);
    assert!(read::<2>(&same).is_err());
}

/// The origins are those of a replica that was restarted every few hours.
#[test]
fn an_origin_takes_some_eight_bytes_however_many_vectors_have_it() {
    let life = |number: u64| {
        let epoch = (1_790_000_000_000 + number * 9_000_000) << 16 | (number * 40_503 % 65_536);
        (origin(1, epoch), 1, 1 + number * 7_919 % 10_000)
    };
    let origins_of_replica: Vec<_> = (0..1000).map(life).collect();
    let (has, horizon) = (
        vector(&origins_of_replica),
        vector(&origins_of_replica[..990]),
    );
    let bytes = WireVectors::new([&has]).len();
    assert!((7_000..9_000).contains(&bytes), "{bytes}");
    let together = WireVectors::new([&has, &has, &horizon]).len();
    assert!(together <= bytes + 30, "{together} and {bytes}");
}
