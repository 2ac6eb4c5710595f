//! Applying an export changes nothing, and gives an empty cluster the same declarations.

use std::collections::BTreeMap;
use std::fs;

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::sample::select;

use crate::apply::{Desk, minutes};

const NAMES: [&str; 7] = ["null", "007", "a.b", "Shop", "true", "_x", "1e3"];
const CONFIGS: [(&str, &str); 7] = [
    ("retention.ms", "-1"),
    ("retention.ms", "060000"),
    ("cleanup.policy", "compact, delete"),
    ("cleanup.policy", ""),
    ("min.cleanable.dirty.ratio", "0.50"),
    ("preallocate", "TRUE"),
    ("compression.type", "zstd"),
];

type Config = (&'static str, &'static str);

#[derive(Debug, Clone)]
struct Resource {
    kind: usize,
    layout: usize,
    declared: Config,
    /// Each is set afterwards, or else deleted.
    altered: Vec<(Config, bool)>,
}

fn resource() -> impl Strategy<Value = Resource> {
    let config = || select(&CONFIGS[..]);
    (
        0..6_usize,
        0..5_usize,
        config(),
        vec((config(), any::<bool>()), 0..3),
    )
        .prop_map(|(kind, layout, declared, altered)| Resource {
            kind,
            layout,
            declared,
            altered,
        })
}

fn declare(desk: &Desk, name: &str, resource: &Resource) {
    let (config, value) = resource.declared;
    let head = format!("topic: '{name}'\nconfigs: {{ {config}: '{value}' }} # größe\n");
    let table = "SELECT shop, count(*) AS n FROM pay GROUP BY shop\n";
    let text = match resource.kind {
        0 => head + "partitions: 2\n",
        1 => head + minutes(name).split_once('\n').unwrap().1,
        2 => format!("{head}sql: |\n  {table}"),
        3 => head + "from: { topic: m }\nrules: [{ alert: Few, expr: n < 1 }]\n",
        4 => head + "---\ndashboard: d\ncharts: [{ topic: m }]\n",
        _ => table.to_owned(),
    };
    let file = match resource.kind {
        5 => format!("s{name}.sql"),
        _ => "next.yaml".to_owned(),
    };
    let text = match resource.layout {
        0 => text.trim_end().to_owned(),
        1 => format!("\u{feff}{}", text.replace('\n', "\r\n")),
        2 => format!("---\n{text}---\n"),
        3 => format!("\n{text}\n\n"),
        _ => text,
    };
    desk.write(&file, &text);
    desk.expect(&format!("apply -f {file}"), 0, &[]);
    let topic = file.strip_suffix(".sql").unwrap_or(name);
    for ((config, value), is_set) in &resource.altered {
        let flag = match is_set {
            true => format!("--config={config}={value}"),
            false => format!("--delete-config={config}"),
        };
        desk.run_with(&["topic", "alter", topic, &flag], "")
            .expect_success(&flag);
    }
}

fn export(desk: &Desk) -> BTreeMap<String, String> {
    let files = desk.expect("export declarations out", 0, &[]);
    let read = |file: &str| {
        (
            file.to_owned(),
            fs::read_to_string(desk.path(file)).unwrap(),
        )
    };
    files.lines().map(read).collect()
}

proptest! {
    #![proptest_config(test_scale::cases(16))]

    #[test]
    fn an_export_is_what_the_cluster_has(all in btree_map(select(&NAMES[..]), resource(), 3..6)) {
        let desks = ["export-first", "export-second"].map(|name| Desk::open(name, &[]));
        let [Some(first), Some(second)] = desks else { return Ok(()) };
        first.write("m.yaml", &minutes("m"));
        first.expect("apply -f m.yaml", 0, &[]);
        for (name, resource) in &all {
            declare(&first, name, resource);
        }
        let files = export(&first);
        prop_assert!(files.len() > all.len());
        first.expect("export declarations out", 1, &["does not overwrite"]);
        let applied = first.expect("apply -f out --prune", 0, &[]);
        prop_assert_eq!(applied.matches(": unchanged\n").count(), files.len(), "{}", applied);
        prop_assert_eq!(applied.lines().count(), files.len(), "{}", applied);

        second.expect(&format!("apply -f {}", first.path("out").display()), 0, &[]);
        prop_assert_eq!(export(&second), files);
    }
}
