//! Propagates the declared types of tables, and the types of computed times, up through the
//! operators. Casts the results to the types of the target table.

use streamgauge_common::declared::DeclaredType;
use streamgauge_common::expr::{SqlType, TypeKind};
use streamgauge_formats::decode::Projection;
use streamgauge_formats::decode::naming::{Computed, InputName, Naming};

use super::{
    Distribution, Elements, NamedScalar, Operator, OverCall, Relation, Scalar, WINDOW_COLUMNS,
};
use crate::declaration::StateFormat;
use crate::expression::declared::{aggregate_type, common_type, mixed_type};
use crate::expression::{InnerAggregates, ResultName, StaticType, is_integer_average};

type Types = Vec<(String, DeclaredType)>;

impl Relation {
    /// Resolves the expressions of each operator against its input columns, from the scans up, and
    /// caches the resulting types. The operators must not change afterwards.
    pub fn derive_types(&mut self, has_legacy_planner: bool) {
        for input in &mut self.inputs {
            input.derive_types(has_legacy_planner);
        }
        self.types = None;
        self.types = Some(self.typed_scope(has_legacy_planner));
    }

    /// Like [`Relation::scope`], with the types of the columns.
    pub fn typed_scope(&self, has_legacy_planner: bool) -> Vec<InputName> {
        if let Some(derived) = &self.types {
            return derived.clone();
        }
        let mut scope = self.scope();
        let has_only_times = self.scans().all(|scan| scan.schema.types.is_empty());
        if self.inputs.is_empty() || has_only_times && has_legacy_planner {
            return scope;
        }
        let below = self.inputs.iter();
        let below = Vec::from_iter(below.flat_map(|it| it.typed_scope(has_legacy_planner)));
        let mut projection = Projection::with_naming(Naming {
            has_legacy_planner,
            is_for_types: true,
            ..Naming::of_scope(below.clone())
        });
        let makes_all_columns = matches!(
            self.operator,
            Operator::Project(_) | Operator::Aggregate(_) | Operator::Match(_) | Operator::Union
        );
        for (input, below) in scope.iter_mut().zip(&below).filter(|_| !makes_all_columns) {
            input.schema.types.clone_from(&below.schema.types);
            input.schema.computed.clone_from(&below.schema.computed);
        }
        let mut own = self.own_types(&below, &mut projection);
        own.retain(|(_, it)| {
            let is_kept = |it: &DeclaredType| it.is_time() || *it == DeclaredType::String;
            !has_only_times || is_kept(it) || is_kept(it.element()) || *it == DeclaredType::Null
        });
        let owner = match self.operator {
            Operator::Unnest(_) => scope.last_mut(),
            _ => scope.first_mut(),
        };
        if let Some(InputName { schema, .. }) = owner {
            schema.types.splice(0..0, own);
            if !has_only_times {
                schema.computed.extend(self.truncations(&mut projection));
            }
        }
        for input in &mut scope {
            input.schema.has_only_times = has_only_times;
        }
        scope
    }

    /// The types of the columns that this operator produces.
    fn own_types(&self, below: &[InputName], projection: &mut Projection) -> Types {
        let integer = |name: &String| (name.clone(), DeclaredType::BIGINT);
        let has_legacy_planner = projection.naming.has_legacy_planner;
        let bounds = WINDOW_COLUMNS.map(|name| (name.to_owned(), DeclaredType::INSTANT));
        let bounds = bounds.into_iter().filter(|_| !has_legacy_planner);
        let of_mix = |types: Vec<DeclaredType>| match has_legacy_planner {
            true => common_type(types),
            false => mixed_type(types),
        };
        match &self.operator {
            Operator::Windows(_) => bounds.collect(),
            Operator::Project(project) => column_types(&project.columns, projection),
            Operator::Aggregate(aggregate) => {
                let mut types = column_types(&aggregate.group_by, projection);
                let own_groups = types.len();
                types.extend(bounds.filter(|_| aggregate.window.is_some()));
                let groups = Vec::from_iter(types.iter().map(|(name, declared)| ResultName {
                    name,
                    static_type: Some(StaticType::Unknown),
                    declared,
                    aggregate: None,
                }));
                let mut inner = InnerAggregates {
                    projection,
                    calls: Vec::new(),
                };
                let own = Vec::from_iter(aggregate.columns.iter().map(|column| {
                    let compiled = column.expression.compile_over_results(&groups, &mut inner);
                    let declared = compiled.map(|(it, _)| it.declared_type());
                    (column.name.clone(), declared.unwrap_or_default())
                }));
                // Insert these before the window columns, so that one with the same name takes
                // precedence.
                types.splice(own_groups..own_groups, own);
                types
            }
            Operator::Match(found) => {
                let steps = found.pattern.sequence.iter().map(|step| step.name.clone());
                projection.naming.steps = steps.collect();
                Vec::from_iter(found.columns.iter().map(|column| {
                    let measure = &column.expression;
                    let compiled = measure.compile_over_match(None, projection, &mut Vec::new());
                    let declared = compiled.map(|it| it.expression.declared_type());
                    (column.name.clone(), declared.unwrap_or_default())
                }))
            }
            Operator::Union => {
                let names = below.iter().take(1).flat_map(|part| &part.schema.columns);
                Vec::from_iter(names.map(|name| {
                    let types = below.iter().map(|part| part.schema.type_of(name));
                    (name.clone(), of_mix(types.collect()))
                }))
            }
            Operator::Unnest(unnest) => {
                let names = unnest.columns.iter().cloned();
                let mut types: Types = match &unnest.elements {
                    Elements::List(list) => {
                        element_types(&unnest.columns, type_of(list, projection))
                    }
                    Elements::Rows(rows) => Vec::from_iter(names.enumerate().map(|(at, name)| {
                        let values = rows.iter().filter_map(|row| row.values.get(at));
                        (
                            name,
                            of_mix(values.map(|it| type_of(it, projection)).collect()),
                        )
                    })),
                    Elements::Watermark => names.zip([DeclaredType::INSTANT]).collect(),
                };
                types.extend(unnest.ordinality.iter().map(integer));
                types
            }
            Operator::Over(over) => Vec::from_iter(over.calls.iter().map(|(name, call)| {
                let declared = match call {
                    OverCall::Aggregate { call, .. } => call
                        .compile_aggregate(projection)
                        .map(|it| {
                            aggregate_type(it.function, it.argument.as_ref(), has_legacy_planner)
                        })
                        .unwrap_or_default(),
                    OverCall::Lag { value, default, .. } => {
                        let values = default.iter().chain([value]);
                        of_mix(values.map(|value| type_of(value, projection)).collect())
                    }
                    OverCall::Nth(value, _) => type_of(value, projection),
                    OverCall::Number(_) | OverCall::Distribution(Distribution::Ntile(_)) => {
                        DeclaredType::BIGINT
                    }
                    OverCall::Distribution(_) => DeclaredType::Double,
                    OverCall::Interpolate(_) => DeclaredType::Unknown,
                };
                (name.clone(), declared)
            })),
            Operator::Rank(rank) => vec![integer(&rank.column)],
            Operator::FirstSeen(distinct) => distinct.column.iter().map(integer).collect(),
            _ => Types::new(),
        }
    }

