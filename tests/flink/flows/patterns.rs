//! Random patterns: strict ones as MATCH_RECOGNIZE, relaxed ones and absence for the CEP library.

use streamgauge_tests::random::Random;

use super::{Case, Oracle, Right, columns, seconds};

const NAMES: [&str; 4] = ["a", "b", "c", "d"];

pub fn recognized(seed: u64, random: &mut Random) -> Case {
    let names = &NAMES[..2 + random.below(3) as usize];
    let (mut steps, mut pattern, mut defined) = (Vec::new(), Vec::new(), Vec::new());
    let mut measures = vec!["FIRST(a.id)".to_owned()];
    let mut has_choice = false;
    for (at, name) in names.iter().enumerate() {
        let quantifier = *random.one_of(match at {
            0 => &["", "", "+", "{2}"],
            // Flink takes no greedy repetition at the end.
            _ if at + 1 == names.len() => &["", "", "{2}", "+?"],
            // Flink leaves it open which of two equally long matches counts.
            _ if has_choice => &["", "{2}"],
            _ => &["", "+", "*", "?", "{2,}", "{1,3}", "+?", "*?"],
        });
        has_choice |= !matches!(quantifier, "" | "{2}");
        let low = random.below(6);
        let condition = match random.below(if at == 0 { 1 } else { 5 }) {
            0 | 1 => format!("{name}.v BETWEEN {low} AND {}", low + 4),
            2 => format!("{name}.v >= a.v"),
            3 => format!("SUM({name}.v) < {}", 6 + 2 * low),
            _ => format!("LAST({name}.v, 1) IS NULL OR {name}.v > LAST({name}.v, 1)"),
        };
        steps.push(format!("'{name}{quantifier}': '{condition}'"));
        pattern.push(format!("{name}{quantifier}"));
        defined.push(format!("{name} AS {condition}"));
        measures.extend([format!("COUNT({name}.id)"), format!("LAST({name}.id)")]);
    }
    let last = names[names.len() - 1];
    let (after, row) = match random.below(4) {
        0 => ("past last".to_owned(), " ROW"),
        1 => ("to next".to_owned(), " ROW"),
        2 => (format!("to first {last}"), ""),
        _ => (format!("to last {last}"), ""),
    };
    let within = (!random.one_in(4)).then(|| 8 + random.below(20));
    let (select, measured) = columns(&measures);
    let selected: Vec<String> = (0..measures.len()).map(|at| format!("c{at}")).collect();
    let options = within.map_or(String::new(), |within| format!("within: {within}s"));
    Case {
        yaml: yaml(
            seed,
            &steps,
            &after,
            &format!("strict: true, {options}"),
            &select,
        ),
        columns: measures.len(),
        oracle: Oracle::Sql(format!(
            "SELECT {} FROM l_{seed} MATCH_RECOGNIZE (PARTITION BY k ORDER BY t \
             MEASURES {measured} ONE ROW PER MATCH AFTER MATCH SKIP {after}{row} \
             PATTERN ({}) {} DEFINE {})",
            selected.join(", "),
            pattern.join(" "),
            within.map_or(String::new(), |within| format!(
                "WITHIN {}",
                seconds(within)
            )),
            defined.join(", ")
        )),
        right: Right::Unused,
    }
}

/// The columns are the id of the first event, and the sum of the ids for each step.
pub fn relaxed(seed: u64, random: &mut Random) -> Case {
    let shapes: [&[&str]; 10] = [
        &["1", "1", "1"],
        &["2", "3"],
        &["1", "+", "1"],
        &["1", "not"],
        &["1", "2", "not"],
        &["1", "not", "1"],
        &["1", "1", "not", "2"],
        &["1", "not", "1", "not"],
        &["1", "+"],
        &["1", "+", "not"],
    ];
    let shape = *random.one_of(&shapes);
    let keeps_longest = matches!(shape, [.., "+"] | [.., "+", "not"]);
    let after = if keeps_longest || random.one_in(3) {
        "to next"
    } else {
        "past last"
    };
    let within = 8 + random.below(25);
    let skip = if keeps_longest {
        "none".to_owned()
    } else {
        after.replace(' ', "-")
    };
    let mut pattern = format!("{within} {skip}");
    let (mut steps, mut measures) = (Vec::new(), vec!["first(a.id)".to_owned()]);
    for (name, times) in NAMES.iter().zip(shape) {
        let low = random.below(8);
        let high = low
            + if *times == "not" {
                random.below(2)
            } else {
                1 + random.below(3)
            };
        let is_related = *name != "a" && random.one_in(3);
        let relation = if is_related {
            " and id % 2 <> first(a.id) % 2"
        } else {
            ""
        };
        let head = match *times {
            "not" => format!("not {name}"),
            "+" => format!("{name}+"),
            count => format!("{name}{{{count}}}"),
        };
        steps.push(format!("'{head}': v between {low} and {high}{relation}"));
        pattern += &format!(" {name}:{times}:{low}:{high}:{is_related}");
        measures.push(format!("coalesce(sum({name}.id), 0)"));
    }
    Case {
        yaml: yaml(
            seed,
            &steps,
            after,
            &format!("within: {within}s"),
            &columns(&measures).0,
        ),
        columns: measures.len(),
        oracle: Oracle::Cep {
            pattern,
            keeps_longest,
        },
        right: Right::Unused,
    }
}

fn yaml(seed: u64, steps: &[String], after: &str, options: &str, select: &str) -> String {
    format!(
        "from: {{ topic: l_{seed} }}\nselect: {select}\n\
         pattern: {{ by: [k], sequence: [{}], after_match: {after}, {options} }}",
        steps.join(", ")
    )
}
