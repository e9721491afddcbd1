//! The Lua scripts that clients have sent. Redis does not replicate them, and a moved client would not send them again.

use std::collections::BTreeMap;

use parking_lot::Mutex;

const COUNT_MAX: usize = 1000;
const BYTES_MAX: usize = 4 << 20;

#[derive(Default)]
pub(super) struct Scripts(Mutex<Cache>);

pub(super) struct Script {
    text: String,
    origin: Origin,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Origin {
    /// `SCRIPT LOAD`, which evicts the oldest script from a full cache.
    Loaded,
    /// `EVAL`, which does not, because some apps send a new text each time.
    Evaluated,
}

#[derive(Default)]
struct Cache {
    /// The texts, numbered in the order of their arrival.
    texts: BTreeMap<String, u64>,
    bytes: usize,
    arrivals: u64,
}

impl Scripts {
    /// The script, unless it is known or has no place.
    pub(super) fn wanted(&self, text: &str, origin: Origin) -> Option<Script> {
        self.0.lock().admits(text, origin).then(|| Script {
            text: text.to_owned(),
            origin,
        })
    }

    pub(super) fn add(&self, script: Script) {
        self.0.lock().add(script);
    }

    /// Takes the writer's scripts.
    pub(super) fn replace(&self, texts: &[String]) {
        let mut cache = Cache::default();
        for text in texts.iter().cloned() {
            let origin = Origin::Loaded;
            cache.add(Script { text, origin });
        }
        *self.0.lock() = cache;
    }

    /// The texts, oldest first.
    pub(super) fn texts(&self) -> Vec<String> {
        let cache = self.0.lock();
        let mut texts = Vec::from_iter(&cache.texts);
        texts.sort_by_key(|(_, arrival)| **arrival);
        texts.into_iter().map(|(text, _)| text.clone()).collect()
    }
}

impl Cache {
    fn admits(&self, text: &str, origin: Origin) -> bool {
        !self.texts.contains_key(text) && (origin == Origin::Loaded || self.fits(text))
    }

    fn fits(&self, text: &str) -> bool {
        self.texts.len() < COUNT_MAX && self.bytes + text.len() <= BYTES_MAX
    }

    fn add(&mut self, Script { text, origin }: Script) {
        if !self.admits(&text, origin) {
            return;
        }
        while !self.fits(&text) {
            let Some((oldest, _)) = self.texts.iter().min_by_key(|(_, arrival)| **arrival) else {
                return;
            };
            let oldest = oldest.clone();
            self.bytes -= oldest.len();
            self.texts.remove(&oldest);
        }
        self.bytes += text.len();
        self.arrivals += 1;
        self.texts.insert(text, self.arrivals);
    }
}
