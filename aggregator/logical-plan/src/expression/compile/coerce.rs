//! Adds the conversions that follow from the types of expressions.
//!
//! A time that was read from a record keeps its spelling, so that results show it as the source
//! does. Comparisons and sorts parse texts as times during evaluation. Values that are compared by
//! their bytes have their times converted to one [`TimeForm`] instead: keys, and columns or arrays
//! that mix times of different origins.

use streamgauge_aggregates::accumulator::AggregateFunction;
use streamgauge_common::declared::DeclaredType;
use streamgauge_common::expr::Expr;
use streamgauge_common::value::Value;
use streamgauge_formats::decode::Projection;
use streamgauge_formats::decode::naming::Naming;

use super::{
    CompileError, Compiler, InnerAggregates, NULL, ResultName, Scope, over_results, refuse,
};
use crate::expression::declared::common_type;
use crate::expression::function::{Call, Constant, NULLIF, Parameter, Returns, TimeForm, TimeUnit};
use crate::expression::{Arithmetic, CastTarget, Expression, Node, StaticType};

impl Expression {
    /// Converts times to `form`, for a column shared with other expressions; see
    /// [`TimeForm::of_mix`].
    pub fn in_time_form(mut self, form: TimeForm, projection: &mut Projection) -> Self {
        Compiler::new(Scope::Record(projection)).convert_time(&mut self.node, form);
        self
    }

    /// Normalises this expression for use in a key, so that equal values have equal bytes.
    pub fn into_key(mut self, projection: &mut Projection) -> Self {
        self.node = Compiler::new(Scope::Record(projection)).as_key(self.node);
        self
    }

    /// Prepares a key of ORDER BY: a time field with its own format or zone is parsed as a time.
    pub fn into_sort_key(mut self, projection: &mut Projection) -> Self {
        let mut compiler = Compiler::new(Scope::Record(projection));
        if compiler.has_own_spelling(&self.node) && !compiler.has_legacy_state() {
            self.node = compiler.as_time(self.node);
        }
        self
    }

    /// Counts the nodes that were added because of types. If two planners give different counts,
    /// they store different bytes.
    pub fn typed_parts(&self) -> usize {
        let mut count = 0;
        self.node.visit(&mut |node| {
            count += usize::from(match node {
                Node::Cast(_, CastTarget::Time(_), _)
                | Node::Arithmetic(Arithmetic::DivideIntegers, ..) => true,
                Node::Call(call) => {
                    call.is_key()
                        || matches!(
                            call.constants[..],
                            [Constant::TimeForm(_) | Constant::Type(_)]
                        )
                }
                _ => false,
            });
        });
        count
    }
}

/// If a group key (`function` is `None`) or an aggregate has the values of a time field, records
/// that, so that expressions over results parse it with that field's settings.
pub fn note_result(
    projection: &mut Projection,
    name: &str,
    function: Option<AggregateFunction>,
    value: Option<&Expression>,
) {
    let node = match value
        .filter(|_| function.is_none_or(AggregateFunction::picks))
        .map(|it| &it.node)
    {
        // Unwrap the CASE into which an aggregate's FILTER is compiled.
        Some(Node::Case {
            branches,
            otherwise,
            ..
        }) if branches.len() == 1 && otherwise.is_null_literal() => &branches[0].1,
        Some(node) => node,
        None => return,
    };
    // Skip formats without a year, since a result has no record timestamp to supply it.
    let field = Compiler::new(Scope::Record(projection)).time_field(node);
    let field = field.filter(|it| !it.reading.lacks_year());
    let results = &mut projection.naming.time_results;
    results.extend(field.map(|field| (name.to_owned(), field)));
}

/// The type of a part of an expression over records, or over their aggregates and windows.
pub fn type_in_scope(mut naming: Naming, expr: &Expr, is_over_results: bool) -> DeclaredType {
    naming.is_for_types = true;
    let mut projection = Projection::with_naming(naming);
    let columns = ["window_start", "window_end", "window_time"].map(|name| ResultName {
        name,
        static_type: Some(StaticType::String),
        declared: &DeclaredType::INSTANT,
        aggregate: None,
    });
    let mut inner = InnerAggregates {
        projection: &mut projection,
        calls: Vec::new(),
    };
    let of_results = is_over_results.then(|| over_results(expr, &columns, Some(&mut inner)));
    let compiled = match of_results {
        Some(Ok((expression, _))) => Ok(expression),
        _ => Compiler::new(Scope::Record(&mut projection)).expression(expr),
    };
    compiled.map(|it| it.declared_type()).unwrap_or_default()
}

