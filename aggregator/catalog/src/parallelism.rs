//! Chooses the [layout](Layout) of a job version, and stores it in the version's
//! [bindings](streamgauge_logical_plan::declaration::bindings). The state of each key lives in one
//! partition of that layout, so a version keeps its layout even if its topics or its declaration
//! change.

use streamgauge_logical_plan::declaration::StoredJob;
use streamgauge_logical_plan::declaration::bindings::BoundLayout;
use streamgauge_physical_plan::layout::Layout;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_physical_plan::upserts::Upserts;

use crate::catalogue::{self, Definition};

/// The greatest parallelism of a job that declares none.
const DEFAULT_MAX: i32 = 16;

/// Returns the job with the layout for a new version that writes to `targets` derived partitions.
/// `partitions_of` returns the partition count of a source topic.
pub fn lay_out(
    job: &StoredJob,
    targets: i32,
    partitions_of: impl Fn(&str) -> Option<i32>,
) -> StoredJob {
    lay_out_over(job, None, targets, partitions_of)
}

/// Like [`lay_out`], for a version that reads its source as `upserts`.
pub fn lay_out_over(
    job: &StoredJob,
    upserts: Option<Upserts>,
    targets: i32,
    partitions_of: impl Fn(&str) -> Option<i32>,
) -> StoredJob {
    // Reuse the stored core count, so that every broker computes the same layout as the controller.
    let cores = job.bindings.layout.as_ref().and_then(|it| it.cores);
    lay_out_on(cores, job, upserts, targets, partitions_of)
}

/// Like [`lay_out_over`], with the default parallelism capped by the cluster's `cores`. More tasks
/// than cores would only add appends.
pub fn lay_out_on(
    cores: Option<i32>,
    job: &StoredJob,
    upserts: Option<Upserts>,
    targets: i32,
    partitions_of: impl Fn(&str) -> Option<i32>,
) -> StoredJob {
    // Allow at least two tasks, so that the core count never decides whether a job has a layout.
    let tasks_max = cores.map_or(DEFAULT_MAX, |it| it.max(2));
    let partitions_of = |source: &str| Some(partitions_of(source)?.min(tasks_max));
    let layout = choose(job, upserts, targets, partitions_of).map(|layout| BoundLayout {
        parallelism: layout.parallelism,
        is_declared: layout.is_declared,
        targets: layout.targets,
        stages: layout.stages,
        is_rollup: layout.is_rollup,
        cores: cores.filter(|_| !layout.is_declared),
    });
    with(layout, job)
}

/// Like [`lay_out`], for a version that an automatic migration adds. Earlier releases ignored a
/// script's parallelism, so the job is left unchanged if the layout would reorder its results.
pub fn lay_out_in_order(
    job: &StoredJob,
    targets: i32,
    partitions_of: impl Fn(&str) -> Option<i32>,
) -> StoredJob {
    let laid_out = lay_out(job, targets, partitions_of);
    match shares_partitions(&laid_out) {
        true => job.clone(),
        false => laid_out,
    }
}

fn choose(
    job: &StoredJob,
    upserts: Option<Upserts>,
    targets: i32,
    partitions_of: impl Fn(&str) -> Option<i32>,
) -> Option<Layout> {
    let definition = Definition::of(job);
    let plan = Plan::clone(definition.plan()?).with_upserts(upserts);
    if let Some(declared) = definition.job()?.parallelism {
        return plan.layout_for(declared, true, targets);
    }
    let sources = plan.source_topics().into_iter().filter_map(partitions_of);
    let parallelism = sources.fold(targets, i32::max);
    // These jobs need no layout: without one, they already run a task for each derived partition.
    let is_plain_window = plan.is_partitioned() && !plan.writes_table();
    let has_more = targets > DEFAULT_MAX && (plan.is_partitioned() || plan.is_copartitioned());
    if parallelism <= 1 || is_plain_window || has_more {
        return None;
    }
    plan.layout_for(parallelism.min(DEFAULT_MAX), false, targets)
}

/// Returns `new` with the layout of `old` (or none, if `old` has none) and its `packs_results`.
pub fn with_layout_of(old: &StoredJob, new: &StoredJob) -> StoredJob {
    let mut job = with(old.bindings.layout.clone(), new);
    job.bindings.packs_results = old.bindings.packs_results;
    job
}

/// False if the plan of `new` cannot run in the stages that `old` has.
pub(crate) fn fits_layout_of(old: &StoredJob, new: &StoredJob) -> bool {
    let fits = |layout| Some(Definition::of(new).own_plan()?.with_layout(&layout).is_ok());
    layout_of(old).and_then(fits).unwrap_or(true)
}

/// [`Plan::shares_derived_partitions`] of this version.
pub(crate) fn shares_partitions(job: &StoredJob) -> bool {
    let laid_out = |layout| Definition::of(job).own_plan()?.with_layout(&layout).ok();
    let plan = layout_of(job).and_then(laid_out);
    plan.is_some_and(|plan| plan.shares_derived_partitions())
}

