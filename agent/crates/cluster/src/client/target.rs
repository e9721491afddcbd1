//! Request targets: percent-encoded API paths and queries.

use crate::outbound::escape;

/// The path and query of a request (RFC 9112, section 3.2.1).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    text: String,
    has_query: bool,
}

impl Target {
    /// A path of the API such as `/v1/members`, known to need no escapes.
    pub fn new(path: &'static str) -> Self {
        Self {
            text: path.to_owned(),
            has_query: false,
        }
    }

    /// Appends a path segment, escaping it as needed.
    pub fn segment(mut self, segment: &str) -> Self {
        self.text.push('/');
        self.text.push_str(&escape(segment));
        self
    }

    /// Appends a query parameter.
    pub fn parameter(mut self, name: &'static str, value: &str) -> Self {
        self.text.push(if self.has_query { '&' } else { '?' });
        self.text.push_str(name);
        self.text.push('=');
        self.text.push_str(&escape(value));
        self.has_query = true;
        self
    }

    /// Appends a query parameter if there is a value.
    pub fn optional(self, name: &'static str, value: Option<&str>) -> Self {
        match value {
            Some(value) => self.parameter(name, value),
            None => self,
        }
    }

    /// The target as it is sent.
    pub fn as_str(&self) -> &str {
        &self.text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_escaped_so_that_they_stay_one_segment() {
        let target = Target::new("/v1/data")
            .segment("users")
            .segment("a/b c?#%梁");
        assert_eq!(
            target.as_str(),
            "/v1/data/users/a%2Fb%20c%3F%23%25%E6%A2%81"
        );
        assert_eq!(
            Target::new("/v1/data").segment("..").as_str(),
            "/v1/data/%2E%2E"
        );
    }

    #[test]
    fn parameters_are_escaped_and_joined() {
        let target = Target::new("/v1/watch")
            .parameter("collection", "a&b")
            .optional("from", None);
        assert_eq!(
            target.optional("prefix", Some("x=")).as_str(),
            "/v1/watch?collection=a%26b&prefix=x%3D"
        );
    }
}
