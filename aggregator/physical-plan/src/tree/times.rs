//! Compiles columns whose time values need conversion; see `expression/compile/coerce.rs`.

use streamgauge_common::declared::DeclaredType;
use streamgauge_common::value::Value;
use streamgauge_formats::decode::naming::{FlowColumn, Naming, Origin, TimeField};
use streamgauge_formats::decode::{PathStep, Projection};
use streamgauge_logical_plan::expression::compile::coerce::note_result;
use streamgauge_logical_plan::expression::{Expression, NamedScalar, Scalar, TimeForm};
use streamgauge_logical_plan::logical::{ColumnRef, ColumnSource, Operator, Relation};

use super::Output;
use super::compile::{Compiler, Slots, Wanted, position_among};
use crate::plan::Aggregation;

/// The columns of a union, each with a common time form if the union's parts differ in theirs.
type Forms = Vec<(String, Option<TimeForm>)>;

impl Compiler<'_> {
    /// The time zone of each timestamp column that was computed in one; see [`Naming::zones`].
    pub(super) fn zones(&self, relation: &Relation, scope: &Naming) -> Vec<(FlowColumn, String)> {
        let mut zones = Vec::new();
        for (at, input) in scope
            .inputs
            .iter()
            .enumerate()
            .filter(|_| self.state_format.binds_names())
        {
            for (name, _) in input
                .schema
                .types
                .iter()
                .filter(|it| matches!(it.1, DeclaredType::Instant { .. }))
            {
                let zone = zone_of(relation, &ColumnRef::Of(at, Origin::named(name)));
                zones.extend(zone.map(|zone| (FlowColumn::Of(at, Origin::named(name)), zone)));
            }
        }
        zones
    }

    /// The common time form of each column of a union. Empty if no column needs conversion.
    pub(super) fn time_forms(&self, parts: &[Slots]) -> Forms {
        let schemas = || {
            parts
                .iter()
                .flat_map(|it| &it.0.naming.inputs)
                .map(|it| &it.schema)
        };
        let names = schemas().take(1).flat_map(|schema| &schema.columns);
        let forms = Vec::from_iter(names.map(|name| {
            let types = Vec::from_iter(schemas().map(|schema| schema.type_of(name)));
            (name.clone(), TimeForm::of_mix(&types))
        }));
        match forms.iter().any(|it| it.1.is_some()) && !self.tree.has_legacy_planner {
            true => forms,
            false => Forms::new(),
        }
    }

    /// Compiles a union's column from one of its parts, converting it to the common time form.
    pub(super) fn united(
        &mut self,
        part: &Relation,
        forms: &Forms,
        wanted: &Wanted,
        slots: &mut Slots,
    ) -> Output {
        if wanted.1 == Origin::Path(Vec::new()) && !forms.is_empty() {
            let is_closed = part.scope().iter().all(|input| input.schema.is_closed);
            let rest = Vec::from_iter((!is_closed).then(|| slots.column(wanted.clone())));
            let members = forms.iter().map(|(name, _)| {
                let column = (0, Origin::Path(vec![PathStep::Field(name.clone())]));
                (name.clone(), self.united(part, forms, &column, slots))
            });
            let members = members.collect();
            return Output::Object { rest, members };
        }
        let at = position_among(wanted, forms.iter().map(|(name, _)| name.as_str()));
        let Some((name, Some(form))) = at.and_then(|at| forms.get(at)) else {
            return slots.column(wanted.clone());
        };
        let column = Scalar::column(&part.place, &[name]);
        self.converted(slots, "select", name, &column, |time, projection| {
            time.in_time_form(*form, projection)
        })
    }

    /// Compiles the value and the default of LAG to one time form, since they share a column.
    pub(super) fn lagged(
        &mut self,
        slots: &mut Slots,
        value: &Scalar,
        default: Option<&Scalar>,
    ) -> (Output, Option<Output>) {
        let mut scratch = slots.0.clone();
        scratch.naming.is_for_types = true;
        let types = default.into_iter().chain([value]).map(|scalar| {
            let compiled = scalar.compile(&mut scratch);
            compiled.map(|it| it.column_type(false)).unwrap_or_default()
        });
        let form = TimeForm::of_mix(&Vec::from_iter(types));
        let mut output = |scalar: &Scalar| {
            self.converted(
                slots,
                "select.LAG",
                "LAG",
                scalar,
                |it, projection| match form {
                    Some(form) => it.in_time_form(form, projection),
                    None => it,
                },
            )
        };
        (output(value), default.map(&mut output))
    }

    /// Compiles `scalar` and applies `convert`. Errors are reported under the declaration's
    /// `field`.
    pub(super) fn converted(
        &mut self,
        slots: &mut Slots,
        field: &str,
        name: &str,
        scalar: &Scalar,
        convert: impl FnOnce(Expression, &mut Projection) -> Expression,
    ) -> Output {
        let compiled = scalar.compile(&mut slots.0);
        match self.take(scalar, field, compiled) {
            Some(compiled) => Output::of(name, convert(compiled, &mut slots.0)),
            None => Output::Constant(Value::Null),
        }
    }

    /// The time fields among an operator's output columns, attributed to input `number`.
    pub(super) fn passed_time_fields(&self, relation: &Relation, number: usize) -> Vec<TimeField> {
        if self.tree.has_legacy_planner {
            return Vec::new();
        }
        let input = &relation.inputs[0];
        let mut slots = self.slots_over(input);
        let mut fields = slots.0.naming.time_fields.clone();
        slots.0.naming.is_for_types = true;
        match &relation.operator {
            _ if fields.is_empty() => {}
            Operator::Project(project) => {
                for NamedScalar { name, expression } in &project.columns {
                    let compiled = expression.compile(&mut slots.0).ok();
                    note_result(&mut slots.0, name, None, compiled.as_ref());
                    fields.retain(|it| it.path.first() != Some(&PathStep::Field(name.clone())));
                }
                fields.retain(|field| project.rest.contains(&field.input));
            }
            Operator::Aggregate(aggregate) => {
                Aggregation::compile(self.declaration, aggregate, &mut slots.0, &mut Vec::new());
                fields.clear();
            }
            Operator::Union => {
                for part in &relation.inputs[1..] {
                    let own = self.time_fields(part, 0);
                    let is_alike = |one: &TimeField, other: &TimeField| {
                        one.path == other.path && one.reading == other.reading
                    };
                    fields.retain(|field| own.iter().any(|it| is_alike(it, field)));
                }
            }
            _ => fields.clear(),
        }
        let named = slots.0.naming.time_results.into_iter();
        fields.extend(named.map(|(name, field)| TimeField {
            path: vec![PathStep::Field(name)],
            ..field
        }));
        fields.iter_mut().for_each(|field| field.input = number);
        fields
    }
}

/// The time zone in which the query has computed a column.
fn zone_of(relation: &Relation, column: &ColumnRef) -> Option<String> {
    if let ColumnRef::Expression(computed) = column {
        let compiled = computed.compile(&mut relation.naming().for_types()).ok()?;
        return compiled.node.zone().map(str::to_owned);
    }
    match relation.source_of(column) {
        ColumnSource::Here => None,
        ColumnSource::Input(input, below) => zone_of(relation.inputs.get(input)?, &below),
        ColumnSource::Inputs => zone_of(relation.inputs.first()?, column),
    }
}
