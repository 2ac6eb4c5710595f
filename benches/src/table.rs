//! Medians and ranges of repeated measurements, as a Markdown table and as JSON.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::fs::File;
use std::io::Write as _;

use serde_json::json;

use crate::server::Column;

/// All repeats of each figure, by name and by column. Rows keep the order in which they were first
/// added.
#[derive(Default)]
pub struct Table {
    rows: Vec<String>,
    figures: BTreeMap<(String, Column), Vec<f64>>,
}

impl Table {
    pub fn add(&mut self, row: &str, column: Column, figure: f64) {
        if !self.rows.iter().any(|have| have == row) {
            self.rows.push(row.to_owned());
        }
        let key = (row.to_owned(), column);
        self.figures.entry(key).or_default().push(figure);
    }

    fn of(&self, row: &str, column: Column) -> Option<(f64, f64, f64)> {
        spread(self.figures.get(&(row.to_owned(), column))?)
    }

    /// A line for each figure: median [minimum..maximum] for each column, and our median divided by
    /// those of Kafka.
    pub fn markdown(&self) -> String {
        let titles = Column::ALL.map(Column::title).join(" | ");
        let mut text = format!("| | {titles} | ratio | ratio, both synced |\n");
        text.push_str("|---|---|---|---|---|---|\n");
        for row in &self.rows {
            let [ours, kafka, synced] = Column::ALL.map(|column| self.of(row, column));
            let _ = writeln!(
                text,
                "| {row} | {} | {} | {} | {} | {} |",
                cell(ours),
                cell(kafka),
                cell(synced),
                ratio(ours, kafka),
                ratio(ours, synced),
            );
        }
        text
    }

    /// The same for only one peer, whose figures are in [`Column::Kafka`].
    pub fn markdown_beside(&self, peer: &str) -> String {
        let mut text = format!("| | Streamgauge | {peer} | ratio |\n|---|---|---|---|\n");
        for row in &self.rows {
            let [ours, theirs, _] = Column::ALL.map(|column| self.of(row, column));
            let cells = [cell(ours), cell(theirs), ratio(ours, theirs)].join(" | ");
            let _ = writeln!(text, "| {row} | {cells} |");
        }
        text
    }

    /// Passes all repeats of all figures to [`record`].
    pub fn record(&self) {
        self.record_beside(Column::Kafka.name());
    }

    /// The same for another peer, whose figures are in [`Column::Kafka`].
    pub fn record_beside(&self, peer: &str) {
        for ((row, column), figures) in &self.figures {
            let system = match column {
                Column::Kafka => peer,
                _ => column.name(),
            };
            for figure in figures {
                record(row, system, *figure);
            }
        }
    }
}

/// Appends one round's figure to the file that `BENCH_JSON` names, from which `run.py` reads it.
pub fn record(row: &str, system: &str, figure: f64) {
    if let Some(path) = std::env::var_os("BENCH_JSON") {
        let file = File::options().create(true).append(true).open(path);
        file.and_then(|mut file| writeln!(file, "{}", json!([row, system, figure])))
            .expect("BENCH_JSON can be written");
    }
}

/// The median, the least and the greatest figure.
pub fn spread(figures: &[f64]) -> Option<(f64, f64, f64)> {
    let mut figures = figures.to_vec();
    figures.sort_by(f64::total_cmp);
    let (least, most) = (*figures.first()?, *figures.last()?);
    let median = (figures[(figures.len() - 1) / 2] + figures[figures.len() / 2]) / 2.0;
    Some((median, least, most))
}

pub fn cell(figures: Option<(f64, f64, f64)>) -> String {
    figures.map_or("-".to_owned(), |(median, least, most)| {
        format!("{} [{}..{}]", short(median), short(least), short(most))
    })
}

fn ratio(ours: Option<(f64, f64, f64)>, theirs: Option<(f64, f64, f64)>) -> String {
    match (ours, theirs) {
        (Some((ours, ..)), Some((theirs, ..))) if theirs > 0.0 => format!("{:.2}", ours / theirs),
        _ => "-".to_owned(),
    }
}

fn short(figure: f64) -> String {
    match figure.abs() {
        size if size >= 100.0 => format!("{figure:.0}"),
        size if size >= 10.0 => format!("{figure:.1}"),
        _ => format!("{figure:.2}"),
    }
}
