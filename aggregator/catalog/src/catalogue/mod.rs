//! The catalogue of jobs: one [`Definition`] for each stored job, which is parsed and compiled at
//! most once.
//!
//! A definition depends only on its [`StoredJob`], which is its key, so it never goes stale. It
//! lives as long as it is referenced. A broker's metadata image references the definitions of all
//! job versions. The catalogue itself keeps only the newest few alive, for texts that are being
//! validated.

use std::any::Any;
use std::cell::RefCell;
use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, OnceLock, PoisonError, Weak};

use streamgauge_common::diagnostic::Diagnostic;
use streamgauge_logical_plan::declaration::{Declaration, Format, Source, StoredJob};
use streamgauge_physical_plan::plan::Plan;

use crate::documents::{CompileFailure, FILE_NAME, in_lines, parse_with_plans};

/// Limits on the recent definitions that the catalogue keeps alive. Each is many times its text's
/// size.
const NEWEST_MAX: usize = 48;
const NEWEST_TEXT_BYTES_MAX: usize = 48 << 10;
/// The size of a definition's LRU cache of views, across all types. Alert rules have one view for
/// each version of their source.
const VIEWS_MAX: usize = 8;

static CATALOGUE: LazyLock<Mutex<Catalogue>> = LazyLock::new(Mutex::default);

/// The state of a topic that a job reads.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "none is kept")]
pub enum SourceTopic {
    Missing,
    /// The topic exists, and no job writes it.
    Plain,
    /// Like `Plain`, and its `cleanup.policy` has `compact`.
    Compacted,
    /// The topic holds the results of this job.
    Derived(StoredJob),
}

impl SourceTopic {
    /// The state of an existing topic, given the job that writes it, if any.
    pub fn of(job: Option<impl Into<StoredJob>>) -> SourceTopic {
        let job = job.map(Into::into).filter(|it| !it.text.trim().is_empty());
        job.map_or(SourceTopic::Plain, SourceTopic::Derived)
    }

    pub fn compacted_if(self, is_compacted: bool) -> SourceTopic {
        match self {
            SourceTopic::Plain if is_compacted => SourceTopic::Compacted,
            other => other,
        }
    }
}

/// The declaration of a job; `None` if it has validation errors.
pub fn declaration(job: impl Into<StoredJob>) -> Option<Arc<Declaration>> {
    Definition::of(job).job().cloned()
}

/// See [`Definition::plan`].
pub fn plan(job: impl Into<StoredJob>) -> Option<Arc<Plan>> {
    Definition::of(job).plan().cloned()
}

/// The plan of a job, for inspection only. A declaration that is not from the catalogue, such as
/// one from a submitted file, is compiled on each call.
pub fn plan_of(job: &Declaration) -> Result<Arc<Plan>, Vec<Diagnostic>> {
    let known = lock(&CATALOGUE).get(&job.stored());
    let compiled = known
        .as_ref()
        .and_then(|it| it.compiled.get()?.as_ref().ok());
    let own = compiled.filter(|it| std::ptr::eq(&*it.declaration, job));
    match own.and_then(|it| it.plan.clone()) {
        Some(plan) => Ok(plan),
        None => Plan::compile(job).map(Arc::new),
    }
}

/// The definition of the job that writes a topic.
pub fn writer_of(topic: &SourceTopic) -> Option<Arc<Definition>> {
    match topic {
        SourceTopic::Derived(job) => Some(Definition::of(job)),
        SourceTopic::Missing | SourceTopic::Plain | SourceTopic::Compacted => None,
    }
}

/// A version of a job: its stored record, and everything that is compiled or derived from it.
pub struct Definition {
    pub stored: StoredJob,
    compiled: OnceLock<Result<Compiled, CompileFailure>>,
    /// The cached views, the most recently used first.
    views: Mutex<VecDeque<Arc<View>>>,
}

struct Compiled {
    declaration: Arc<Declaration>,
    plan: Option<Arc<Plan>>,
}

/// See [`Definition::view`].
struct View {
    value: Arc<dyn Any + Send + Sync>,
    /// The topics that were looked up to compute `value`, in lookup order, with their state at the
    /// time.
    sources: Vec<(String, SourceTopic)>,
}

impl Definition {
    /// The shared definition of `job`. Parsing is lazy, so this is cheap enough to call under a
    /// lock.
    pub fn of(job: impl Into<StoredJob>) -> Arc<Definition> {
        let job = job.into();
        lock(&CATALOGUE).get_or_insert(job)
    }

    /// The job's declaration, parsed on first use. The error has one line per validation error.
    pub fn declaration(&self) -> Result<&Arc<Declaration>, CompileFailure> {
        let compiled = self.compiled().as_ref();
        compiled.map(|it| &it.declaration).map_err(Clone::clone)
    }

    /// [`Definition::declaration`] without the error.
    pub fn job(&self) -> Option<&Arc<Declaration>> {
        Some(&self.compiled().as_ref().ok()?.declaration)
    }