fn with(layout: Option<BoundLayout>, job: &StoredJob) -> StoredJob {
    let mut job = job.clone();
    job.bindings.layout = layout;
    job
}

/// The layout stored in a job's bindings, if any.
pub fn layout_of(job: &StoredJob) -> Option<Layout> {
    let bound = job.bindings.layout.clone()?;
    Some(Layout {
        parallelism: bound.parallelism,
        is_declared: bound.is_declared,
        targets: bound.targets,
        stages: bound.stages,
        is_rollup: bound.is_rollup,
    })
}

/// Applies the layout stored in `job` to `plan`, which was compiled from it. The layout is ignored
/// unless it was chosen for the way in which the plan reads upserts.
pub fn laid_out(plan: Plan, job: &StoredJob) -> Result<Plan, String> {
    match layout_of(job).filter(|it| it.is_rollup == plan.is_rollup()) {
        Some(layout) => plan.with_layout(&layout),
        None => Ok(plan),
    }
}

/// The declared parallelism of `job`, if it would give a new version other stages than `plan` has.
/// `plan` is [laid out](laid_out), and has `partitions` internal partitions.
pub fn pending_parallelism(
    plan: &Plan,
    job: &StoredJob,
    targets: i32,
    partitions: i32,
) -> Option<i32> {
    let declared = catalogue::declaration(job)?.parallelism?;
    let wanted = next_layout(plan, job, targets, None)?.stages;
    let is_met = match plan.layout() {
        Some(layout) => layout.stages == wanted,
        None => wanted == [partitions],
    };
    (!is_met).then_some(declared)
}

/// The default parallelism that a new version would get, if `plan` has no layout and runs fewer
/// tasks than that version would. `sources` is the greatest partition count among its sources.
pub fn unused_parallelism(
    plan: &Plan,
    job: &StoredJob,
    targets: i32,
    sources: Option<i32>,
    partitions: i32,
) -> Option<i32> {
    if plan.layout().is_some() {
        return None;
    }
    let wanted = next_layout(plan, job, targets, sources)?;
    let has_more = wanted.stages.iter().any(|tasks| *tasks > partitions);
    has_more.then_some(wanted.parallelism)
}

fn next_layout(plan: &Plan, job: &StoredJob, targets: i32, sources: Option<i32>) -> Option<Layout> {
    let upserts = plan.latest.as_ref().map(|latest| latest.upserts);
    choose(job, upserts, targets, |_| sources)
}

#[cfg(test)]
mod tests {
    use streamgauge_logical_plan::declaration::StateFormat;

    use super::*;
    use crate::check::{compile, parse};

    const TOTALS: &str = "topic: t\nfrom: { topic: s }\ntime: record\ngroup_by: [k]\n\
                          aggregate: { n: count(*) }\n";

    fn partitions(job: impl Into<StoredJob>, targets: i32, sources: Option<i32>) -> Option<i32> {
        let job = job.into();
        let bound = lay_out(&job, targets, |_| sources);
        assert_eq!(bound.text, job.text);
        let plan = laid_out(compile("t", &bound).unwrap(), &bound).unwrap();
        assert_eq!(plan.layout(), layout_of(&bound).as_ref());
        plan.layout().map(Layout::partitions)
    }

    #[test]
    fn the_default_follows_the_widest_topic_up_to_a_limit() {
        for (targets, sources, expected) in [
            (1, Some(6), Some(6)),
            (4, Some(2), Some(4)),
            (3, None, Some(3)),
            (1, Some(100), Some(16)),
            (1, Some(1), None),
            (32, Some(1), None),
        ] {
            assert_eq!(partitions(TOTALS, targets, sources), expected);
        }
        let windows = format!("{TOTALS}window: {{ tumbling: 1m }}\n");
        assert_eq!(partitions(&windows, 1, Some(6)), None);
        assert_eq!(
            partitions(StateFormat::LEGACY.apply_to(TOTALS), 1, Some(6)),
            None
        );
    }

    #[test]
    fn the_default_is_bounded_by_the_cores_on_which_all_brokers_agree() {
        for (cores, targets, expected) in [(1, 1, 2), (4, 1, 4), (4, 6, 6), (64, 1, 16)] {
            let bound = lay_out_on(Some(cores), &TOTALS.into(), None, targets, |_| Some(200));
            assert_eq!(layout_of(&bound).unwrap().parallelism, expected);
            assert_eq!(lay_out(&bound, targets, |_| Some(200)), bound);
        }
    }

