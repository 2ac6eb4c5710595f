//! The [signatures](Plan::signature) of jobs are those in `aggregator/signatures`, under the mark
//! of each planner.
//!
//! ```text
//! 0f3a61c2d4e5b697/2 testdata/queries/joins.txt      the declaration's hash, the mark and a name
//!     input 0 …                                      the signature
//! ```
//!
//! Generated jobs have the hash of their signature in place of a name. `UPDATE_SIGNATURES=1` pins
//! new jobs, drops those that are gone, and takes corrected expressions. It never changes the
//! [layout] of a pinned job, whose hash is in the file of the same name in `signatures/layouts`.

mod layout;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::{env, fs};

use streamgauge_catalog::binding::{bind, with_retention};
use streamgauge_catalog::changelog::upserts_of;
use streamgauge_catalog::check::{SourceTopic, compile_over, parse};
use streamgauge_catalog::documents::{Documents, parse_declarations};
use streamgauge_logical_plan::declaration::StateFormat;
use streamgauge_physical_plan::alert::change::digest;
use streamgauge_physical_plan::plan::Plan;

use crate::cases::{declarations, files_below, root};
use crate::spellings::generated_declaration;
use crate::stored;

const MARKS: [u8; 4] = [1, 2, 4, 5];
/// These seeds give more than 2,000 different jobs.
const SEEDS: u64 = 4_000;
/// Stands for the signature of an invalid declaration. A later planner may accept it.
const REFUSED: &str = "refused";

#[test]
fn the_jobs_of_the_cases_keep_their_signatures() {
    let mut pins = Pins::open("cases.txt");
    for (name, text) in pins.sample(declarations(), 80) {
        pins.check(Some(&name), &text, &BTreeMap::new());
    }
    pins.conclude();
}

#[test]
fn the_examples_keep_their_signatures() {
    let mut jobs = BTreeMap::new();
    for path in files_below(&root().join("../examples")) {
        let is_of_jobs = path.extension().is_some_and(|it| it == "yaml")
            && !path.ends_with("receivers.yaml")
            && !(path.ancestors()).any(|it| it.ends_with("tests") || it.ends_with("settings"));
        if is_of_jobs {
            let text = fs::read_to_string(&path).unwrap();
            let (documents, _) = Documents::parse_with_topics(&text, "example").unwrap();
            jobs.extend(
                documents
                    .declarations
                    .into_iter()
                    .map(|it| (it.topic, it.text)),
            );
        }
    }
    let mut pins = Pins::open("examples.txt");
    for (topic, text) in pins.sample(Vec::from_iter(&jobs), 12) {
        pins.check(Some(topic), text, &jobs);
    }
    pins.conclude();
}

/// Unlike the examples, these declarations never change, so an update cannot drop their pins.
#[test]
fn the_examples_of_the_releases_keep_their_signatures() {
    for release in ["0.1.5", "0.1.6"] {
        let text = fs::read_to_string(root().join(format!("signatures/{release}.yaml"))).unwrap();
        let jobs = parse_declarations(&text, "example").unwrap();
        let jobs = BTreeMap::from_iter(jobs.into_iter().map(|job| (job.topic, job.text)));
        let mut pins = Pins::open(&format!("{release}.txt"));
        for text in pins.sample(Vec::from_iter(jobs.values()), 6) {
            pins.check(None, text, &jobs);
        }
        pins.conclude();
    }
}

#[test]
fn generated_jobs_keep_their_signatures() {
    let mut pins = Pins::open("generated.txt");
    for seed in pins.sample(Vec::from_iter(0..SEEDS), 80) {
        pins.check(None, &generated_declaration(seed), &BTreeMap::new());
    }
    let is_planned = |(key, it): &(&String, &String)| key.ends_with("/2") && *it != REFUSED;
    let planned = pins.conclude().iter().filter(is_planned).count();
    assert!(planned >= 2_000, "only {planned} jobs are pinned");
}

