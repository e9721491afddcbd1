//! Lexing and validation of SQL fragments: types, defaults, index terms and constraints.
//!
//! A peer never sends statements. It sends names, which are quoted here, and fragments, which
//! must be self-contained and may call only well-known functions.
//!
//! A table travels as one fragment for each type, default, index or constraint, and the receiver builds the
//! statements. Fragments from a link or a backup must have no comments, statement separators, subqueries or
//! unbalanced parentheses.

use std::ops::Range;

use crate::dialect::Dialect;

/// The keywords, types and functions that may precede a parenthesis.
const CALLABLE: &str = "\
    all and any array as between case cast check convert default else from in include is key like not \
    null on or row then unique using when where with distinct interval xor div \
    btree brin gin gist hash hnsw ivfflat spgist \
    bigint binary bit char character datetime decimal double enum float int mediumint numeric set \
    smallint time timestamp tinyint varbinary varchar varying vector year second \
    abs array_length btrim cardinality ceil ceiling char_length character_length clock_timestamp \
    coalesce concat concat_ws curdate current_date current_time current_timestamp curtime date \
    date_format date_part date_trunc daterange dayofmonth decode encode extract floor \
    gen_random_bytes gen_random_uuid greatest hex if ifnull int4range int8range isnull json_array \
    json_build_array json_build_object json_extract json_length json_object json_type json_typeof \
    json_unquote json_valid json_value jsonb_array_length jsonb_build_array jsonb_build_object \
    jsonb_typeof lcase least left length localtime localtimestamp locate lower lpad ltrim md5 mod \
    month nextval now nullif num_nonnulls num_nulls numrange octet_length position pow power rand \
    random regexp_like regexp_replace replace reverse right round rpad rtrim setweight sha sha2 sha256 \
    sign split_part sqrt statement_timestamp substr substring timezone to_char to_tsvector \
    transaction_timestamp trim trunc tsrange tstzrange ucase unhex unix_timestamp upper utc_timestamp \
    uuid uuid_generate_v1 uuid_generate_v1mc uuid_generate_v4 uuid_to_bin uuidv4 uuidv7";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    Word,
    Identifier,
    String,
    Comment,
    Symbol,
    Unclosed,
}

#[derive(Clone, Debug)]
pub(crate) struct Token<'a> {
    pub(crate) class: Class,
    pub(crate) text: &'a str,
    pub(crate) span: Range<usize>,
    /// The number of enclosing parentheses. A parenthesis does not enclose itself.
    pub(crate) depth: i32,
}

impl Token<'_> {
    pub(crate) fn is(&self, text: &str) -> bool {
        self.text.eq_ignore_ascii_case(text)
    }

    /// The unquoted name, if this is a word or an identifier.
    pub(crate) fn name(&self) -> Option<String> {
        match self.class {
            Class::Word => Some(self.text.to_owned()),
            Class::Identifier => {
                let (inner, quote) = self.text[1..].split_at(self.text.len() - 2);
                Some(inner.replace(&quote.repeat(2), quote))
            }
            _ => None,
        }
    }
}

pub(crate) fn tokens(dialect: Dialect, text: &str) -> Vec<Token<'_>> {
    let mysql = dialect == Dialect::Mysql;
    let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_' || !c.is_ascii();
    let (mut found, mut start, mut depth) = (Vec::new(), 0, 0);
    while let Some(first) = text[start..].chars().next() {
        let rest = &text[start..];
        let (class, length) = match first {
            _ if first.is_ascii_whitespace() => {
                start += 1;
                continue;
            }
            _ if is_word(first) => (Class::Word, rest.find(|c| !is_word(c)).or(Some(rest.len()))),
            _ if rest.starts_with("--") || (mysql && first == '#') => {
                (Class::Comment, rest.find('\n').or(Some(rest.len())))
            }
            _ if rest.starts_with("/*") => {
                (Class::Comment, rest[2..].find("*/").map(|end| end + 4))
            }
            '\'' => (Class::String, quoted_length(rest, mysql)),
            '"' if mysql => (Class::String, quoted_length(rest, true)),
            '`' if dialect == Dialect::Postgres => (Class::Symbol, Some(1)),
            '"' | '`' => (Class::Identifier, quoted_length(rest, false)),
            '[' if dialect == Dialect::Sqlite => {
                (Class::Identifier, rest.find(']').map(|end| end + 1))
            }
            _ => (Class::Symbol, Some(1)),
        };
        let (class, length) =
            length.map_or((Class::Unclosed, rest.len()), |length| (class, length));
        let text = &rest[..length];
        depth -= i32::from(matches!(text, ")" | "]"));
        found.push(Token {
            class,
            text,
            span: start..start + length,
            depth,
        });
        depth += i32::from(matches!(text, "(" | "["));
        start += length;
    }
    found
}

