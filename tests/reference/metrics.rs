//! The tables of `metrics.md`, from the metric families.

use streamgauge_web::metrics::families::{Family, GROUPS, Kind};

use crate::markdown::{code, codes, table, text};
use crate::page;

#[test]
fn the_page_matches_the_metric_families() {
    let mut tables = String::new();
    for (title, families) in GROUPS {
        let rows = families.iter().copied().map(row);
        let group = table(["Metric", "Type", "Labels", "Description"], rows);
        tables += &format!("### {}\n\n{group}\n", title.trim());
    }
    page::check("metrics.md", &[("metrics", tables)]);
}

fn row(family: &Family) -> [String; 4] {
    let suffix = match family.kind {
        Kind::Counter => "_total",
        Kind::Gauge | Kind::Histogram | Kind::Summary => "",
    };
    [
        code(&format!("{}{suffix}", family.name)),
        family.kind.name().to_owned(),
        codes(family.labels),
        text(family.help),
    ]
}