#[test]
fn a_signature_has_the_order_of_slots_and_not_the_spelling() {
    let plan = |sql: &str| Plan::compile(&parse(format!("topic: t\nsql: {sql}")).unwrap());
    let mut join = plan("SELECT a.x + 1 AS s, a.y FROM a JOIN b ON a.k = b.k").unwrap();
    let respelled = plan("select (a.`x`+1) s, a.y from a inner join b on (a.k = b.k)").unwrap();
    assert_eq!(join.signature(), respelled.signature());
    let tree = Arc::get_mut(join.tree.as_mut().unwrap()).unwrap();
    tree.nodes[0].slots[0].swap(0, 1);
    assert_ne!(join.signature(), respelled.signature());
    assert_ne!(join.layout_hash(&[]), respelled.layout_hash(&[]));
    assert_eq!(
        respelled.layout_hash(&[]).unwrap().1,
        8_106_364_910_041_464_382,
        "checkpoints have this hash"
    );
}

#[test]
fn an_update_adds_jobs_and_changes_no_layout() {
    let failures = |signature: Option<&str>, layout: Option<&str>, is_update| {
        let text = "topic: t\nsql: SELECT x FROM a";
        let of_plan = |mark| layout::hash(&stored_plan(text, mark, &BTreeMap::new()).unwrap());
        let layout = |mark| {
            (
                key_of(text, mark),
                layout.map_or_else(|| of_plan(mark), str::to_owned),
            )
        };
        let signature = |mark| Some((key_of(text, mark), signature?.to_owned()));
        let mut pins = Pins {
            pinned: MARKS.into_iter().filter_map(signature).collect(),
            layouts: MARKS.into_iter().map(layout).collect(),
            is_update,
            ..Pins::default()
        };
        pins.check(None, text, &BTreeMap::new());
        pins.failures.len()
    };
    for signature in [None, Some(REFUSED), Some("another")] {
        assert_eq!(
            [false, true].map(|is_update| failures(signature, None, is_update)),
            [4, 0]
        );
    }
    assert_eq!(failures(Some("another"), Some("another"), true), 4);
}

/// Plans a job as a broker does that has stored it with this mark, beside the `others`.
fn stored_plan(text: &str, mark: u8, others: &BTreeMap<String, String>) -> Option<Plan> {
    let loaded = |text: &str| StateFormat(mark).apply_to(stored::job(text));
    let find = |topic: &str| SourceTopic::of(others.get(topic).map(|it| loaded(it)));
    let mut text = loaded(text);
    if !others.is_empty() {
        text = with_retention(bind(&text, others.keys().map(String::as_str), &find).ok()?);
    }
    let plan = compile_over(&parse(&text).ok()?.topic, &text, find).ok()?;
    let upserts = upserts_of(&plan, &find).filter(|_| plan.rules.is_none());
    Some(plan.with_upserts(upserts))
}

fn key_of(text: &str, mark: u8) -> String {
    format!("{}/{mark}", digest(text))
}

#[derive(Default)]
struct Pins {
    file: String,
    layout_file: String,
    is_update: bool,
    pinned: BTreeMap<String, String>,
    layouts: BTreeMap<String, String>,
    checked: BTreeSet<String>,
    /// The texts of the files after an update.
    updated: String,
    updated_layouts: String,
    failures: Vec<String>,
}

impl Pins {
    fn open(name: &str) -> Pins {
        let file = format!("{}/signatures/{name}", root().display());
        let layout_file = format!("{}/signatures/layouts/{name}", root().display());
        Pins {
            layouts: entries(&fs::read_to_string(&layout_file).unwrap()),
            pinned: entries(&fs::read_to_string(&file).unwrap()),
            is_update: env::var_os("UPDATE_SIGNATURES").is_some(),
            file,
            layout_file,
            ..Pins::default()
        }
    }

