//! Hints that suggest the supported equivalents of other SQL dialects' functions and syntax.

use crate::expression::CompileError;

/// The error reason when a job reads the current time. `RECENT` suggests the alternatives.
pub(crate) const NEEDS_END: &str = "it needs a query in SQL that ends, not a job or --follow";
pub(crate) const RECENT: &str = "for a moving period, write WHERE t > now() - INTERVAL '1' HOUR, \
    with a fixed interval and outside OR; for a fixed start, compare with a literal such as TIMESTAMP \
    '2026-01-31 12:00:00'; the time at which a record was sent is to_timestamp_ltz(_timestamp, 3)";

const POINTERS: [(&[&str], &str); 9] = [
    (
        &["first", "any", "earliest_by_offset"],
        "write min_by(x, t), or first_value(x)",
    ),
    (
        &["last", "latest_by_offset"],
        "write max_by(x, t), or last_value(x)",
    ),
    (&["formatdatetime"], "write strftime(t, '%Y-%m-%d %H:%M')"),
    (&["totimezone"], "write t AT TIME ZONE 'Europe/Berlin'"),
    (
        &["jsonextractstring", "jsonextractint", "jsonextractfloat"],
        "write field ->> 'member'",
    ),
    (
        &["multiif"],
        "write CASE WHEN a THEN x WHEN b THEN y ELSE z END",
    ),
    (&["age"], "write date_diff('second', earlier, later)"),
    (
        &["now", "today", "yesterday", "current_row_timestamp"],
        RECENT,
    ),
    (
        &["tumble_start", "tumble_end", "hop_start", "hop_end"],
        "use it outside of aggregates, in a query with that window in GROUP BY",
    ),
];

/// Sets the error's suggestion to the supported equivalent of `name`, if there is one.
pub(crate) fn with_pointer(mut error: CompileError, name: &str) -> CompileError {
    error.suggestion = pointer(name).or(error.suggestion);
    error
}

/// The suggestion for an unknown function, operator or phrase.
fn pointer(name: &str) -> Option<String> {
    let is_it = |known: &&str| known.eq_ignore_ascii_case(name);
    let found = POINTERS.iter().find(|(names, _)| names.iter().any(is_it));
    found.map(|(_, advice)| (*advice).to_owned())
}
