//! Finds jobs that feed each other, through results, late records or dead letters. A record that
//! enters such a cycle is processed for ever.

use std::collections::{BTreeSet, VecDeque};

use super::check::parse;
use crate::query::declaration::Declaration;

/// Fails if an output of `job` leads back to one of its sources. `others` has the topic and the
/// declaration of each job that exists; an earlier declaration of `job` is ignored.
pub fn check_cycles(job: &Declaration, others: &[(&str, &str)]) -> Result<(), String> {
    let mut paths: VecDeque<(String, String)> = outputs(job).collect();
    let mut seen = BTreeSet::new();
    while let Some((topic, path)) = paths.pop_front() {
        if reads(job, &topic) {
            let (first, _) = path.split_once(" -> ").unwrap_or((&path, ""));
            return Err(format!(
                "from.topic: records would go round these topics for ever: {path} -> {first}; let \
                 one of the jobs read or write another topic"
            ));
        }
        if !seen.insert(topic.clone()) {
            continue;
        }
        // Parsing is slow. A text names a topic literally, unless it has escapes.
        let candidates = others.iter().filter(|(name, text)| {
            *name != job.topic && (text.contains(&topic) || text.contains('\\'))
        });
        for reader in candidates.filter_map(|(_, text)| parse(text).ok()) {
            if reads(&reader, &topic) {
                paths.extend(
                    outputs(&reader).map(|(next, name)| (next, format!("{path} -> {name}"))),
                );
            }
        }
    }
    Ok(())
}

fn reads(job: &Declaration, topic: &str) -> bool {
    job.sources().any(|source| source.topic == topic)
}

/// The topics that a job writes, each with its name in a message.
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