    /// Computed columns that truncate the integer averages of OVER.
    fn truncations(&self, projection: &mut Projection) -> Vec<(String, Computed)> {
        let Operator::Over(over) = &self.operator else {
            return Vec::new();
        };
        let truncations = over.calls.iter().filter_map(|(name, call)| {
            let OverCall::Aggregate { call, .. } = call else {
                return None;
            };
            let call = call.compile_aggregate(projection).ok()?;
            is_integer_average(call.function, call.argument.as_ref()).then(|| {
                let average = Scalar::column(&self.place, &[name]);
                (
                    name.clone(),
                    average.cast(SqlType::integer(64)).to_computed(),
                )
            })
        });
        truncations.collect()
    }

    /// Casts result columns to the target's ROW types, and to its integer and decimal types unless
    /// their scale already fits. Returns false, and changes nothing, if a grouping column needs a
    /// cast, since that requires a projection above the aggregation.
    pub fn cast_to(&mut self, target: &[(String, DeclaredType)], format: StateFormat) -> bool {
        let scope = self.typed_scope(format.is_legacy());
        let cast_of = |column: &NamedScalar| {
            let (_, wanted) = target.iter().find(|(name, _)| *name == column.name)?;
            if wanted.fields().is_some() && format.has_level_35_defaults() {
                let kind = TypeKind::OfTarget(wanted.clone());
                return Some(SqlType::new(kind, &wanted.to_string()));
            }
            let found = scope.first()?.schema.type_of(&column.name).scale();
            let scale_max = wanted.scale()?;
            exact_type(wanted).filter(|_| found.is_none_or(|scale| scale > scale_max))
        };
        let columns = match &mut self.operator {
            Operator::Project(project) => &mut project.columns,
            Operator::Aggregate(root) if root.group_by.iter().all(|it| cast_of(it).is_none()) => {
                &mut root.columns
            }
            _ => return false,
        };
        for column in columns {
            if let Some(wanted) = cast_of(column) {
                column.expression = column.expression.cast(wanted);
            }
        }
        true
    }
}

/// The SQL type of an integer or a decimal.
fn exact_type(declared: &DeclaredType) -> Option<SqlType> {
    Some(match *declared {
        DeclaredType::Integer { bits } => SqlType::integer(bits),
        DeclaredType::Decimal { precision, scale } => {
            SqlType::decimal(precision.into(), scale.into())
        }
        _ => return None,
    })
}

/// The types of the columns that UNNEST produces from an array or a map.
fn element_types(names: &[String], list: DeclaredType) -> Types {
    let names = names.iter().cloned();
    match list {
        DeclaredType::Array(element) => match &*element {
            DeclaredType::Row(fields) if names.len() > 1 => {
                names.zip(fields.iter().map(|it| it.1.clone())).collect()
            }
            DeclaredType::Row(fields) => {
                let whole = names.zip([(*element).clone()]);
                whole.chain(fields.iter().cloned()).collect()
            }
            _ => names.zip([(*element).clone()]).collect(),
        },
        DeclaredType::Map(value) => names.skip(1).zip([(*value).clone()]).collect(),
        _ => Types::new(),
    }
}

fn column_types(columns: &[NamedScalar], projection: &mut Projection) -> Types {
    let typed =
        |column: &NamedScalar| (column.name.clone(), type_of(&column.expression, projection));
    columns.iter().map(typed).collect()
}

/// The type of an expression. Errors are ignored here, since the compiler reports them later.
fn type_of(expression: &Scalar, projection: &mut Projection) -> DeclaredType {
    let has_legacy_planner = projection.naming.has_legacy_planner;
    let compiled = expression.compile(projection);
    let declared = compiled.map(|it| it.column_type(has_legacy_planner));
    declared.unwrap_or_default()
}
