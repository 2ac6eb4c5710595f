//! Gap filling in TimescaleDB's syntax: `time_bucket_gapfill` in GROUP BY, with `locf` and
//! `interpolate` around aggregates.
//!
//! In a bounded query, these calls are rewritten to `time_bucket` and window functions, and a
//! [`Fill`] is inserted above the aggregation. A job uses a tumbling window with `empty: zero`
//! instead, provided that this gives the same values.

use streamgauge_logical_plan::logical::{
    Fill, FillBound, FillSide, NamedScalar, Operator, Relation, Scalar, SortKey,
};
use streamgauge_logical_plan::syntax::{Expr, GAPFILL, GAPFILL_USAGE, Kind, Refusal, Select, Word};

use super::Lowering;
use super::condition::conjuncts;
use super::over::INTERPOLATE;
use super::query::Target;

/// A placeholder column in the OVER clause of a rewritten `locf` or `interpolate`. It is replaced
/// by the group keys and the bucket once the aggregation has named them.
const SERIES: &str = "$series";
const DAY_MS: i64 = 86_400_000;

/// A call of `time_bucket_gapfill(width, time[, zone][, start, finish])`.
struct Gapfill {
    call: Expr,
    width: Expr,
    time: Expr,
    zone: Option<Expr>,
    start: Option<Expr>,
    finish: Option<Expr>,
}

impl Lowering<'_> {
    /// Lowers a SELECT that uses gap filling. Returns `None` if the SELECT does not use it.
    pub(super) fn with_gaps_filled(
        &mut self,
        select: &mut Select,
        mut target: Target<'_>,
    ) -> Result<Option<Relation>, Refusal> {
        let nodes = || {
            select
                .keys()
                .iter()
                .chain(select.items().map(|it| &it.expr))
                .flat_map(Expr::nodes)
        };
        let written = Vec::from_iter(nodes().filter(|it| it.calls(&[GAPFILL])));
        let filler = nodes().find(|it| it.fills_gaps()).map(Expr::word);
        let Some(first) = written.first() else {
            let refuse = |it: Word| {
                it.refuse(format!("{} needs {GAPFILL}", it.text()))
                    .suggest(GAPFILL_USAGE)
            };
            return filler.map(refuse).map_or(Ok(None), Err);
        };
        let (gapfill, name) = (Gapfill::read(first)?, first.word());
        self.refuse_if_legacy(&name.place(), GAPFILL)?;
        if let Some(other) = written.iter().find(|it| !self.is_same(it, first)) {
            let refusal = other.refuse(format!("a SELECT has only one {GAPFILL}"));
            return Err(refusal.suggest("give all its calls the same arguments"));
        }
        if let Some(sets) = select
            .keys()
            .iter()
            .rfind(|it| it.calls(&["ROLLUP", "CUBE", "GROUPING"]))
        {
            let refusal = sets.refuse(format!("{GAPFILL} cannot be combined with grouping sets"));
            return Err(refusal.suggest("write a UNION ALL of one SELECT for each set"));
        }
        if !self.is_bounded {
            let other = nodes().find(|it| it.fills_gaps() && held_value(it).is_none());
            self.check_in_job(select, &gapfill, other.map(Expr::word).as_ref())?;
        }
        let places = Vec::from_iter(written.iter().map(|call| call.word().at()));
        let bounds = gapfill.bounds(select.predicate.as_ref(), self);
        for key in select.grouping.iter_mut().flat_map(|it| &mut it.by) {
            *key = gapfill.rewritten(key, "TUMBLE", self)?;
        }
        for (expr, _) in select.expressions_mut() {
            *expr = gapfill.rewritten(expr, "TUMBLE_START", self)?;
        }
        target.takes_results &= !self.is_bounded;
        let mut relation = self.block(select, target)?;
        if !self.is_bounded && !matches!(relation.operator, Operator::Aggregate(_)) {
            let remedy = "let a job end with this aggregation, and read its topic in another";
            self.require_bounded(&name.place(), "gap filling before further steps", remedy)?;
        }
        if self.is_bounded
            && gapfill
                .insert(&mut relation, &places, &bounds, self)
                .is_none()
        {
            let reason = format!("{GAPFILL} must be a key of a GROUP BY without a window");
            return Err(name.refuse(reason).suggest(GAPFILL_USAGE));
        }
        Ok(Some(relation))
    }

    /// Rejects gap filling that a job cannot reproduce with an `empty: zero` window.
    fn check_in_job(
        &self,
        select: &Select,
        gapfill: &Gapfill,
        filler: Option<&Word>,
    ) -> Result<(), Refusal> {
        let name = &gapfill.call.word();
        let refuse = |place: &Word, construct: &str, remedy: &str| {
            self.require_bounded(&place.place(), construct, remedy)
        };
        // A flat query cannot hold the `empty: zero` setting, so flat planning must fail too.
        if self.is_flat || self.is_followed {
            let refusal = name.refuse("gaps are not filled with --follow");
            return Err(refusal.suggest("write time_bucket, or keep the query as a job"));
        }
        if let Some(filler) = filler {
            let remedy = "carry the last reading forward with locf(last_value(x)), or leave NULL and \
                          fill it when you query the results";
            return refuse(filler, filler.text(), remedy);
        }
        if gapfill.start.is_some() || gapfill.finish.is_some() {
            let remedy =
                "leave them out: a job fills from a group's first record until forget_after";
            return refuse(name, "gap filling with a start or a finish", remedy);
        }
        let is_plain = |ms: i64| ms > 0 && DAY_MS % ms == 0 && gapfill.zone.is_none();
        if !gapfill
            .width
            .as_interval()
            .interval_ms()
            .is_ok_and(is_plain)
        {
            let remedy = "write an INTERVAL that divides a day, or a YAML window with empty: zero";
            return refuse(name, "gap filling with this width or zone", remedy);
        }
        if !select
            .keys()
            .iter()
            .any(|key| self.is_same(key, &gapfill.call))
        {
            let refusal = name.refuse(format!("in a job, GROUP BY must have {GAPFILL} itself"));
            return Err(refusal.suggest("repeat the call there"));
        }
        let is_zeroed = |it: &Expr| {
            it.calls(&["COALESCE"])
                && matches!(it.operands()[..], [sum, zero]
                    if sum.unnested().calls(&["SUM"]) && zero.number() == Some("0"))
        };
        let rest = Vec::from_iter(
            select
                .results()
                .map(|it| it.replaced(|it| is_zeroed(it).then(|| name.number(0)))),
        );
        match rest
            .iter()
            .flat_map(Expr::nodes)
            .find(|it| it.calls(&["SUM"]))
        {
            Some(sum) => refuse(
                &sum.word(),
                "a SUM that is NULL in gaps",
                "a job fills sums with 0, so write coalesce(sum(x), 0)",
            ),
            None => Ok(()),
        }
    }
}

