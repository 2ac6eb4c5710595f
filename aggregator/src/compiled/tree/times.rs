//! Compiles the columns whose times are converted: see `expression/compile/coerce.rs`.

use super::Output;
use super::compile::{Compiler, Slots, Wanted, position_among};
use crate::formats::decode::naming::{Origin, TimeField};
use crate::formats::decode::{PathStep, Projection};
use crate::query::expression::{Expression, Scalar, TimeForm};
use crate::query::logical::{ColumnRef, Project, Relation};
use crate::types::value::Value;

/// The columns of a union, each with the form of its times if the parts differ in it.
type Forms = Vec<(String, Option<TimeForm>)>;

impl Compiler<'_> {
    /// Empty if no column is converted.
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

    /// A column of a union, from one of its parts.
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

    /// The value of LAG and its default, which share a column.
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
        let form = form.filter(|_| !self.tree.has_legacy_planner);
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

    /// Reports errors under this field of the declaration.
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

    /// The time fields that a projection passes on, as those of the input with this number.
    pub(super) fn projected_time_fields(
        &self,
        input: &Relation,
        project: &Project,
        number: usize,
    ) -> Vec<TimeField> {
        let (fields, mut projected) = (self.time_fields(input, 0), Vec::new());
        let columns = project.columns.iter().filter(|_| !fields.is_empty());
        let columns = Vec::from_iter(columns.map(|it| (&it.name, input.resolve(&it.expression))));
        for field in fields {
            let named = columns.iter().filter(|(_, source)| {
                matches!(source, ColumnRef::Of(of, Origin::Path(path))
                    if *of == field.input && *path == field.path)
            });
            let named = named.map(|(name, _)| vec![PathStep::Field(name.to_string())]);
            let is_hidden = (project.columns.iter())
                .any(|it| field.path.first() == Some(&PathStep::Field(it.name.clone())));
            let is_in_rest = project.rest.contains(&field.input) && !is_hidden;
            let paths = named.chain(is_in_rest.then(|| field.path.clone()));
            projected.extend(paths.map(|path| TimeField {
                input: number,
                path,
                ..field.clone()
            }));
        }
        projected
    }
}
