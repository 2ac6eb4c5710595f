//! Combines the results of several windows or groups into the value that the query would give over
//! all their records.
//!
//! A column is a [`Formula`] over aggregates. Its [`Recipe`] is that formula with each aggregate,
//! or a larger subexpression, replaced by a foldable column that holds it. So `errors / requests`
//! divides two sums of columns. If no column holds the dividend, the quotient is weighted by its
//! divisor. The count of an average (`counts.rs`) is an additional column.

use streamgauge_aggregates::accumulator::{AggregateFunction, empty_row};
use streamgauge_aggregates::window::WindowAssigner;
use streamgauge_logical_plan::expression::Node;
use streamgauge_logical_plan::logical::WINDOW_COLUMNS;
use streamgauge_logical_plan::logical::algebra::{Across, Folding, Way};
use streamgauge_logical_plan::logical::formula::{Aggregated, AggregatedRows, Formula, Operation};

use super::{Aggregate, Plan, ResultColumns, ResultSource};

pub use streamgauge_logical_plan::logical::algebra::Fold;

/// The formulas of a job's result columns. Methods take the position of a column.
#[derive(Debug)]
pub struct Measures<'p> {
    plan: &'p Plan,
    formulas: Vec<Formula>,
}

/// A formula that computes one column's combined value over several results.
#[derive(Clone, Debug, Default)]
pub struct Recipe {
    pub parts: Vec<RecipePart>,
    /// The equivalent fold; `None` for a mean, a ratio or any other expression.
    pub fold: Option<Fold>,
    /// A note for users on why the value may differ from the query's.
    pub caveat: Option<&'static str>,
    formula: Formula,
}

/// A column that is folded over the results.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecipePart {
    pub column: usize,
    pub fold: Fold,
    /// The column by which each value is multiplied before it is folded.
    pub weight: Option<usize>,
}

impl Recipe {
    /// Computes the combined value from the folded value of each part. NaN stands for NULL.
    pub fn value(&self, parts: &[f64]) -> f64 {
        self.formula.evaluate(parts)
    }

    fn input(&mut self, column: usize, fold: Fold, weight: Option<usize>) -> Formula {
        let part = RecipePart {
            column,
            fold,
            weight,
        };
        let known = self.parts.iter().position(|it| *it == part);
        Formula::Input(known.unwrap_or_else(|| {
            self.parts.push(part);
            self.parts.len() - 1
        }))
    }
}

impl Plan {
    /// How charts combine the columns of the results.
    pub fn measures(&self) -> Measures<'_> {
        let counts = self.counts().into_iter().map(|it| it.formula);
        Measures {
            plan: self,
            formulas: self.formulas().into_iter().chain(counts).collect(),
        }
    }

    pub(super) fn formulas(&self) -> Vec<Formula> {
        let rows = AggregatedRows {
            group_columns: self.group_by.len(),
            ..AggregatedRows::default()
        };
        match &self.series {
            Some(view) => view.series.formulas.clone(),
            None => (self.results).formulas(self.group_by.len(), &self.aggregates, &rows),
        }
    }
}

impl ResultColumns {
    pub(super) fn formulas(
        &self,
        group_columns: usize,
        aggregates: &[Aggregate],
        rows: &AggregatedRows,
    ) -> Vec<Formula> {
        let of = |it: &Aggregate| {
            Formula::of_aggregate(Aggregated {
                function: it.function,
                argument: it.argument.as_ref().map(|it| it.node.clone()),
                by: it.by.as_ref().map(|it| it.node.clone()),
                of_histogram: None,
                rows: rows.clone(),
            })
        };
        let mut all = Vec::from_iter(self.columns.iter().map(|column| match column.source {
            ResultSource::Aggregate(at) => aggregates.get(at).map(of).unwrap_or_default(),
            ResultSource::Expression(_) => Formula::Unknown,
        }));
        all.extend(aggregates.iter().skip(self.shown).map(of));
        for at in &self.order {
            let field = |slot: usize| {
                let at = slot.checked_sub(WINDOW_COLUMNS.len() + group_columns);
                at.and_then(|at| all.get(at).cloned()).unwrap_or_default()
            };
            if let ResultSource::Expression(expression) = &self.columns[*at].source {
                all[*at] = Formula::of(&expression.node, &field);
            }
        }
        all.truncate(self.columns.len());
        all
    }
}

