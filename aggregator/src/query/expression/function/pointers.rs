//! Hints that name our counterparts of the functions and the syntax of other SQL dialects.

use crate::query::expression::CompileError;

/// For a condition on the current time.
pub(crate) const RECENT: &str = "compare with a literal such as TIMESTAMP '2026-01-31 12:00:00', \
                                 or with the record's own time: to_timestamp_ltz(_timestamp, 3)";

const POINTERS: [(&[&str], &str); 9] = [
    (
        &["date_trunc", "datetrunc", "timestamp_trunc"],
        "write FLOOR(t TO HOUR), with the unit after TO",
    ),
    (
        &["time_bucket", "date_bin", "tostartofinterval"],
        "write GROUP BY TUMBLE(t, INTERVAL '5' MINUTE) and select window_start, or for a whole \
         unit FLOOR(t TO MINUTE)",
    ),
    (
        &["split_part"],
        "write split_index(s, ',', 0), which counts from 0",
    ),
    (&["string_agg", "group_concat"], "write listagg(s, ',')"),
    (&["any_value", "arbitrary"], "write first_value(x)"),
    (
        &["->", "->>", "#>", "#>>"],
        "write field.member, or for JSON inside a text json_value(field, '$.member')",
    ),
    (
        &["at time zone"],
        "write convert_tz(t, 'UTC', 'Europe/Berlin')",
    ),
    (&["now", "current_row_timestamp"], RECENT),
    (
        &["tumble_start", "tumble_end", "hop_start", "hop_end"],
        "it stands outside of aggregates, in a query with that window in GROUP BY",
    ),
];

impl CompileError {
    /// Suggests what stands for this name here, if something does.
    pub(crate) fn pointing_from(mut self, name: &str) -> CompileError {
        self.suggestion = pointer(name).or(self.suggestion);
        self
    }
}

/// The suggestion for an unknown function, operator or phrase.
fn pointer(name: &str) -> Option<String> {
    let is_it = |known: &&str| known.eq_ignore_ascii_case(name);
    let found = POINTERS.iter().find(|(names, _)| names.iter().any(is_it));
    found.map(|(_, advice)| (*advice).to_owned())
}