    #[test]
    fn a_declared_parallelism_counts_in_yaml_and_in_sql() {
        let script = |count: &str| {
            format!(
                "topic: t\nsql: SET 'parallelism.default' = '{count}'; \
                 SELECT k, COUNT(*) AS n FROM s GROUP BY k"
            )
        };
        let yaml = |count: &str| format!("{TOTALS}parallelism: {count}\n");
        for text in [yaml("20"), script("20")] {
            assert_eq!(partitions(&text, 1, Some(6)), Some(20));
        }
        // Earlier releases took any value in a script, and none in YAML.
        for (count, expected) in [("0", 6), ("auto", 6), ("65", 64)] {
            assert_eq!(partitions(script(count), 1, Some(6)), Some(expected));
            assert_eq!(parse(script(count)).unwrap().warnings.len(), 1);
            let error = parse(yaml(count)).unwrap_err().to_string();
            assert!(error.contains("from 1 to 64"), "{error}");
        }
    }

    #[test]
    fn a_topic_remembers_that_an_earlier_version_had_several_writers() {
        use crate::version::{Begin, Version, Versions};
        for sources in [1, 6] {
            let mut versions = Versions::first(lay_out(&TOTALS.into(), 1, |_| Some(sources)), 1);
            let next = Version::new(TOTALS.to_owned(), 1, None, Begin::Pending);
            versions.add(next, None).unwrap();
            assert_eq!(versions.had_several_writers(), sources > 1);
        }
    }

    #[test]
    fn a_rollup_has_stages_of_its_own() {
        let upserts = Some(Upserts {
            key: streamgauge_physical_plan::upserts::UpsertKey::KeyAndTimestamp,
            lag_ms: Some(0),
        });
        let stages = |bound: &StoredJob, upserts| {
            let plan = compile("t", bound).unwrap().with_upserts(upserts);
            let plan = laid_out(plan, bound).unwrap();
            plan.layout().map(|layout| layout.stages.clone())
        };
        let windows = format!("{TOTALS}window: {{ tumbling: 1m }}\n");
        let declared = format!("{windows}parallelism: 2\n");
        for (text, targets, expected) in [
            (&windows, 1, vec![6, 6, 1]),
            (&windows, 6, vec![6, 6]),
            (&declared, 1, vec![2, 2]),
            (&windows.replace("group_by: [k]\n", ""), 1, vec![6, 1]),
            (&windows.replace("tumbling", "session"), 1, vec![6, 1]),
            (&declared.replace("tumbling", "session"), 1, vec![2]),
        ] {
            let bound = lay_out_over(&text.into(), upserts, targets, |_| Some(6));
            assert_eq!(stages(&bound, upserts), Some(expected), "{text}");
            assert_eq!(stages(&bound, None), None);
            assert!(fits_layout_of(&bound, &text.into()));
        }
        assert_eq!(
            stages(&lay_out(&declared.as_str().into(), 1, |_| None), upserts),
            None
        );
    }

    #[test]
    fn a_version_without_a_layout_knows_the_parallelism_of_the_next() {
        let unused = |text: &StoredJob, sources, partitions| {
            let plan = laid_out(compile("t", text).unwrap(), text).unwrap();
            unused_parallelism(&plan, text, 1, Some(sources), partitions)
        };
        assert_eq!(unused(&TOTALS.into(), 6, 1), Some(6));
        assert_eq!(unused(&TOTALS.into(), 1, 1), None);
        assert_eq!(
            unused(&format!("{TOTALS}parallelism: 1\n").into(), 6, 1),
            None
        );
        assert_eq!(unused(&lay_out(&TOTALS.into(), 1, |_| Some(2)), 6, 2), None);
        assert_eq!(unused(&StateFormat::LEGACY.apply_to(TOTALS), 6, 1), None);
    }

    #[test]
    fn a_job_that_moves_by_itself_keeps_the_order_of_its_results() {
        let join = "SELECT a.k, COUNT(*) AS n FROM a JOIN b ON a.k = b.k \
                    AND b._timestamp BETWEEN a._timestamp AND a._timestamp + INTERVAL '1' MINUTE \
                    GROUP BY a.k, TUMBLE(a._timestamp, INTERVAL '1' MINUTE)";
        let stages = |settings: &str| {
            let text = format!("topic: t\nsql: {settings}{join}");
            assert!(layout_of(&lay_out(&text.as_str().into(), 1, |_| Some(6))).is_some());
            layout_of(&lay_out_in_order(&text.as_str().into(), 1, |_| Some(6))).map(|it| it.stages)
        };
        assert_eq!(stages(""), Some(vec![6, 1]));
        assert_eq!(stages("SET 'parallelism.default' = '4'; "), None);
    }

    #[test]
    fn a_changed_parallelism_waits_for_the_next_version() {
        let old = lay_out(&TOTALS.into(), 1, |_| Some(6));
        let pending = |count: i32| {
            let new = with_layout_of(&old, &format!("{TOTALS}parallelism: {count}\n").into());
            let plan = laid_out(compile("t", &new).unwrap(), &new).unwrap();
            pending_parallelism(&plan, &new, 1, 6)
        };
        assert_eq!([pending(6), pending(8)], [None, Some(8)]);
    }
}
