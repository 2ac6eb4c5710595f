//! The bookkeeping of a walk through a reader's and a writer's schema side by side.
//!
//! Types may be recursive, so each pair of types is visited once and then assumed compatible. The
//! walk is bounded in depth and steps. Schemas that exceed a bound count as incompatible.

use std::fmt::Display;
use std::hash::Hash;

use indexmap::IndexSet;

const DEPTH_MAX: usize = 200;
const STEPS_MAX: usize = 2_000_000;
const OBSTACLES_MAX: usize = 50;

/// A reason why a reader cannot read a writer's data.
#[derive(Debug)]
pub struct Obstacle {
    /// The error type, as Confluent's registry names it.
    pub kind: String,
    path: String,
    /// The rest of a sentence whose subject is the reader's schema, such as "has another type".
    detail: String,
}

impl Obstacle {
    pub fn at_root(kind: &str, detail: &str) -> Obstacle {
        Obstacle {
            kind: kind.to_owned(),
            path: String::new(),
            detail: detail.to_owned(),
        }
    }

    pub fn message(&self, reader: &str, writer: &str) -> String {
        let Obstacle { kind, path, detail } = self;
        format!(
            "{{errorType:'{kind}', description:'The {reader} schema cannot read data of the \
             {writer} one: at #/{path} it {detail}'}}"
        )
    }
}

pub struct Walk<Pair> {
    visited: IndexSet<Pair>,
    path: Vec<String>,
    obstacles: Vec<Obstacle>,
    /// The number of obstacles found, including those that are not kept in `obstacles`.
    objections: usize,
    is_trying: bool,
    depth: usize,
    steps: usize,
}

impl<Pair> Walk<Pair> {
    pub fn new() -> Self {
        Walk {
            visited: IndexSet::new(),
            path: Vec::new(),
            obstacles: Vec::new(),
            objections: 0,
            is_trying: false,
            depth: 0,
            steps: 0,
        }
    }

    pub fn finish(self) -> Vec<Obstacle> {
        if self.steps > STEPS_MAX {
            let detail = "is too large or too deep to be compared; use the level NONE";
            return vec![Obstacle::at_root("TOO_COMPLEX", detail)];
        }
        self.obstacles
    }
}

/// The compatibility rules of one schema language.
pub trait Walker: Sized {
    type Pair: Hash + Eq;

    fn walk(&mut self) -> &mut Walk<Self::Pair>;

    /// Adds `steps` to the work done. Returns false once the step limit is exceeded.
    fn spend(&mut self, steps: usize) -> bool {
        let walk = self.walk();
        walk.steps = walk.steps.saturating_add(steps);
        walk.steps <= STEPS_MAX
    }

    fn visit(&mut self, pair: Self::Pair, compare: impl FnOnce(&mut Self)) {
        let steps = if self.walk().depth < DEPTH_MAX {
            1
        } else {
            usize::MAX
        };
        if self.spend(steps) && self.walk().visited.insert(pair) {
            self.walk().depth += 1;
            compare(self);
            self.walk().depth -= 1;
        }
    }

    fn at(&mut self, place: impl Display, compare: impl FnOnce(&mut Self)) {
        self.walk().path.push(place.to_string());
        compare(self);
        self.walk().path.pop();
    }

    fn object(&mut self, kind: impl Display, detail: impl Display) {
        let walk = self.walk();
        walk.objections += 1;
        if !walk.is_trying && walk.obstacles.len() < OBSTACLES_MAX {
            walk.obstacles.push(Obstacle {
                kind: kind.to_string(),
                path: walk.path.join("/"),
                detail: detail.to_string(),
            });
        }
    }

    /// Runs `compare` as a trial, and returns whether it found no obstacle. A failure is rolled
    /// back.
    fn fits(&mut self, compare: impl FnOnce(&mut Self)) -> bool {
        let walk = self.walk();
        let (objections, visited) = (walk.objections, walk.visited.len());
        let was_trying = std::mem::replace(&mut walk.is_trying, true);
        compare(self);
        let walk = self.walk();
        walk.is_trying = was_trying;
        let fits = std::mem::replace(&mut walk.objections, objections) == objections;
        if !fits {
            walk.visited.truncate(visited);
        }
        fits
    }
}
