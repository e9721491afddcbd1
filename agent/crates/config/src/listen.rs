//! The further addresses of a relay.

use std::net::SocketAddr;

use toml_edit::{Array, Value};

use crate::hook::{strings, texts};
use crate::value::{FlagShape, Setting, ValueError};

const ADDRESSES_MAX: usize = 32;

/// The value of `[database] listen` and `[redis] listen`.
#[derive(Clone, PartialEq, PartialOrd)]
pub(crate) struct ListenAddresses(pub(crate) Vec<SocketAddr>);

impl ListenAddresses {
    fn new(texts: Vec<&str>) -> Result<Self, ValueError> {
        if texts.len() > ADDRESSES_MAX {
            return Err(ValueError::TooMany {
                count: texts.len(),
                max: ADDRESSES_MAX,
            });
        }
        let parse = |text: &str| match SocketAddr::from_text(text)? {
            address if address.port() == 0 => Err(ValueError::Malformed {
                value: text.to_owned(),
                expected: "an address with a port other than 0",
            }),
            address => Ok(address),
        };
        let addresses: Result<_, _> = texts.into_iter().map(parse).collect();
        addresses.map(Self)
    }
}

impl Setting for ListenAddresses {
    const EXPECTED: &'static str = "an array of addresses such as [\"10.0.0.1:5432\"]";
    const FLAG_SHAPE: FlagShape = FlagShape::Many;

    fn from_text(text: &str) -> Result<Self, ValueError> {
        Self::new(texts(text))
    }

    fn to_text(&self) -> String {
        Vec::from_iter(self.0.iter().map(SocketAddr::to_string)).join(",")
    }

    fn from_toml(value: &Value) -> Result<Self, ValueError> {
        Self::new(strings::<Self>(value)?)
    }

    fn to_toml(&self) -> Value {
        Value::from(Array::from_iter(self.0.iter().map(SocketAddr::to_string)))
    }
}
