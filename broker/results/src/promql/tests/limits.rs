//! No query takes unbounded memory, stack or time.

use super::*;

fn many(series: usize, minutes: usize) -> Vec<Stored> {
    let lines = (0..series).map(|id| {
        let values = (0..minutes).map(|minute| format!(" {}", id * minutes + minute));
        format!("m id={id}:{}\n", String::from_iter(values))
    });
    world(&String::from_iter(lines))
}

#[test]
fn whatever_adds_samples_is_charged() {
    let world = many(2, 3);
    let exceeds = |query: &str, selected_left: usize, computed_left: usize| {
        let budget = Budget::default();
        budget.select(2_000_000 - selected_left).unwrap();
        budget.compute(2_000_000 - computed_left).unwrap();
        let result = short(run(&world, query, minutes(1, 3), &budget));
        result.contains("more than 2000000 samples")
    };
    let changing = "topk(1, label_join(m, 'x', '', 'id') and on () vector(time()) < 100 or -m)";
    for (query, selected, computed) in [
        ("-sum(m) * 2 + 1", 6, 0),
        ("m + m @ 60", 12, 0),
        ("rate(m[1h])", 6, 6),
        ("max_over_time(m[2m:30s])", 16, 6),
        ("count_values('v', m)", 6, 18),
        ("hour()", 0, 6),
        ("absent(m) + scalar(m)", 12, 6),
        (&format!("m * on () group_left (x) {changing}"), 18, 12),
    ] {
        assert!(!exceeds(query, selected, computed), "{query}");
        assert!(
            selected == 0 || exceeds(query, selected - 1, computed),
            "{query}"
        );
        assert!(
            computed == 0 || exceeds(query, selected, computed - 1),
            "{query}"
        );
    }
    let steps = answer(&world, "count_over_time(vector(1)[1y:1s])", minutes(1, 1));
    assert!(steps.contains("more than 2000000 steps"), "{steps}");
}

#[test]
fn labels_cannot_grow_without_bound() {
    let replace = format!(
        "label_replace(_Q, 'id', '{}', 'id', '.*')",
        "$0".repeat(300)
    );
    for step in [
        "label_join(_Q, 'id', 'long', 'id', 'id', 'id', 'id', 'id', 'id')",
        &replace,
    ] {
        let query = (0..12).fold("m".to_owned(), |inner, _| step.replace("_Q", &inner));
        let budget = Budget::default();
        budget
            .add_label("", &" ".repeat((32 << 20) - 10_000))
            .unwrap();
        let result = short(run(&many(1, 1), &query, minutes(1, 1), &budget));
        assert!(result.contains("more than 32 MiB"), "{result:.200}");
    }
}

#[test]
fn the_deepest_queries_fit_on_the_stack() {
    for (before, after, depth) in [
        ("abs(", ")", 199),
        ("sum(", ")", 199),
        ("(", ")", 199),
        ("--", "", 99),
        ("last_over_time(", "[1m:])", 99),
    ] {
        let query = format!("{}m{}", before.repeat(depth), after.repeat(depth));
        assert!(answer(&many(1, 1), &query, minutes(1, 1)).ends_with(": 0"));
    }
}