fn quoted_length(text: &str, backslash_escapes: bool) -> Option<usize> {
    let bytes = text.as_bytes();
    let mut at = 1;
    loop {
        at += match *bytes.get(at)? {
            b'\\' if backslash_escapes => 2,
            byte if byte != bytes[0] => 1,
            _ if bytes.get(at + 1) == Some(&bytes[0]) => 2,
            _ => return Some(at + 1),
        };
    }
}

/// Removes comments, keeping the content of MySQL's `/*!50100 versioned */` ones.
pub(crate) fn uncommented(dialect: Dialect, text: &str) -> String {
    let mut plain = text.to_owned();
    for token in tokens(dialect, text)
        .iter()
        .rev()
        .filter(|token| token.class == Class::Comment)
    {
        let versioned = token
            .text
            .strip_prefix("/*!")
            .filter(|_| dialect == Dialect::Mysql);
        let content = versioned
            .and_then(|text| text.strip_suffix("*/"))
            .unwrap_or(" ");
        plain.replace_range(
            token.span.clone(),
            content.trim_start_matches(|c: char| c.is_ascii_digit()),
        );
    }
    plain
}

/// The items of the first parenthesised list, and the text after it.
pub(crate) fn list(dialect: Dialect, text: &str) -> (Vec<&str>, &str) {
    let (mut items, mut start) = (Vec::new(), 0);
    for token in tokens(dialect, text) {
        match (token.text, token.depth) {
            ("(", 0) => start = token.span.end,
            (",", 1) | (")", 0) => {
                items.push(text[start..token.span.start].trim());
                start = token.span.end;
                if token.depth == 0 {
                    break;
                }
            }
            _ => {}
        }
    }
    (items, text[start..].trim())
}

/// A column's definition without its name.
pub(crate) fn after_name(dialect: Dialect, text: &str) -> &str {
    tokens(dialect, text)
        .first()
        .map_or("", |name| text[name.span.end..].trim())
}

/// An index term without its sort order.
pub(crate) fn unordered(dialect: Dialect, term: &str) -> &str {
    match tokens(dialect, term).as_slice() {
        [.., before, last] if last.is("asc") || last.is("desc") => &term[..before.span.end],
        _ => term,
    }
}

/// Checks a fragment from a peer. The error names the part that is refused.
pub(crate) fn validate(dialect: Dialect, text: &str) -> Result<(), String> {
    let tokens = tokens(dialect, text);
    if tokens
        .last()
        .is_some_and(|last| last.depth != 0 || last.is("(") || last.is("["))
        || text.contains('\0')
    {
        return Err("an incomplete expression".to_owned());
    }
    for (at, token) in tokens.iter().enumerate() {
        let before = |steps: usize, text: &str| at >= steps && tokens[at - steps].is(text);
        let refused = match token.class {
            Class::Comment | Class::Unclosed => true,
            // PostgreSQL's E'...' has other escapes than the lexer assumes.
            Class::String => {
                dialect == Dialect::Postgres && text[..token.span.start].ends_with(['e', 'E'])
            }
            Class::Symbol => match token.text {
                ";" | "$" | "\\" | "{" => true,
                "@" | ":" | "#" | "?" => dialect != Dialect::Postgres,
                "," => token.depth == 0,
                _ => token.depth < 0,
            },
            _ if token.is("select") => true,
            // The bundled SQLite has no functions with side effects.
            _ if dialect == Dialect::Sqlite
                || !tokens.get(at + 1).is_some_and(|next| next.is("(")) =>
            {
                false
            }
            _ if before(1, ".") => !before(3, "references"),
            _ if before(1, "references") => false,
            // The name of a MySQL index, or a column with a prefix length.
            Class::Identifier if dialect == Dialect::Mysql => {
                token.depth > 1 || !tokens.iter().take(2).any(|token| token.is("key"))
            }
            _ => {
                let name = token.name().unwrap_or_default();
                !CALLABLE
                    .split(' ')
                    .any(|known| known.eq_ignore_ascii_case(&name))
            }
        };
        if refused {
            return Err(format!("`{}`", token.text));
        }
    }
    Ok(())
}
