//! Properties that must hold for any input from clients and endpoints.
//!
//! There is one function per kind of input, which panics with a description if a property is
//! violated. The fuzz targets (`tests/fuzz`), corpus replay and random-input tests all call them.
//! They are not compiled into the agent: only cargo-fuzz builds with `--cfg fuzzing`.

pub use crate::proxy::fuzzing::{leading, request, response};

/// The name of a fuzz target and its corpus, and the function that checks the property.
pub type Property = (&'static str, fn(&[u8]));

/// All kinds of input that this crate reads.
pub const PROPERTIES: [Property; 3] = [
    ("leading", leading),
    ("request", request),
    ("response", response),
];

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use proptest::prelude::*;
    use proptest::sample::Index;

    use super::*;

    /// The inputs of a target, each with its name.
    fn corpus(target: &str) -> Vec<(String, Vec<u8>)> {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/fuzz/corpus");
        let files = fs::read_dir(directory.join(target)).unwrap();
        let read = files.map(|file| {
            let path = file.unwrap().path();
            let name = path.file_name().unwrap().to_string_lossy().into_owned();
            (name, fs::read(path).unwrap())
        });
        let mut inputs: Vec<_> = read.collect();
        inputs.sort();
        assert!(!inputs.is_empty(), "the corpus of {target} is empty");
        inputs
    }

    /// The first byte sets the piece length, so varying it splits the input at every position.
    #[test]
    fn every_input_of_every_corpus_keeps_its_property_in_pieces_of_any_length() {
        for (target, property) in PROPERTIES {
            for (name, mut bytes) in corpus(target) {
                eprintln!("{target}/{name}: {} bytes", bytes.len());
                property(&bytes);
                for first in 0..=u8::MAX {
                    bytes[0] = first;
                    property(&bytes);
                }
            }
        }
    }

    proptest! {
        /// Mutates, deletes or duplicates bytes, so most inputs stay nearly valid.
        #[test]
        fn inputs_like_those_of_the_corpus_keep_their_property(
            target in any::<Index>(),
            input in any::<Index>(),
            harm in prop::collection::vec((0u8..3, any::<Index>(), any::<u8>()), 0..4),
        ) {
            let (target, property) = target.get(&PROPERTIES);
            let corpus = corpus(target);
            let mut bytes = input.get(&corpus).1.clone();
            for (kind, place, byte) in harm {
                if bytes.is_empty() {
                    break;
                }
                let place = place.index(bytes.len());
                match kind {
                    0 => bytes[place] = byte,
                    1 => drop(bytes.remove(place)),
                    _ => bytes.insert(place, bytes[place]),
                }
            }
            property(&bytes);
        }
    }
}
