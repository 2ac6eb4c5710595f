//! The lists of `functions.md`, from the expression compiler's tables.

use streamgauge_aggregator::expression::{Signature, aggregate_functions, scalar_functions};

use crate::markdown::{code, table};
use crate::page;

/// One test, because the explanations cannot be read while the page is being rewritten.
#[test]
fn the_pages_list_and_explain_every_function() {
    let sections = [
        ("scalar-functions", list(scalar_functions())),
        ("aggregate-functions", list(aggregate_functions())),
    ];
    page::check("functions.md", &sections);
    assert_explained("functions.md", scalar_functions());
    assert_explained("aggregates.md", aggregate_functions());
}

fn list(functions: impl Iterator<Item = Signature>) -> String {
    let mut functions: Vec<Signature> = functions.collect();
    functions.sort_by_key(|function| function.name);
    let rows = functions.into_iter().map(|function| {
        let arguments = match function.arguments.into_inner() {
            (min, max) if min == max => min.to_string(),
            (min, max) => format!("{min} to {max}"),
        };
        [code(function.name), arguments]
    });
    table(["Function", "Arguments"], rows)
}

/// An explanation shows a call. The generated lists show only names, so they do not count.
fn assert_explained(name_of_page: &str, functions: impl Iterator<Item = Signature>) {
    let page = page::read(name_of_page);
    for Signature { name, .. } in functions {
        assert!(
            page.contains(&format!("`{name}(")),
            "docs/reference/{name_of_page} does not explain {name}"
        );
    }
}
