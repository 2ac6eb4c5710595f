//! The tables of `functions.md`, from those of the expression compiler.

use streamgauge_logical_plan::expression::{
    FunctionReference, Signature, aggregate_functions, function_synonyms, scalar_function_reference,
};

use crate::markdown::{code, codes, table};
use crate::page;

#[test]
fn the_page_lists_every_function() {
    let functions: Vec<FunctionReference> = scalar_function_reference().collect();
    let of_sections = functions.chunk_by(|one, other| one.section == other.section);
    let mut sections: Vec<_> = of_sections
        .map(|functions| (functions[0].section, scalar_table(functions)))
        .collect();
    let synonyms = function_synonyms().map(|(usage, meaning)| [code(usage), code(meaning)]);
    sections.push(("synonyms", table(["Function", "Stands for"], synonyms)));
    let not_exported = functions.iter().filter(|function| !function.is_exported);
    let not_exported = not_exported.map(|function| format!("- {}\n", code(function.usage)));
    sections.push(("not-exported", not_exported.collect()));
    sections.push(("aggregate-functions", aggregate_table()));
    page::check("functions.md", &sections);
}

/// An explanation shows a call.
#[test]
fn every_aggregate_is_explained() {
    let page = page::read("aggregates.md");
    for Signature { name, .. } in aggregate_functions() {
        assert!(
            page.contains(&format!("`{name}(")),
            "docs/reference/aggregates.md does not explain {name}"
        );
    }
}

fn scalar_table(functions: &[FunctionReference]) -> String {
    let rows = functions.iter().map(|function| {
        let aliases = match function.aliases {
            [] => String::new(),
            aliases => format!(", also named {}", codes(aliases)),
        };
        [
            code(function.usage) + &aliases,
            function.summary.to_owned(),
            format!("{} → {}", code(function.example), code(function.result)),
        ]
    });
    table(["Function", "Result", "Example"], rows)
}

fn aggregate_table() -> String {
    let mut functions: Vec<Signature> = aggregate_functions().collect();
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