impl Compiler<'_, '_> {
    /// Adds the implicit conversions for a node. Its operands must already be coerced.
    pub(super) fn coerced(&mut self, mut node: Node) -> Node {
        if self.is_untyped() {
            return node;
        }
        match &mut node {
            Node::Case {
                branches,
                otherwise,
                ..
            } => {
                let results = branches.iter_mut().map(|(_, result)| result);
                self.unite(results.chain([&mut **otherwise]).collect());
            }
            Node::Cast(
                inner,
                CastTarget::String | CastTarget::Varchar(_) | CastTarget::Char(_),
                _,
            ) => self.convert_to_text(inner),
            Node::Concat(parts) => parts.iter_mut().for_each(|part| self.convert_part(part)),
            // Make `CAST(NULL AS TIMESTAMP)` a plain NULL, so that the times beside it are not
            // converted.
            Node::Call(call) if call.function.returns.is_time() && call.arguments == [NULL] => {
                return NULL;
            }
            // Skip a call that is already coerced, as is the node of a computed column.
            Node::Call(call) if call.declared.is_none() => {
                self.coerce_arguments(call);
                call.declared = Some(type_of_result(call));
                if keeps_date(call) {
                    // Drop the time zone, since a date is the same in every zone.
                    call.constants.truncate(1);
                    return Node::Cast(Box::new(node), CastTarget::Time(TimeForm::Date), false);
                }
            }
            _ => {}
        }
        node
    }

    fn coerce_arguments(&mut self, call: &mut Call) {
        use Parameter::{Alike, Array, AsText, Element, Ordered};
        let (function, name) = (call.function, call.function.name());
        let parameters = function.parameters().filter(|it| !it.is_constant());
        let operands = parameters.zip(&mut call.arguments);
        if name.starts_with("concat") {
            let parts = operands.filter(|(parameter, _)| *parameter == AsText);
            return parts.for_each(|(_, part)| self.convert_part(part));
        }
        if !function.parameters().take(2).any(|it| it == Array) {
            let is_shared = |parameter| matches!(parameter, Alike | Ordered | Element);
            let shared = operands.filter(|(parameter, _)| is_shared(*parameter));
            if *function != NULLIF && name != "row" {
                self.unite(shared.map(|(_, node)| node).collect());
            }
            return;
        }
        // Convert array elements to one time form before comparing them, since the decoder does not
        // convert the elements of a declared array.
        let operands = Vec::from_iter(operands.filter(|it| matches!(it.0, Array | Element)));
        let types = operands.iter().map(|(it, node)| element_type(*it, node));
        let form = types.filter_map(|it| TimeForm::of(&it)).max();
        let compares = operands.len() > 1 && name != "map_from_arrays" || name == "array_distinct";
        let Some(form) = form.filter(|_| compares) else {
            return;
        };
        for (parameter, node) in operands {
            match parameter {
                Array => {
                    let declared = node.declared_type().element().clone();
                    *node = Call::times_in_form(std::mem::replace(node, NULL), form);
                    if let Node::Call(converted) = node {
                        let element = form.type_of([declared]);
                        converted.declared = Some(DeclaredType::Array(element.into()));
                    }
                }
                _ => self.convert_time(node, form),
            }
        }
    }

    /// Converts the times among alternative results to one form. If one alternative is an array, a
    /// map or a row, the fields among them may hold nested values too.
    fn unite(&mut self, mut nodes: Vec<&mut Node>) {
        nodes.retain(|node| !node.is_null_literal());
        let types = Vec::from_iter(nodes.iter().map(|node| node.declared_type()));
        if types.iter().any(DeclaredType::is_nested) {
            for node in &mut nodes {
                **node = self.as_nested(std::mem::replace(*node, NULL));
            }
        }
        if let Some(form) = TimeForm::of_mix(&types) {
            for node in nodes {
                self.convert_time(node, form);
            }
        }
    }

    pub(super) fn convert_time(&mut self, node: &mut Node, form: TimeForm) {
        let is_no_time = matches!(node, Node::Literal(value) if form.convert(value).is_none());
        let has_form = matches!(node, Node::Cast(_, CastTarget::Time(own), _) if *own == form);
        if is_no_time
            || has_form
            || node.is_timestamp() && matches!(form, TimeForm::Utc | TimeForm::JoinKey)
        {
            return;
        }
        let time = match std::mem::replace(node, NULL) {
            Node::Nested(field) if !field.declared_type().is_nested() => {
                match self.as_time(*field) {
                    field @ Node::Field { .. } => Node::Nested(Box::new(field)),
                    time => time,
                }
            }
            other
                if matches!(
                    form,
                    TimeForm::Sortable | TimeForm::SortableOrNumber | TimeForm::SortableForMax
                ) && !self.has_own_spelling(&other) =>
            {
                other
            }
            other => self.as_time(other),
        };
        *node = Node::Cast(Box::new(time), CastTarget::Time(form), false);
    }

