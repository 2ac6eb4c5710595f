//! Encodes a sort key as a string with the same order, so that several keys can be concatenated.

use crate::expression::{Type, Typed};

/// The SQL for the encoded key, which is never NULL and has only digits, capitals and dots.
pub(crate) fn sort_key(value: &Typed, is_descending: bool, nulls_first: bool) -> String {
    let mut key = sortable(value);
    if is_descending {
        key = format!("TRANSLATE({key}, '.0123456789ABCDEF', 'ZFEDCBA9876543210')");
    }
    let of_null = if nulls_first { 0 } else { 2 };
    format!("COALESCE('1' || {key}, '{of_null}')")
}

/// Encodes a value as hex digits and dots that sort like it. No encoding is a prefix of another.
fn sortable((value, found): &Typed) -> String {
    let magnitude = match found {
        Type::Whole => format!("LPAD(REPLACE(CAST({value} AS STRING), '-', ''), 19, '0')"),
        Type::Decimal => format!(
            "LPAD(REPLACE(CAST(CAST({value} AS {}) AS STRING), '-', ''), 39, '0')",
            found.of_results()
        ),
        Type::Double => {
            let part = |at| format!("SPLIT_INDEX(PRINTF('%.16e', ABS({value})), 'e', {at})");
            let exponent = format!("TRY_CAST({} AS INT)", part(1));
            format!("CAST(2000 + {exponent} AS STRING) || {}", part(0))
        }
        _ => return format!("(HEX(CAST({value} AS STRING)) || '.')"),
    };
    let negative = format!("TRANSLATE({magnitude}, '0123456789', '9876543210')");
    format!(
        "CASE WHEN {value} < 0 THEN '0' || {negative} WHEN {value} = 0 THEN '1' \
         ELSE '2' || {magnitude} END"
    )
}