/// The `x` of `locf(last_value(x))`, which a job computes as the aggregate `locf(x)`.
fn held_value(filler: &Expr) -> Option<Expr> {
    let only_argument = |call: &Expr, name: &str| {
        let arguments = call.arguments().filter(|_| call.calls(&[name]))?;
        <[Expr; 1]>::try_from(arguments).ok().map(|[it]| it)
    };
    only_argument(&only_argument(filler, "locf")?, "last_value")
}

impl Gapfill {
    fn read(call: &Expr) -> Result<Gapfill, Refusal> {
        let mut given = call.arguments().unwrap_or_default();
        let [mut zone, mut start, mut finish] = ["timezone", "start", "finish"].map(|name| {
            let at = given
                .iter()
                .position(|it| it.named_argument(name).is_some())?;
            given.remove(at).named_argument(name).cloned()
        });
        if matches!(given.len(), 4 | 5) {
            (finish, start) = (given.pop(), given.pop());
        }
        if given.len() == 3 {
            zone = given.pop();
        }
        let Ok([width, time]) = <[Expr; 2]>::try_from(given) else {
            let reason =
                format!("{GAPFILL} takes a width and a time, and then a start and a finish");
            return Err(call.refuse(reason).suggest(GAPFILL_USAGE));
        };
        if !start.iter().chain(&finish).all(Expr::is_constant) {
            let refusal = call.refuse("the start and the finish must be constant times");
            return Err(refusal.suggest("write TIMESTAMP '2026-01-05 10:00:00' or now()"));
        }
        Ok(Gapfill {
            call: call.clone(),
            width,
            time,
            zone,
            start,
            finish,
        })
    }

    fn bucket_of(&self, time: &Expr, word: &Word) -> Expr {
        word.call(
            "time_bucket",
            &Vec::from_iter([&self.width, time].into_iter().chain(&self.zone).cloned()),
        )
    }

    /// Rewrites the gap-filling calls in `expr`. In a job, `time_bucket_gapfill` becomes the
    /// function `of_window`. In a bounded query, `locf(x)` becomes `LAST_VALUE(CASE WHEN COUNT(*) >
    /// 0 THEN x END) OVER (…)`, since a gap's count is not NULL.
    fn rewritten(
        &self,
        expr: &Expr,
        of_window: &str,
        lowering: &Lowering<'_>,
    ) -> Result<Expr, Refusal> {
        expr.rewritten(&mut |node, _| {
            let word = node.word();
            if node.calls(&[GAPFILL]) {
                return Ok(Some(match lowering.is_bounded {
                    true => self.bucket_of(&self.time, &word),
                    false => word.call(of_window, &[self.time.clone(), self.width.as_interval()]),
                }));
            } else if !node.fills_gaps() {
                return Ok(None);
            } else if let Some(value) = held_value(node).filter(|_| !lowering.is_bounded) {
                return Ok(Some(word.call("locf", &[value])));
            }
            let Some(Ok([value])) = node.arguments().map(<[Expr; 1]>::try_from) else {
                return Err(word.refuse(format!(
                    "{} takes one aggregate, as in locf(avg(x))",
                    word.text()
                )));
            };
            let count = word.call("COUNT", &[word.node(Kind::Other, "*", &[])]);
            let known = word.node(
                Kind::Other,
                "CASE WHEN ? > ? THEN ? END",
                &[count, word.number(0), value.spaced()],
            );
            let call = word.call(
                if word.is("locf") {
                    "LAST_VALUE"
                } else {
                    INTERPOLATE
                },
                &[known],
            );
            Ok(Some(word.over(
                &call,
                &[],
                &[word.column(&lowering.internal.free(SERIES)).ascending()],
            )))
        })
    }