    /// Normalises a key, since equal timestamps, arrays or objects may be written in several ways.
    pub(super) fn as_key(&mut self, mut node: Node) -> Node {
        let declared = node.declared_type();
        let form = TimeForm::of(&declared).filter(|form| match declared {
            DeclaredType::Timestamp { .. } => {
                *form == TimeForm::Local || !declared.is_in_milliseconds()
            }
            _ => false,
        });
        // Do not convert a time field with its own settings, which the decoder leaves unconverted
        // too.
        let field = self.time_field(&node);
        let has_settings = field.is_some_and(|it| *it.reading != Default::default());
        if let Some(form) = form.filter(|_| !has_settings && !self.has_legacy_state()) {
            self.convert_time(&mut node, form);
        }
        self.as_canonical(node)
    }

    /// True for a time field whose texts must be parsed with its `time.format` or `time.time_zone`.
    pub(super) fn has_own_spelling(&mut self, node: &Node) -> bool {
        let field = self.time_field(node);
        field.is_some_and(|field| !field.reading.reads_texts_as_usual())
    }

    /// Converts an operand of `||` or `concat`.
    fn convert_part(&mut self, part: &mut Node) {
        if let Some(declared) = self.type_of_part(part) {
            self.convert_as(part, declared);
        }
    }

    /// The [`Compiler::type_in_text`] of an operand of `||` or `concat`.
    pub(super) fn type_of_part(&self, part: &Node) -> Option<DeclaredType> {
        let converts = self.has_types() || part.declared_type() == DeclaredType::Double;
        converts.then(|| self.type_in_text(part))?
    }

    /// Compiles a value that an aggregate writes into a text.
    pub(super) fn listed(&mut self, value: &Expr) -> Result<Node, CompileError> {
        let (node, _) = self.node(value, 1)?;
        if node.declared_type() != DeclaredType::Double {
            return Ok(node);
        }
        // Convert a double to text explicitly, because its JSON has NaN and the infinities in
        // quotes.
        Ok(Call::text_of(node, DeclaredType::Unknown))
    }

    /// Formats a time as text as Flink does, and over declared tables also the other types.
    pub(super) fn convert_to_text(&mut self, node: &mut Node) {
        if let Some(declared) = self.type_in_text(node) {
            self.convert_as(node, declared);
        }
    }

    /// The type whose text format applies to a value. `None` if it needs no conversion.
    fn type_in_text(&self, node: &Node) -> Option<DeclaredType> {
        let declared = node.declared_type();
        let is_typed = matches!(declared, DeclaredType::Double | DeclaredType::Boolean)
            || declared.is_nested()
            || declared.scale() > Some(0) && !self.compilation.has_level_34_state;
        match () {
            () if TimeForm::of(&declared).is_some() || is_typed && self.has_types() => {
                Some(declared)
            }
            // Always convert a double, because its JSON has NaN and the infinities in quotes.
            () if declared == DeclaredType::Double => Some(DeclaredType::Unknown),
            () => None,
        }
    }

    fn convert_as(&mut self, node: &mut Node, declared: DeclaredType) {
        let value = self.as_declared(self.on_its_clock(std::mem::replace(node, NULL)));
        let has_clock = declared.digits().is_some() || declared.is_nested();
        let zone = self.compilation.zone.clone().filter(|_| has_clock);
        *node = Call::text_of(self.as_time(value), declared);
        if let Node::Call(call) = node {
            call.constants.extend(zone.map(Constant::Zone));
            call.declared = Some(DeclaredType::String);
        }
    }

    /// Rejects a time where the operator or function `user` needs a number, as every row would
    /// fail.
    pub(super) fn refuse_time(
        &self,
        at: &Expr,
        node: &Node,
        user: &str,
    ) -> Result<(), CompileError> {
        let declared = node.declared_type();
        if !declared.is_time() || self.is_lenient() {
            return Ok(());
        }
        let mut error = refuse(
            at,
            format!("{user} needs a number, but '{at}' is a {declared}"),
        );
        error.suggestion = Some(TIME_AS_NUMBER.to_owned());
        Err(error)
    }
}

