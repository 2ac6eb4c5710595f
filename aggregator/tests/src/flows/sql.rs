//! The statements with joins and MATCH_RECOGNIZE in the docs. See also `testdata/sql/`.

use proptest::prelude::*;
use proptest::sample::Index;
use streamgauge_catalog::documents::parse_declarations;

/// The declarations with statements on the pages for users.
fn documented() -> Vec<&'static str> {
    let pages = [
        include_str!("../../../../docs/jobs/joins.md"),
        include_str!("../../../../docs/jobs/patterns.md"),
    ];
    let blocks = pages.iter().flat_map(|page| page.split("\n\n"));
    blocks
        .filter(|block| block.contains("    sql: |"))
        .collect()
}

#[test]
fn the_statements_on_the_pages_for_users_are_taken() {
    assert!(documented().len() >= 3);
    for text in documented() {
        parse_declarations(text, "t.yaml").unwrap();
    }
}

proptest! {
    #![proptest_config(test_scale::cases(256))]

    #[test]
    fn no_change_of_words_stops_the_reader(text: Index, changes: [(Index, Index); 2]) {
        let text = *text.get(&documented());
        let mut words: Vec<&str> = text.split_inclusive([' ', '.', '(', ')']).collect();
        let places: Vec<usize> = (0..words.len()).filter(|at| words[*at] != " ").collect();
        for (place, other) in changes {
            words[*place.get(&places)] = *other.get(&words);
            let _ = parse_declarations(&words.concat(), "t.yaml");
        }
    }
}
