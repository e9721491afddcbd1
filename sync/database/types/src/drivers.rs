//! Translates the errors of the database drivers.

use basic_os::causes::root_cause;
use rusqlite::ErrorCode;

use crate::error::{Code, Error};

impl From<mysql_async::Error> for Error {
    fn from(error: mysql_async::Error) -> Self {
        let mysql_async::Error::Server(error) = error else {
            let message = root_cause(&error);
            let code = if message.contains("too large") {
                Code::TooLarge
            } else {
                Code::Connection
            };
            return Self::new(code, message);
        };
        let code = match error.code {
            1045 | 1698 => Code::Authentication,
            1044 | 1142 | 1143 | 1227 | 1419 => Code::Privilege,
            1040 | 1049 | 1053 | 1927 => Code::Connection,
            1036 | 1290 | 1792 | 1836 => Code::ReadOnly,
            1021 | 1114 => Code::Full,
            1020 | 1205 | 1213 | 1412 | 1615 => Code::Busy,
            1048 | 1062 | 1364 | 1586 | 3819 | 4025 => Code::Constraint,
            _ if error.message.contains("max_allowed_packet") => Code::TooLarge,
            _ => Code::Other,
        };
        // SIGNAL's message may hold any value.
        if error.code == 1644 || error.state.starts_with("45") {
            return Self::new(
                code,
                format!(
                    "a trigger or routine raised an error (SQLSTATE {})",
                    error.state
                ),
            );
        }
        // Other messages may quote a row's value, which comes before the name of its key or column.
        let text = &error.message;
        let names_only = !matches!(error.code, 1062 | 1586)
            && (code != Code::Other || error.state.starts_with("42"));
        let subject = text
            .rfind(" for key '")
            .or_else(|| text.rfind(" for column '"))
            .or_else(|| text.rfind("' for column `"));
        let mut quotes = text.match_indices('\'').map(|(at, _)| at);
        let opening = quotes.find(|at| !text[..*at].ends_with(char::is_alphabetic));
        let message =
            match opening.filter(|quote| !names_only && subject.is_none_or(|at| *quote < at)) {
                Some(quote) => format!(
                    "{}(hidden){}",
                    &text[..quote],
                    &text[subject.unwrap_or(text.len())..]
                ),
                None => text.clone(),
            };
        Self::new(code, format!("{message} (error {})", error.code))
    }
}

impl From<tokio_postgres::Error> for Error {
    fn from(error: tokio_postgres::Error) -> Self {
        let Some(error) = error.as_db_error() else {
            let cause = std::error::Error::source(&error).map(|cause| format!(": {cause}"));
            return Self::new(
                Code::Connection,
                format!("{error}{}", cause.unwrap_or_default()),
            );
        };
        let state = error.code().code();
        let code = match (state, state.get(..2).unwrap_or_default()) {
            ("42501", _) => Code::Privilege,
            ("25006", _) => Code::ReadOnly,
            ("53100", _) => Code::Full,
            ("55P03", _) | (_, "40") => Code::Busy,
            (_, "28") => Code::Authentication,
            (_, "08" | "3D" | "57") => Code::Connection,
            (_, "23") => Code::Constraint,
            _ => Code::Other,
        };
        // A routine's own message may hold any value.
        if error.routine() == Some("exec_stmt_raise") || state.starts_with("P0") {
            return Self::new(code, format!("a trigger or function raised an error (SQLSTATE {state})"))
                .next("the database server's log has its message; correct the routine, or the rows that it rejects");
        }
        // Data exceptions quote the offending value.
        let mut parts = error
            .message()
            .split(|c| c == '"' && state.starts_with("22"));
        let error = Self::new(
            code,
            format!("{} (SQLSTATE {state})", parts.next().unwrap_or_default()),
        );
        match state {
            "42704" | "42883" => error.next("create that type, collation or function on this node"),
            "2BP01" | "0A000" => error.next("drop the table's excluded views and triggers on this node, and create them again afterwards"),
            _ => error,
        }
    }
}

impl From<rusqlite::Error> for Error {
    fn from(error: rusqlite::Error) -> Self {
        let code = match error.sqlite_error_code() {
            Some(ErrorCode::DatabaseBusy | ErrorCode::DatabaseLocked) => Code::Busy,
            Some(ErrorCode::ConstraintViolation) => Code::Constraint,
            Some(ErrorCode::ReadOnly) => Code::ReadOnly,
            Some(ErrorCode::DiskFull) => Code::Full,
            Some(ErrorCode::CannotOpen | ErrorCode::NotADatabase | ErrorCode::SystemIoFailure) => {
                Code::Connection
            }
            _ => Code::Other,
        };
        Self::new(code, error.to_string())
    }
}
