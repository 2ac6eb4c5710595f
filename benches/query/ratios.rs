//! Prints CPU times beside those of a reference, with the worst ratio first.

use streamgauge_benches::table::{cell, record, spread};

/// A name, and the CPU seconds of each round: Streamgauge's, and those to compare them with.
pub type Row<'r> = (&'r str, (Vec<f64>, Vec<f64>));

pub fn print(reference: &str, rows: &mut [Row<'_>]) {
    let median = |figures: &[f64]| spread(figures).map_or(f64::NAN, |it| it.0);
    let ratio = |(_, (own, other)): &Row<'_>| median(own) / median(other);
    rows.sort_by(|one, other| ratio(other).total_cmp(&ratio(one)));
    println!("\n| workload | CPU s | {reference} | ratio |\n|---|---|---|---|");
    for row @ (name, (own, other)) in &*rows {
        let [own, other] = [own, other].map(|it| cell(spread(it)));
        println!("| {name} | {own} | {other} | {:.2} |", ratio(row));
    }
}

/// Passes the rounds on to `run.py`.
pub fn publish(reference: &str, rows: &[Row<'_>]) {
    for (name, (own, other)) in rows {
        own.iter().for_each(|it| record(name, "streamgauge", *it));
        other.iter().for_each(|it| record(name, reference, *it));
    }
}