    /// The shared plan, which is only for inspection. `None` after validation errors, and for alert
    /// rules, whose plan depends on their source.
    pub fn plan(&self) -> Option<&Arc<Plan>> {
        self.compiled().as_ref().ok()?.plan.as_ref()
    }

    /// A plan for execution. A plan that caches schemas is compiled again instead of cloned, since
    /// brokers in one process may use different registries.
    pub(crate) fn own_plan(&self) -> Option<Plan> {
        let has_schemas = |source: &Source| {
            let mut formats = source.key_format.iter().chain([&source.format]);
            formats.any(|it| matches!(it, Format::Avro | Format::Protobuf))
        };
        let decodes_keys =
            |plan: &Arc<Plan>| (0..plan.inputs().len()).any(|it| plan.decodes_keys(it));
        let caches = |job: &&Arc<Declaration>| {
            job.sources().any(has_schemas) || self.plan().is_some_and(decodes_keys)
        };
        match self.job().filter(caches) {
            Some(job) => Plan::compile(job).ok(),
            None => self.plan().map(|plan| Plan::clone(plan)),
        }
    }

    /// Returns a cached value that depends on this job and on the topics that `make` looks up, such
    /// as the plan of alert rules. It is recomputed if one of these topics has changed, or if
    /// `fits` rejects it. Its identity is not stable: two threads may each compute it, and it may
    /// be evicted.
    pub fn view<T: Any + Send + Sync>(
        &self,
        find: &dyn Fn(&str) -> SourceTopic,
        fits: impl Fn(&T) -> bool,
        make: impl FnOnce(&dyn Fn(&str) -> SourceTopic) -> T,
    ) -> Arc<T> {
        // Look up each topic only once, so that the caller and the value see the same topic states.
        let (found, used) = (RefCell::default(), RefCell::default());
        let find = |name: &str| remembered(&found, name, find);
        let known = lock(&self.views).clone();
        let current = known.into_iter().find_map(|view| {
            let value = Arc::clone(&view.value).downcast::<T>().ok()?;
            let is_unchanged = |(name, was): &(String, _)| find(name) == *was;
            (fits(&value) && view.sources.iter().all(is_unchanged)).then_some((view, value))
        });
        let (view, value) = current.unwrap_or_else(|| {
            let made = Arc::new(make(&|name| remembered(&used, name, &find)));
            let (value, sources) = (made.clone(), used.take());
            (Arc::new(View { value, sources }), made)
        });
        let mut views = lock(&self.views);
        views.retain(|it| !Arc::ptr_eq(it, &view));
        views.push_front(view);
        views.truncate(VIEWS_MAX);
        value
    }

    fn compiled(&self) -> &Result<Compiled, CompileFailure> {
        self.compiled.get_or_init(|| {
            let mut all = parse_with_plans(&self.stored).map_err(|errors| in_lines(&errors))?;
            match (all.pop(), all.len()) {
                (Some((declaration, plan)), 0) => Ok(Compiled {
                    declaration: Arc::new(declaration),
                    plan: plan.map(Arc::new),
                }),
                (_, others) => Err(CompileFailure::Invalid(format!(
                    "{FILE_NAME}: one declaration is needed, not {}",
                    others + 1
                ))),
            }
        })
    }
}

/// Looks up a topic with `find`, and caches the result in `known`.
fn remembered(
    known: &RefCell<Vec<(String, SourceTopic)>>,
    name: &str,
    find: &dyn Fn(&str) -> SourceTopic,
) -> SourceTopic {
    if let Some((_, topic)) = known.borrow().iter().find(|(it, _)| it == name) {
        return topic.clone();
    }
    let topic = find(name);
    known.borrow_mut().push((name.to_owned(), topic.clone()));
    topic
}

impl PartialEq for Definition {
    fn eq(&self, other: &Definition) -> bool {
        self.stored == other.stored
    }
}

impl std::fmt::Debug for Definition {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.stored.fmt(out)
    }
}

#[derive(Default)]
struct Catalogue {
    by_job: HashMap<StoredJob, Weak<Definition>>,
    newest: VecDeque<Arc<Definition>>,
}

impl Catalogue {
    fn get(&self, job: &StoredJob) -> Option<Arc<Definition>> {
        self.by_job.get(job)?.upgrade()
    }

    fn get_or_insert(&mut self, job: StoredJob) -> Arc<Definition> {
        if let Some(known) = self.get(&job) {
            return known;
        }
        if self.by_job.len() == self.by_job.capacity() {
            self.by_job.retain(|_, it| it.strong_count() > 0);
            self.by_job.reserve(self.by_job.len());
        }
        let new = Arc::new(Definition {
            stored: job.clone(),
            compiled: OnceLock::new(),
            views: Mutex::default(),
        });
        self.by_job.insert(job, Arc::downgrade(&new));
        let bytes =
            |all: &VecDeque<Arc<Definition>>| all.iter().map(|it| it.stored.text.len()).sum();
        while self.newest.len() >= NEWEST_MAX || NEWEST_TEXT_BYTES_MAX < bytes(&self.newest) {
            self.newest.pop_front();
        }
        self.newest.push_back(Arc::clone(&new));
        new
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests;
