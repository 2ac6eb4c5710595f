//! The compiled groups and columns of an aggregation.

use streamgauge_aggregates::accumulator::row::{Place, RowLayout};
use streamgauge_aggregates::accumulator::{Accumulator, AggregateFunction};
use streamgauge_aggregates::window::Window;
use streamgauge_common::diagnostic::Diagnostic;
use streamgauge_common::value::{Value, write_json_string};
use streamgauge_formats::decode::Projection;
use streamgauge_logical_plan::declaration::{COLUMNS_MAX, Declaration, Text};
use streamgauge_logical_plan::expression::compile::coerce::note_result;
use streamgauge_logical_plan::expression::{
    CompileError, InnerAggregates, Scalar, is_integer_average,
};
use streamgauge_logical_plan::logical;

use super::result::note_overflows;
use super::{Aggregate, Arguments, GroupColumn, ResultColumns, ResultSource};

#[derive(Clone, Debug, Default)]
pub struct Aggregation {
    pub group_by: Vec<GroupColumn>,
    pub aggregates: Vec<Aggregate>,
    /// The canonical text of each aggregate.
    pub aggregate_texts: Vec<String>,
    pub results: ResultColumns,
    pub functions: Vec<AggregateFunction>,
    pub arguments: Arguments,
    /// True if the job was changed in place, so its aggregates may have started at different times.
    is_changed: bool,
}

impl Aggregation {
    /// Compiles an aggregation. The result must not be used if errors were added to `diagnostics`.
    pub fn compile(
        declaration: &Declaration,
        declared: &logical::Aggregate,
        projection: &mut Projection,
        diagnostics: &mut Vec<Diagnostic>,
    ) -> Aggregation {
        let mut report = |place: &Text, field: &str, error: CompileError| {
            diagnostics.push(declaration.error(place, field, error));
        };
        let mut group_by = Vec::with_capacity(declared.group_by.len());
        for column in &declared.group_by {
            match column.expression.compile_group(projection) {
                Ok(expression) => group_by.push(GroupColumn {
                    name: column.name.clone(),
                    expression,
                }),
                Err(error) => report(
                    &column.expression,
                    &format!("group_by.{}", column.name),
                    error,
                ),
            }
        }
        let leaves_out_bad_values = !projection.naming.compilation.rejects_bad_values;
        projection.is_in_aggregate = leaves_out_bad_values;
        let mut aggregates = Vec::with_capacity(declared.columns.len());
        let mut aggregate_texts = Vec::new();
        for column in &declared.columns {
            let compiled = match column.expression.is_aggregate_call() {
                Ok(true) => column.expression.compile_aggregate(projection),
                Ok(false) => continue,
                Err(error) => Err(error),
            };
            match compiled {
                // Skip an integer average: it is compiled as a result expression that truncates it.
                Ok(call)
                    if projection.naming.has_types()
                        && is_integer_average(call.function, call.argument.as_ref()) => {}
                Ok(call) => {
                    aggregate_texts.push(call.text);
                    aggregates.push(Aggregate {
                        name: column.name.clone(),
                        function: call.function,
                        argument: call.argument,
                        by: call.by,
                    });
                }
                Err(error) => {
                    // Add a placeholder, so that expressions over this column are still checked.
                    aggregate_texts.push(String::new());
                    aggregates.push(Aggregate {
                        name: column.name.clone(),
                        function: AggregateFunction::Min,
                        argument: None,
                        by: None,
                    });
                    report(
                        &column.expression,
                        &format!("aggregate.{}", column.name),
                        error,
                    );
                }
            }
        }
        for group in &group_by {
            note_result(projection, &group.name, None, Some(&group.expression));
        }
        for it in &aggregates {
            note_result(
                projection,
                &it.name,
                Some(it.function),
                it.argument.as_ref(),
            );
        }
        let mut results = ResultColumns::default();
        let mut inner = InnerAggregates {
            projection,
            calls: Vec::new(),
        };
        let known: Vec<_> = aggregates.iter().zip(&aggregate_texts).collect();
        match ResultColumns::compile(declared, &group_by, &known, &mut inner) {
            Ok(compiled) => results = compiled,
            Err(errors) => errors
                .into_iter()
                .for_each(|(place, field, error)| report(place, &field, error)),
        }
        for call in inner.calls {
            aggregate_texts.push(call.text.clone());
            aggregates.push(Aggregate {
                name: call.text,
                function: call.function,
                argument: call.argument,
                by: call.by,
            });
        }
        projection.is_in_aggregate = false;
        if let Some(column) = declared.columns.first()
            && aggregates.len() > COLUMNS_MAX
        {
            let error = CompileError::new(format!("has more than {COLUMNS_MAX} aggregates"));
            report(&column.expression, "aggregate", error);
        }

        let mut aggregation = Aggregation {
            group_by,
            aggregates,
            aggregate_texts,
            results,
            is_changed: declaration.bindings.changed,
            ..Aggregation::default()
        };
        aggregation.arguments.leaves_out_bad_values = leaves_out_bad_values;
        aggregation.arrange();
        aggregation
    }

