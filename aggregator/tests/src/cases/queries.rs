//! Collects the jobs of the cases with their records, for the tests of spellings and signatures.

use std::fs;

use super::session::{NOON_MS, Session, bytes, evaluate, sent, with_statement};
use super::{files_below, parse};
use crate::stored;
use crate::trees::Sent;

/// A job, and the records that a case sends to it.
#[derive(Clone, Default)]
pub struct Query {
    /// The file and the line of the job.
    pub name: String,
    pub declaration: String,
    pub records: Vec<Sent>,
}

/// The jobs that get records, in the files whose path contains `filter`.
pub fn queries(filter: &str) -> Vec<Query> {
    let mut queries = all_queries(filter);
    queries.retain(|query| !query.records.is_empty());
    queries
}

/// The file and the declaration of every job, also of the invalid ones.
pub fn declarations() -> Vec<(String, String)> {
    let jobs = all_queries("").into_iter();
    let jobs = jobs.filter_map(|it| Some((it.name.split_once(':')?.0.to_owned(), it.declaration)));
    let mut jobs = Vec::from_iter(jobs);
    jobs.dedup();
    jobs
}

/// An expression of the cases that has a value in its record.
pub struct Evaluation {
    pub text: String,
    pub record: String,
    pub value: String,
}

pub fn evaluations() -> Vec<Evaluation> {
    let mut all = Vec::new();
    let folders = ["testdata/expressions", "testdata/functions"];
    for path in folders
        .iter()
        .flat_map(|it| files_below(&super::root().join(it)))
    {
        let text = fs::read_to_string(&path).unwrap();
        for case in parse(&text).unwrap() {
            let (mut session, mut record) = (Session::default(), "{}".to_owned());
            for command in &case.commands {
                let text = session.expand(&command.argument);
                match command.word {
                    "let" => _ = session.execute("let", &command.argument),
                    "record" => record = text.replace('\n', " "),
                    "eval" => all.extend(evaluate(&text, &record).map(|value| Evaluation {
                        text,
                        record: record.clone(),
                        value,
                    })),
                    _ => {}
                }
            }
        }
    }
    all
}

fn all_queries(filter: &str) -> Vec<Query> {
    let (root, mut queries) = (super::root(), Vec::new());
    for path in files_below(&root.join("testdata")) {
        let file = path.strip_prefix(root).unwrap().display().to_string();
        let text = fs::read_to_string(&path).unwrap();
        for case in parse(&text)
            .unwrap()
            .iter()
            .filter(|_| file.contains(filter))
        {
            let (mut session, mut query) = (Session::default(), Query::default());
            for command in &case.commands {
                let argument = session.expand(&command.argument);
                match command.word {
                    "let" => _ = session.execute("let", &command.argument),
                    "job" | "sql" => {
                        let next = Query {
                            name: format!("{file}:{}", command.lines.start + 1),
                            declaration: match command.word {
                                "job" => format!("topic: t\n{argument}\n"),
                                _ => with_statement(&argument),
                            },
                            records: Vec::new(),
                        };
                        queries.push(std::mem::replace(&mut query, next));
                    }
                    "send" => query.records.extend(argument.lines().map(sent)),
                    "run" | "feed" => queries.push(query.with_values(&argument)),
                    // The records that follow are results.
                    "rules" => break,
                    _ => {}
                }
            }
            queries.push(query);
        }
    }
    queries
}

impl Query {
    /// The job with these values, one a line, in each of its topics.
    fn with_values(&self, values: &str) -> Query {
        let jobs = stored::parse_all(&self.declaration, "t.yaml").unwrap();
        let mut topics = Vec::from_iter(jobs[0].sources().map(|source| &source.topic));
        topics.dedup();
        let records = topics.into_iter().flat_map(|topic| {
            values.lines().map(|value| Sent {
                topic: topic.clone(),
                time_ms: NOON_MS,
                key: None,
                value: Some(bytes(value)),
            })
        });
        Query {
            records: records.collect(),
            ..self.clone()
        }
    }
}