    /// Inserts a [`Fill`] above the aggregation whose key is a call at one of `places`. The window
    /// functions above it are partitioned by the other keys and ordered by the bucket. Returns
    /// those keys and the bucket.
    fn insert(
        &self,
        relation: &mut Relation,
        places: &[(usize, usize)],
        bounds: &[FillBound],
        lowering: &Lowering<'_>,
    ) -> Option<(Vec<NamedScalar>, Scalar)> {
        let (name, place) = (&self.call.word(), self.call.word().place());
        let is_bucket = |key: &&NamedScalar| {
            let is_call = matches!(
                key.expression.tree(),
                Ok(streamgauge_common::expr::Expr::Call(_))
            );
            is_call && places.contains(&(key.expression.line, key.expression.column))
        };
        if let Operator::Aggregate(aggregate) = &relation.operator
            && aggregate.window.is_none()
            && let Some(bucket) = aggregate.group_by.iter().find(is_bucket)
        {
            let groups = aggregate
                .group_by
                .iter()
                .filter(|it| it.name != bucket.name);
            let column = |name: &str| Scalar::column(&place, &[name]);

            let fill = Fill {
                groups: groups
                    .map(|it| NamedScalar::new(&it.name, column(&it.name)))
                    .collect(),
                bucket: bucket.name.clone(),
                bucket_of: lowering.scalar(&self.bucket_of(&name.column(&bucket.name), name)),
                bounds: bounds.to_vec(),
            };
            let window = (fill.groups.clone(), column(&fill.bucket));
            *relation = relation.clone().then(Operator::Fill(fill), &place);
            return Some(window);
        }
        let mut inputs = relation.inputs.iter_mut();
        let (groups, bucket) = inputs.find_map(|it| self.insert(it, places, bounds, lowering))?;
        let series = Scalar::column(&place, &[&lowering.internal.free(SERIES)]);
        if let Operator::Over(over) = &mut relation.operator
            && let Some([key]) = over.order_by.as_deref_mut()
            && key.expression.text == series.text
        {
            *key = SortKey::new(bucket.clone(), false);
            over.partition_by.clone_from(&groups);
        }
        Some((groups, bucket))
    }

    /// The bounds of the time range to fill. If the call omits `start` or `finish`, it is taken
    /// from comparisons of the time with a constant in WHERE.
    fn bounds(&self, predicate: Option<&Expr>, lowering: &Lowering<'_>) -> Vec<FillBound> {
        let written = [
            (FillSide::From, &self.start),
            (FillSide::Before, &self.finish),
        ];
        let written = written
            .into_iter()
            .filter_map(|(side, time)| Some((side, time.as_ref()?, true)));
        let conditions = conjuncts(predicate);
        let compared = conditions
            .iter()
            .flat_map(|it| self.compared(it))
            .filter(|(side, time)| {
                let own = if *side == FillSide::From {
                    &self.start
                } else {
                    &self.finish
                };
                own.is_none() && time.is_constant()
            });
        let all = written.chain(compared.map(|(side, time)| (side, time, false)));
        Vec::from_iter(all.map(|(side, time, is_written)| {
            // Cast a string literal, so that it is parsed in the query's time zone.
            let cast = time.word().node(
                Kind::Call,
                "CAST ( ? AS TIMESTAMP )",
                &[time.unnested().clone()],
            );
            let is_text = time.unnested().string().is_some() && lowering.zone.is_some();
            FillBound {
                side,
                time: lowering.scalar(if is_text { &cast } else { time }),
                is_written,
            }
        }))
    }

    /// The bounds that a condition puts on the time.
    fn compared<'c>(&self, condition: &'c Expr) -> Vec<(FillSide, &'c Expr)> {
        let is_time = |it: &Expr| it.is_equivalent(&self.time);
        match (condition.operator(), &condition.operands()[..]) {
            (">" | ">=", &[time, bound]) | ("<" | "<=", &[bound, time]) if is_time(time) => {
                vec![(FillSide::From, bound)]
            }
            ("<", &[time, bound]) | (">", &[bound, time]) if is_time(time) => {
                vec![(FillSide::Before, bound)]
            }
            ("<=", &[time, bound]) | (">=", &[bound, time]) if is_time(time) => {
                vec![(FillSide::Through, bound)]
            }
            ("BETWEEN", &[time, from, to]) if is_time(time) => {
                vec![(FillSide::From, from), (FillSide::Through, to)]
            }
            _ => Vec::new(),
        }
    }
}