/// The hint for a time that is used as a number.
pub const TIME_AS_NUMBER: &str = "the time between two times is TIMESTAMPDIFF(SECOND, \
    earlier, later), and UNIX_TIMESTAMP(t) is a time in seconds";

/// The type of an argument, or of its elements if it must be an array or a map.
fn element_type(parameter: Parameter, node: &Node) -> DeclaredType {
    match parameter {
        Parameter::Array | Parameter::Map | Parameter::Collection => {
            node.declared_type().element().clone()
        }
        _ => node.declared_type(),
    }
}

fn type_of_result(call: &Call) -> DeclaredType {
    use Parameter::{Alike, Array, Collection, Divisor, Element, Map, Number, Ordered, Time};
    let parameters = call.function.parameters().filter(|it| !it.is_constant());
    let operands = Vec::from_iter(parameters.zip(&call.arguments));
    let common = |wanted: &[Parameter]| {
        let operands = operands.iter().filter(|(it, _)| wanted.contains(it));
        let values = operands.filter(|(_, node)| !node.is_null_literal());
        common_type(values.map(|(it, node)| element_type(*it, node)))
    };
    let nth = |at: usize| call.arguments.get(at).map(Node::declared_type);
    let (first, second) = (nth(0).unwrap_or_default(), nth(1).unwrap_or_default());
    match (call.function.returns, call.function.name()) {
        (Returns::Alike, "nullif") => first,
        (Returns::Alike, _) => common(&[Alike, Ordered]),
        (Returns::Number, _) => Some(common(&[Number, Divisor]))
            .filter(|it| it.is_integer() || *it == DeclaredType::Double)
            .unwrap_or_default(),
        (Returns::Boolean, _) => DeclaredType::Boolean,
        (Returns::Integer, _) => DeclaredType::BIGINT,
        (Returns::Double, _) => DeclaredType::Double,
        (Returns::Date, _) => DeclaredType::Date,
        (Returns::Timestamp, _) if call.may_give_wall_clock() => DeclaredType::Unknown,
        (Returns::Timestamp, "CAST") => DeclaredType::INSTANT,
        (Returns::Timestamp, _) => TimeForm::Utc.type_of([common(&[Time])]),
        (Returns::Element, _) => match (&first, call.arguments.get(1)) {
            (DeclaredType::Row(fields), Some(Node::Literal(Value::String(name)))) => {
                let field = fields.iter().find(|(known, _)| known == name);
                field.map(|it| it.1.clone()).unwrap_or_default()
            }
            _ => common(&[Array, Collection]),
        },
        (Returns::Array, "||") => {
            let elements = [first, second].map(|operand| match operand {
                DeclaredType::Array(element) => (*element).clone(),
                element => element,
            });
            DeclaredType::Array(common_type(elements).into())
        }
        (Returns::Array, "map_values") => DeclaredType::Array(first.element().clone().into()),
        (Returns::Array, _) => DeclaredType::Array(common(&[Array, Element]).into()),
        (Returns::Map, "row") => {
            let fields = call.arguments.iter().enumerate();
            let fields = fields.map(|(at, it)| (format!("EXPR${at}"), it.declared_type()));
            DeclaredType::Row(fields.collect())
        }
        (Returns::Map, "map_from_arrays") => DeclaredType::Map(second.element().clone().into()),
        (Returns::Map, _) => DeclaredType::Map(common(&[Map, Element]).into()),
        _ => DeclaredType::Unknown,
    }
}

/// True if a call rounds a date, or adds whole days to one.
fn keeps_date(call: &Call) -> bool {
    let (Some(Constant::Unit(unit)), Returns::Timestamp, [count @ .., time]) = (
        call.constants.first(),
        call.function.returns,
        &call.arguments[..],
    ) else {
        return false;
    };
    let is_in_days = |milliseconds: i64| milliseconds % 86_400_000 == 0;
    time.declared_type() == DeclaredType::Date
        && match (*unit, count) {
            (TimeUnit::Months(_), _) | (_, []) => true,
            (TimeUnit::Milliseconds(unit), _) if is_in_days(unit) => true,
            // `n * INTERVAL '1' DAY` counts in seconds.
            (TimeUnit::Milliseconds(unit), [Node::Arithmetic(Arithmetic::Multiply, units, _)]) => {
                call.function.name() == "INTERVAL"
                    && matches!(**units, Node::Literal(Value::Int(units))
                        if units.checked_mul(unit).is_some_and(is_in_days))
            }
            _ => false,
        }
}