    fn sample<T>(&self, jobs: Vec<T>, quick: usize) -> Vec<T> {
        match self.is_update {
            true => jobs,
            false => test_scale::sample(quick, jobs),
        }
    }

    /// For an unnamed job, pins only the hash of the signature.
    fn check(&mut self, name: Option<&str>, text: &str, others: &BTreeMap<String, String>) {
        let mut earlier = Vec::new();
        for mark in MARKS {
            let key = key_of(text, mark);
            if !self.checked.insert(key.clone()) {
                continue;
            }
            let plan = stored_plan(text, mark, others);
            let lines = plan.as_ref().map_or(Vec::new(), Plan::signature);
            let layout = plan.as_ref().map(layout::hash);
            self.updated_layouts
                .extend(layout.iter().map(|it| format!("{key} {it}\n")));
            let has_moved = self
                .layouts
                .get(&key)
                .is_some_and(|it| Some(it) != layout.as_ref());
            let printed = abridged(&lines, &earlier);
            let (label, found) = match name {
                _ if lines.is_empty() => ("", REFUSED.to_owned()),
                Some(name) => (name, printed.clone()),
                None => ("", digest(&lines.join("\n"))),
            };
            self.updated += &format!("{key} {label}{found}\n");
            let pinned = self.pinned.get(&key).map_or(REFUSED, String::as_str);
            let is_pinned = self.pinned.get(&key) == Some(&found)
                && self.layouts.contains_key(&key) == layout.is_some();
            let problem = match () {
                () if has_moved => {
                    Some("would misread its stored state; keep its layout, or convert it")
                }
                () if is_pinned || self.is_update => None,
                () if pinned == REFUSED => Some("is new; pin it with UPDATE_SIGNATURES=1"),
                () => Some(
                    "computes something else; if that is meant and changes no stored key, pin it with \
                     UPDATE_SIGNATURES=1",
                ),
            };
            let failure =
                |problem| format!("{key} {problem}\n{text}\npinned: {pinned}\nnow: {printed}");
            self.failures.extend(problem.map(failure));
            if mark <= 2 {
                earlier = lines;
            }
        }
        // Mark 3 has the plan of mark 2, unless that has misread the job.
        let is_misread = name.is_some_and(|it| it.contains("queries/names.txt"));
        if !is_misread
            && !earlier.is_empty()
            && stored_plan(text, 3, others).map(|it| it.signature()) != Some(earlier)
        {
            self.failures
                .push(format!("bound names give another plan\n{text}"));
        }
    }

    /// Returns the pinned signatures.
    fn conclude(self) -> BTreeMap<String, String> {
        let count = self.failures.len();
        let first = self.failures[..count.min(5)].join("\n\n");
        assert!(count == 0, "{count} differences in {}:\n{first}", self.file);
        if !self.is_update {
            return self.pinned;
        }
        fs::write(&self.file, &self.updated).unwrap();
        fs::write(&self.layout_file, &self.updated_layouts).unwrap();
        entries(&self.updated)
    }
}

/// Indents the lines. One that the earlier mark has too is cut to its label and `=`.
fn abridged(lines: &[String], earlier: &[String]) -> String {
    let lines = lines.iter().map(|line| match line.split_once('{') {
        Some((label, _)) if earlier.contains(line) => format!("\n    {label}="),
        _ => format!("\n    {line}"),
    });
    lines.collect()
}

/// The indented lines after each key, or else the rest of its line.
fn entries(file: &str) -> BTreeMap<String, String> {
    let lines = Vec::from_iter(file.lines());
    let entries = lines.chunk_by(|_, next| next.starts_with(' '));
    let entries = entries.map(|lines| {
        let (key, rest) = lines[0].split_once(' ').unwrap();
        let signature = match &lines[1..] {
            [] => rest.to_owned(),
            indented => format!("\n{}", indented.join("\n")),
        };
        (key.to_owned(), signature)
    });
    entries.collect()
}