    /// Appends a hidden aggregate: the latest timestamp of a group's records.
    pub fn add_latest_timestamp(
        &mut self,
        projection: &mut Projection,
    ) -> Result<(), CompileError> {
        let timestamp = Scalar::word(&Text::default(), None, "_timestamp");
        let call = Scalar::call(&Text::default(), "max", &[timestamp]);
        let call = call.compile_aggregate(projection)?;
        self.aggregate_texts.push(call.text.clone());
        self.aggregates.push(Aggregate {
            name: call.text,
            function: call.function,
            argument: call.argument,
            by: None,
        });
        self.arrange();
        Ok(())
    }

    fn arrange(&mut self) {
        self.functions = self
            .aggregates
            .iter()
            .map(|aggregate| aggregate.function)
            .collect();
        let needs_positions = self
            .functions
            .iter()
            .any(|function| function.needs_position());
        let leaves_out_bad_values = self.arguments.leaves_out_bad_values;
        self.arguments = Arguments::new(&self.aggregates, needs_positions);
        self.arguments.leaves_out_bad_values = leaves_out_bad_values;
    }

    /// The row layout of running totals. Aggregates share state only if they cover the same
    /// records.
    #[inline]
    pub fn layout_of_totals(&self) -> RowLayout {
        let own = vec![Place::Accumulator; self.functions.len()];
        let places = match self.is_changed {
            true => &own,
            false => self.arguments.places(),
        };
        RowLayout::new(&self.functions, places)
    }

    /// True if a column of `old` has its aggregate replaced by a new one. Its total would then
    /// restart, and the edit could not be undone. `predecessors` has each aggregate's position in
    /// `old`.
    pub fn restarts_column(&self, old: &Aggregation, predecessors: &[Option<usize>]) -> bool {
        let is_new = |at: usize| predecessors.get(at) == Some(&None);
        let is_inner = |at: usize| self.aggregates[at].name == self.aggregate_texts[at];
        let has_new_inner = (0..predecessors.len()).any(|at| is_new(at) && is_inner(at));
        let is_dropped = |text| !self.aggregate_texts.contains(text);
        old.aggregate_texts.iter().any(is_dropped)
            && self.results.columns.iter().any(|column| {
                old.results.columns.iter().any(|it| it.name == column.name)
                    && match column.source {
                        ResultSource::Aggregate(at) => is_new(at),
                        ResultSource::Expression(_) => has_new_inner,
                    }
            })
    }

    /// The canonical text of the columns of the results, and of `having`.
    pub fn result_lines(&self) -> Vec<String> {
        let columns = self
            .results
            .columns
            .iter()
            .map(|column| match column.source {
                ResultSource::Aggregate(at) => {
                    format!("{} = {}", column.name, self.aggregate_texts[at])
                }
                ResultSource::Expression(_) => column.name.clone(),
            });
        columns.chain(self.results.texts()).collect()
    }

    /// Appends a group as a JSON object.
    pub fn write_group_key(&self, group: &[u8], out: &mut String) {
        out.push('{');
        for (at, (column, value)) in self.group_by.iter().zip(self.values(group)).enumerate() {
            out.push_str(if at > 0 { "," } else { "" });
            write_json_string(&column.name, out);
            out.push(':');
            value.write_json(out);
        }
        out.push('}');
    }

    /// Appends a result as a row: the start, the end and the time of the window, the groups, and
    /// the columns. Returns false, and appends nothing, if `having` leaves it out.
    pub fn write_row(
        &self,
        group: &[u8],
        window: Window,
        accumulators: &[Accumulator],
        failed: &mut dyn FnMut(u64, String),
        has_estimate: &mut bool,
        out: &mut Vec<u8>,
    ) -> bool {
        note_overflows(&self.aggregates, accumulators, failed);
        let times = [window.start(), window.end(), window.max_timestamp()].map(Value::Timestamp);
        let mut computed = None;
        if !self.results.is_plain() {
            let leading = times.iter().cloned().chain(self.values(group)).collect();
            computed = self.results.evaluate(leading, accumulators, failed);
            if computed.is_none() {
                return false;
            }
        }
        *has_estimate = computed.as_ref().is_some_and(|it| it.has_estimate());
        times.iter().for_each(|time| time.encode(out));
        out.extend_from_slice(group);
        for (at, column) in self.results.columns.iter().enumerate() {
            match (
                computed.as_ref().and_then(|it| it.value(at)),
                &column.source,
            ) {
                (Some(value), _) => value.encode_typed(out),
                (None, ResultSource::Aggregate(index)) => {
                    accumulators[*index].value().encode_typed(out)
                }
                (None, ResultSource::Expression(_)) => Value::Null.encode(out),
            }
        }
        true
    }

    fn values<'g>(&self, mut group: &'g [u8]) -> impl Iterator<Item = Value<'g>> {
        let columns = self.group_by.iter();
        columns.map(move |_| Value::decode(&mut group).unwrap_or(Value::Null))
    }
}
