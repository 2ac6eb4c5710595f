//! The parser refuses hostile SQL with bounded memory, stack and error text.

use std::thread;

use streamgauge_catalog::documents::parse_declarations;

use crate::{MIB, allocator};

/// A statement can have 65,536 tokens, and the parser holds a few copies of them.
const PEAK_BYTES_MAX: usize = 32 * MIB;
/// A quarter of the stack of tokio's threads. An overflow aborts the test program.
const STACK_BYTES: usize = MIB / 2;
/// An error neither quotes the whole statement nor is repeated for each of its parts.
const ERROR_BYTES_MAX: usize = 1_000;

/// The text of all errors in a statement, and the most memory that the parser held.
fn refusal(statement: &str) -> (String, usize) {
    let text = format!("topic: t\nsql: |\n  {statement}\n");
    let parse = move || allocator::peak_of(|| parse_declarations(&text, "t.yaml").err());
    let parser = thread::Builder::new().stack_size(STACK_BYTES).spawn(parse);
    let (errors, peak_bytes) = parser.unwrap().join().unwrap();
    let errors = errors.unwrap_or_else(|| panic!("accepted: {statement:.80}"));
    (errors.iter().map(ToString::to_string).collect(), peak_bytes)
}

#[test]
fn hostile_statements_are_refused_within_bounds() {
    let window = "TUMBLE(t, INTERVAL '1' MINUTE)";
    let count = |before: String| format!("SELECT {before}COUNT(*) AS n FROM s GROUP BY {window}");
    let keys = "a.b, ".repeat(9_000);
    for (statement, reason) in [
        ("(".repeat(60_000), "expected one query"),
        (
            format!("SELECT {}", "a,".repeat(30_000)),
            "more than 100 columns",
        ),
        (count("(".repeat(30_000)), "nested more than"),
        (count("NOT ".repeat(10_000)), "nested more than"),
        (
            format!("SELECT COUNT(*) AS n FROM s GROUP BY {keys}{window}"),
            "more than 100 columns",
        ),
        (
            format!(
                "SELECT {}1 FROM s GROUP BY CUBE (a, b, c, d, e, f)",
                "GROUPING(a)+".repeat(2_000)
            ),
            "more than 400 tokens",
        ),
        (
            format!(
                "SELECT COALESCE({}1) FROM s GROUP BY CUBE (a, b, c, d, e, f)",
                "GROUPING(a),".repeat(600)
            ),
            "once they are written out",
        ),
        (
            format!(
                "SELECT percentile(CASE WHEN x IN ({}1) THEN 1 END, ARRAY[{}0]) FROM s",
                "1,".repeat(9_000),
                "0,".repeat(150)
            ),
            "p must be a number",
        ),
        ("(".repeat(130_000), "more than 65536 tokens"),
        ("x".repeat(100_000), "X… is not supported"),
        ("x".repeat(200_000), "longer than 131072 bytes"),
    ] {
        let (error, peak_bytes) = refusal(&statement);
        let said = format!("{statement:.60}: {peak_bytes} bytes, {error:.300}");
        assert!(error.contains(reason), "{said}");
        assert!(error.len() <= ERROR_BYTES_MAX, "{said}");
        assert!(peak_bytes <= PEAK_BYTES_MAX, "{said}");
    }
}
