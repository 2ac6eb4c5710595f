//! Finds jobs that feed each other, through results, late records or dead letters. A record that
//! enters such a cycle is processed for ever.

use std::collections::{BTreeSet, VecDeque};

use streamgauge_logical_plan::declaration::Declaration;

/// Fails if an output of `job` leads back to one of its sources. `others` are the jobs that exist;
/// an earlier declaration of `job` is ignored.
pub fn check_cycles_among<'j>(
    job: &Declaration,
    others: impl Iterator<Item = &'j Declaration> + Clone,
) -> Result<(), String> {
    let mut paths = paths_from(job, others).into_iter();
    let Some((_, path)) = paths.find(|(topic, _)| reads(job, topic)) else {
        return Ok(());
    };
    let (first, _) = path.split_once(" -> ").unwrap_or((&path, ""));
    Err(format!(
        "from.topic: the jobs would form a cycle: {path} -> {first}; help: let one of the jobs \
         read or write another topic"
    ))
}

/// The topics downstream of `job`, which it must not read.
pub fn fed_by<'j>(
    job: &Declaration,
    others: impl Iterator<Item = &'j Declaration> + Clone,
) -> BTreeSet<String> {
    let paths = paths_from(job, others).into_iter();
    paths.map(|(topic, _)| topic).collect()
}

/// Each topic downstream of `job`, with the path to it as text. The shortest paths come first.
fn paths_from<'j>(
    job: &Declaration,
    others: impl Iterator<Item = &'j Declaration> + Clone,
) -> Vec<(String, String)> {
    let mut open: VecDeque<(String, String)> = outputs(job).collect();
    let (mut paths, mut seen) = (Vec::new(), BTreeSet::new());
    while let Some((topic, path)) = open.pop_front() {
        if !seen.insert(topic.clone()) {
            continue;
        }
        let readers = (others.clone()).filter(|it| reads(it, &topic) && it.topic != job.topic);
        let outputs = readers.flat_map(outputs);
        open.extend(outputs.map(|(next, name)| (next, format!("{path} -> {name}"))));
        paths.push((topic, path));
    }
    paths
}

fn reads(job: &Declaration, topic: &str) -> bool {
    job.sources().any(|source| source.topic == topic)
}

/// The topics that a job writes, each with its label for error messages.
fn outputs(job: &Declaration) -> impl Iterator<Item = (String, String)> {
    let sides = [
        (&job.late, "late records"),
        (&job.dead_letter, "dead letters"),
    ];
    let sides = sides.into_iter().filter_map(|(side, kind)| {
        let topic = &side.as_ref()?.topic;
        Some((topic.clone(), format!("{topic} ({kind} of {})", job.topic)))
    });
    [(job.topic.clone(), job.topic.clone())]
        .into_iter()
        .chain(sides)
}