impl Measures<'_> {
    /// The recipe for a column across one window's groups; `None` if the columns do not suffice.
    pub fn over_groups(&self, column: usize) -> Option<Recipe> {
        let mut recipe = self.recipe(column, Across::GROUPS)?;
        let is_shared = |it: &Aggregated| it.rows.group_columns < self.plan.group_by.len();
        if self.formula(column).has(&is_shared) {
            recipe.caveat = Some("a value that groups share counts once for each");
        }
        Some(recipe)
    }

    /// The recipe for a column across several windows, of one or more groups.
    pub fn over_windows(&self, column: usize) -> Option<Recipe> {
        let (plan, formula) = (self.plan, self.formula(column));
        let is_session = plan.window.is_session();
        let across = Across {
            // Sessions of one group do not overlap.
            adds_records: is_session || !plan.window.has_overlaps(),
            adds_steps: self.counts_every_step(),
            adds_rates: false,
        };
        // An expression such as `pages = 1` describes one session, and is meaningless for several.
        if plan.writes_rows() || is_session && formula.folding(across).is_none() {
            return None;
        }
        let mut recipe = self.recipe(column, across)?;
        if formula.has(&|it| it.rows.are_of_window) {
            recipe.caveat = Some("from the subquery's rows of each window");
        }
        Some(recipe)
    }

    /// True for an `increase` that omits the counter's growth between windows.
    pub fn misses_steps(&self, column: usize) -> bool {
        let call = self.formula(column).aggregate();
        call.is_some_and(|it| it.function == AggregateFunction::Increase)
            && !self.plan.writes_rows()
            && !self.counts_every_step()
    }

    /// True for one aggregate other than an average, without arithmetic.
    pub fn is_plain(&self, column: usize) -> bool {
        self.formula(column).aggregate().is_some()
    }

    /// True for an average or a ratio.
    pub fn is_mean(&self, column: usize) -> bool {
        let folding = self.formula(column).folding(Across::GROUPS);
        folding.is_some_and(|it| matches!(it.way, Way::Mean { .. }))
    }

    /// True if the column's own expression takes a quantile of a histogram.
    pub fn is_estimated(&self, column: usize) -> bool {
        let source = self.plan.results.columns.get(column).map(|it| &it.source);
        let node = match (self.formula(column).unscaled().0, source) {
            (Formula::Apply(Operation::Scalar(node, _), _), _) => &**node,
            (_, Some(ResultSource::Expression(expression))) => &expression.node,
            _ => return false,
        };
        let mut is_found = false;
        node.visit(&mut |node| {
            is_found |= matches!(node, Node::Call(it) if it.function.name() == "histogram_quantile")
        });
        is_found
    }

    /// True if the column is a percentile, or is computed from one.
    pub fn is_percentile(&self, column: usize) -> bool {
        fn has_one(formula: &Formula) -> bool {
            use AggregateFunction::{ApproxPercentile, Percentile};
            match formula {
                Formula::Aggregate(it) => {
                    matches!(it.function, Percentile(_) | ApproxPercentile(_))
                }
                Formula::Apply(_, operands) => operands.iter().any(has_one),
                _ => false,
            }
        }
        self.is_estimated(column) || has_one(self.formula(column))
    }

    /// The unit that the expression implies, as a dashboard would declare it.
    pub fn unit(&self, column: usize) -> Option<&'static str> {
        self.formula(column).unit()
    }

    /// The value that alert rules evaluate for an empty window. `None` if it is NULL, or if a
    /// window without a result may have had records.
    pub fn without_records(&self, column: usize) -> Option<f64> {
        let plan = self.plan;
        if plan.results.having.is_some()
            || plan.writes_rows()
            || *self.formula(column) == Formula::Unknown
            || plan.window.is_session() && self.over_windows(column)?.fold != Some(Fold::Sum)
        {
            return None;
        }
        let any_window = WindowAssigner::tumbling(1, 0)?.next_ending_after(0)?;
        let result = plan.result_value(&[], any_window, 0, &empty_row(&plan.functions))?;
        let result: serde_json::Value = serde_json::from_slice(&result).ok()?;
        let value = result.get(&plan.results.columns.get(column)?.name)?;
        (value.as_f64()).or_else(|| value.as_bool().map(f64::from))
    }

    fn formula(&self, column: usize) -> &Formula {
        self.formulas.get(column).unwrap_or(&Formula::Unknown)
    }

    /// True if each increment of a counter falls in some window, so that increases add up over
    /// time.
    fn counts_every_step(&self) -> bool {
        let windows = &self.plan.window;
        let next = windows.next_ending_after(0);
        let has_gaps = next.is_some_and(|next| windows.pane_at(next.start() - 1).is_none());
        let is_carried = !has_gaps && !matches!(windows, WindowAssigner::Steps(_));
        // A look-back shows that the job carries readings into the next window.
        is_carried && self.plan.look_back_ms() > 0
    }

    /// Finds a recipe, preferring an exact one, and then one that reads only `column`.
    fn recipe(&self, column: usize, across: Across) -> Option<Recipe> {
        let formula = self.formula(column);
        let fold = formula.folding(across).and_then(|it| it.way.fold());
        // Prefer the counts of averages: unlike `count(x)`, they exclude bad values.
        let shown = self.plan.results.columns.len();
        let others = (shown..self.formulas.len()).chain(0..shown.min(self.formulas.len()));
        let others = others.filter(|at| *at != column);
        let folded = [column].into_iter().chain(others).filter_map(|at| {
            let folding = self.formula(at).folding(across)?;
            // Skip other min and max columns: charts have no number for a string or a time.
            let is_extreme = matches!(folding.way.fold(), Some(Fold::Min | Fold::Max));
            (at == column || !is_extreme).then_some((at, folding))
        });
        let all = Vec::from_iter(folded);
        let exact = Vec::from_iter(all.iter().copied().filter(|it| it.1.caveat.is_none()));
        [exact, all].iter().find_map(|columns| {
            let mut recipe = Recipe {
                fold,
                ..Recipe::default()
            };
            recipe.formula = self.solve(formula, columns, &mut recipe)?;
            (!recipe.parts.is_empty()).then_some(recipe)
        })
    }

    /// Rewrites a formula over these columns, and adds those that it uses to the recipe.
    fn solve(
        &self,
        formula: &Formula,
        columns: &[(usize, Folding<'_>)],
        recipe: &mut Recipe,
    ) -> Option<Formula> {
        if let Formula::Number(_) = formula {
            return Some(formula.clone());
        }
        // Finds a column that is a multiple of `wanted`, and the factor that converts it back.
        let find = |wanted: &Formula| {
            let (core, factor) = wanted.unscaled();
            columns.iter().find_map(|(at, folding)| {
                let (own, own_factor) = self.formula(*at).unscaled();
                (own == core).then_some((*at, *folding, factor / own_factor))
            })
        };
        let found = find(formula);
        if let Formula::Apply(operation, operands) = formula
            && found.is_none_or(|it| it.1.way.fold().is_none())
        {
            let mut tried = recipe.clone();
            let solved = (operands.iter()).map(|it| self.solve(it, columns, &mut tried));
            if let Some(operands) = solved.collect() {
                *recipe = tried;
                return Some(Formula::Apply(operation.clone(), operands));
            }
        }
        let (at, folding, factor) = found?;
        recipe.caveat = recipe.caveat.or(folding.caveat);
        let value = match folding.way {
            Way::Fold(fold) => recipe.input(at, fold, None),
            Way::Mean { weight, .. } => {
                let (weight, of_weight, _) = find(weight)?;
                recipe.caveat = recipe.caveat.or(of_weight.caveat);
                let parts = [(at, Some(weight)), (weight, None)];
                let parts = parts.map(|(at, weight)| recipe.input(at, Fold::Sum, weight));
                Formula::Apply(Operation::Divide, parts.into())
            }
        };
        Some(match factor == 1.0 {
            true => value,
            false => Formula::Apply(Operation::Multiply, vec![value, Formula::Number(factor)]),
        })
    }
}
