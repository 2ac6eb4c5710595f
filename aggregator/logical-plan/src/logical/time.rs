//! Event time in a plan. Each row has one time. An operator that uses a column as its time requests
//! that of its input, and the request propagates down to the scans.

use streamgauge_aggregates::window::Length;
use streamgauge_common::declared::DeclaredType;
use streamgauge_formats::decode::naming::{Metadata, Origin, PROCTIME, RECORD_TIME};

use super::columns::Source;
use super::{
    ColumnRef, Firing, Join, JoinBound, Operator, PlanError, Relation, Role, Scalar, Scan, ScanTime,
};
use crate::declaration::{Clock, Declaration, Text, WindowKind};
use crate::event_time::TimeSource;

/// What an operator needs of a time column.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeUse {
    /// The column is the time of the rows.
    Exact,
    /// The column has the same order as the row time, as the bounds of a window do.
    Order,
    /// The column has a fixed offset from the row time. In a declared table it must be a time
    /// attribute, since a join also works without a time bound.
    Bound,
}

impl Relation {
    /// Makes a column the time of this relation's rows. Returns how many milliseconds the column is
    /// ahead of that time.
    pub fn go_by(&mut self, column: &Scalar, usage: TimeUse) -> Result<i64, PlanError> {
        self.inputs_of(column)
            .map_err(|error| PlanError::of(column, error))?;
        let resolved = self.column(column);
        self.request_time(&resolved, usage, column)
    }

    /// Like [`Relation::go_by`], for a bounded query, in which any column can be the time.
    pub fn go_by_any(&mut self, column: &Scalar) -> Result<(), PlanError> {
        self.inputs_of(column)
            .map_err(|error| PlanError::of(column, error))?;
        let mut timed = self.clone();
        *self = match timed.go_by(column, TimeUse::Exact) {
            Ok(_) => timed,
            Err(_) => self.clone().then(Operator::Timed(column.clone()), column),
        };
        Ok(())
    }

    /// Like [`Relation::go_by`] in a [flat query](super::flat), where a joined row always has the
    /// later of its times, and windows are formed last. `field` is an expression over one topic.
    pub fn go_by_field(&mut self, input: usize, field: &Scalar) -> Result<i64, PlanError> {
        let column = ColumnRef::TimeField(input, field.clone());
        self.request_time(&column, TimeUse::Exact, field)
    }

    fn request_time(
        &mut self,
        column: &ColumnRef,
        usage: TimeUse,
        place: &Text,
    ) -> Result<i64, PlanError> {
        let refuse = |why: &str, remedy: &str| {
            let reason = format!("'{}' is not a time column: {why}", place.text);
            Err(PlanError::new(place, reason, remedy))
        };
        if matches!(column, ColumnRef::Of(_, Origin::EventTime)) {
            return Ok(0);
        }
        let (source, role) = (self.source_of(column), self.role(column));
        let is_flat = matches!(column, ColumnRef::TimeField(..));
        match (&mut self.operator, source) {
            (Operator::Scan(scan), _) => scan.go_by(column, usage, place).map(|()| 0),
            (Operator::Windows(_), _) if is_flat => {
                self.inputs[0].request_time(column, usage, place)
            }
            (Operator::Aggregate(aggregate), _) if aggregate.firing == Firing::Continuous => {
                refuse(
                    "the results of GROUP BY without a window have no event time",
                    "form the windows first, and aggregate their results",
                )
            }
            (Operator::Aggregate(_) | Operator::Windows(_), source) => {
                let size_ms = self.window_size_ms(&source);
                match (role, usage, size_ms) {
                    (Some(Role::WindowTime), ..) | (Some(_), TimeUse::Order, _) => Ok(0),
                    (Some(Role::WindowEnd), TimeUse::Bound, _) => Ok(1),
                    (Some(Role::WindowStart), TimeUse::Bound, Some(size_ms)) => Ok(1 - size_ms),
                    _ => refuse(
                        "after a window, rows have the time of that window",
                        "select window_time, or TUMBLE_ROWTIME(…), and use that",
                    ),
                }
            }
            (Operator::Over(over), _) if over.waits_for_successors() => refuse(
                "after LEAD, a row has the time of the successor that it has waited for",
                "use _time, or LAG, which gives the later row the same step",
            ),
            (Operator::Match(found), _) => {
                let mut columns = found.columns.iter();
                let own = columns.find(|own| column.name() == Some(&own.name));
                let text = own.map(|own| own.expression.text.to_ascii_lowercase());
                match text.as_deref() {
                    Some("match_rowtime()" | "match_end") => Ok(0),
                    _ => refuse(
                        "a match has the time of its last event",
                        "add MATCH_ROWTIME() AS matched_at to MEASURES, and use that",
                    ),
                }
            }
            (Operator::Join(join), Source::Input(side, below)) => {
                let is_possible = match join.bound {
                    _ if is_flat => join.has_later_time_in(side),
                    JoinBound::None | JoinBound::Nearest => false,
                    JoinBound::Window => true,
                    JoinBound::Interval { .. } => *join.time_of.get_or_insert(side) == side,
                    JoinBound::AsOfEventTime | JoinBound::AsOfProcessingTime => side == 0,
                };
                match is_possible {
                    true => self.inputs[side].request_time(&below, usage, place),
                    false => refuse(
                        "the joined rows do not come in its order",
                        "bound the join by an interval, or join FOR SYSTEM_TIME AS OF that column",
                    ),
                }
            }
            (_, Source::Input(input, below)) => {
                self.inputs[input].request_time(&below, usage, place)
            }
            (_, Source::Inputs) => {
                let inputs = self.inputs.iter_mut();
                let offsets = inputs.map(|input| input.request_time(column, usage, place));
                match offsets.collect::<Result<Vec<_>, _>>()?.as_slice() {
                    [first, rest @ ..] if rest.iter().all(|other| other == first) => Ok(*first),
                    _ => refuse(
                        "it means different things in the parts of UNION ALL",
                        "select a time column in each part",
                    ),
                }
            }
            (Operator::Unnest(_), Source::Here) => refuse(
                "it is a field of an unnested element",
                "for windows by it, write a job in YAML with unnest: LIST in from, and in its sql \
                 name the element's fields without UNNEST and alias; or group without a window by \
                 FLOOR(that field TO MINUTE)",
            ),
            (_, Source::Here) => refuse(
                "the query computes it, or does not select it",
                "select the time column of the topic as it is",
            ),
        }
    }

    /// For an event-time temporal join with a view that keeps one row per key: uses the view's
    /// ORDER BY column as the time of its versions, in the records where that column holds a time.
    pub fn time_versions(&mut self) {
        if let (Operator::Join(join), [_, table]) = (&self.operator, &mut self.inputs[..])
            && join.bound == JoinBound::AsOfEventTime
        {
            table.go_by_rank();
        }
    }

    /// Uses `column` as the event time of the records in which it holds a time. Does nothing if the
    /// column is known not to be a time.
    pub fn go_by_if_time(&mut self, column: &Scalar) {
        let mut timed = self.clone();
        if timed.go_by(column, TimeUse::Order).is_ok() {
            let mut before = self.scans();
            timed.visit_scans(&mut |scan, _| {
                if before.next().is_some_and(|it| it.time.is_none()) {
                    scan.has_optional_time = std::mem::take(&mut scan.is_ordered_by_field);
                }
            });
            drop(before);
            *self = timed;
        }
    }

    fn go_by_rank(&mut self) {
        match (&self.operator, &mut self.inputs[..]) {
            (Operator::Filter(_) | Operator::Project(_) | Operator::Union, inputs) => {
                inputs.iter_mut().for_each(Relation::go_by_rank);
            }
            (Operator::Rank(rank), [input]) if rank.limit == Some(1) => {
                let key = rank.order_by.first().map(|key| &key.expression);
                let key = key.filter(|it| input.role_of(it) != Some(Role::ProcessingTime));
                if let Some(key) = key {
                    input.go_by_if_time(key);
                }
            }
            _ => {}
        }
    }

    /// The window size, if this operator assigns the windows and they all have the same size.
    fn window_size_ms(&self, source: &Source) -> Option<i64> {
        let window = match (&self.operator, source) {
            (Operator::Windows(window), Source::Here) => window,
            (Operator::Aggregate(aggregate), Source::Here) => aggregate.window.as_ref()?,
            _ => return None,
        };
        match window.kind {
            WindowKind::Tumbling {
                size: Length::Time(size_ms),
            }
            | WindowKind::Hopping {
                size: Length::Time(size_ms),
                ..
            } => Some(size_ms),
            _ => None,
        }
    }

    /// True if this is a join, possibly filtered, that emits its rows in time order and gives each
    /// joined row the later of its two input times.
    pub fn is_joined_in_time(&self) -> bool {
        match (&self.operator, &self.inputs[..]) {
            (Operator::Filter(_), [input]) => input.is_joined_in_time(),
            (Operator::Join(join), [left, _]) => {
                let has_time = match join.bound {
                    JoinBound::None | JoinBound::Nearest => false,
                    JoinBound::Interval { .. } => join.time_of.is_none(),
                    _ => true,
                };
                has_time && (left.scope().len() == 1 || left.is_joined_in_time())
            }
            _ => false,
        }
    }

    /// True if each row is one record of a topic that has no WATERMARK and no retractions.
    pub fn has_plain_records(&self) -> bool {
        self.all().iter().all(|it| match &it.operator {
            Operator::Scan(scan) => scan.watermark_column.is_none() && !it.updates(),
            other => matches!(
                other,
                Operator::Filter(_) | Operator::Project(_) | Operator::Sort(_)
            ),
        })
    }

    /// True if `columns` include the end or the time of the rows' window.
    pub fn is_per_window<'t>(&self, columns: impl Iterator<Item = &'t Scalar>) -> bool {
        let mut roles = columns.filter_map(|column| self.role_of(column));
        roles.any(|role| matches!(role, Role::WindowEnd | Role::WindowTime))
    }
}

impl Join {
    pub fn has_time_of(&self, side: usize) -> bool {
        match self.time_of {
            Some(chosen) => chosen == side,
            None => self.has_later_time_in(side) || self.bound.is_temporal() && side == 0,
        }
    }

    /// True if every joined row includes a row of `side`, and the other side's row is never later.
    fn has_later_time_in(&self, side: usize) -> bool {
        match (self.bound, side) {
            (JoinBound::AsOfEventTime, 0) => true,
            (JoinBound::Interval { after_ms, .. }, 0) => after_ms <= 0 && !self.kind.keeps_right(),
            (JoinBound::Interval { before_ms, .. }, _) => before_ms <= 0 && !self.kind.keeps_left(),
            _ => false,
        }
    }
}

impl Scan {
    /// The scan's time source. Settings that the scan omits are taken from the job.
    pub fn time_in(&self, job: &Declaration) -> TimeSource {
        let job = job.time_source();
        match &self.time {
            Some(ScanTime::Processing) => TimeSource {
                clock: Some(Clock::Processing),
                field: None,
                ..job
            },
            Some(ScanTime::Event(own)) if own.field.is_some() || job.clock.is_none() => {
                own.clone().or(job)
            }
            _ => job,
        }
    }

    /// The scan time that results from using `column` as the time. `None` if it cannot be used.
    pub fn time_of(&self, column: &ColumnRef, place: &Text) -> Option<ScanTime> {
        let name = column.name();
        if name.is_some_and(|name| self.is_processing(name)) {
            return Some(ScanTime::Processing);
        }
        let computed = self
            .schema
            .computed
            .iter()
            .find(|(own, _)| name == Some(own));
        let event = |field| {
            Some(ScanTime::Event(TimeSource {
                field,
                ..TimeSource::default()
            }))
        };
        let field = match (computed, column) {
            (_, ColumnRef::TimeField(_, field)) => {
                let is_timestamp = field.text.eq_ignore_ascii_case("_timestamp");
                return event((!is_timestamp).then(|| field.clone()));
            }
            (Some((_, computed)), _) => Scalar::of_computed(place, computed),
            (None, ColumnRef::Expression(expression)) => expression.clone(),
            (None, ColumnRef::Of(_, Origin::Own(Metadata::Timestamp))) => return event(None),
            (None, ColumnRef::Of(_, Origin::Path(path))) => Scalar::path(place, None, path)?,
            (None, ColumnRef::Of(..)) => return None,
        };
        let is_timestamp = field.text == "_timestamp" || field.text == RECORD_TIME;
        event((!is_timestamp).then_some(field))
    }

    /// The declared type of a column, unless it can hold a timestamp or an epoch time.
    fn timeless_type(&self, column: &ColumnRef) -> Option<&DeclaredType> {
        use DeclaredType::{Boolean, Decimal, Double, Integer};
        let mut types = self.schema.types.iter();
        let (_, kind) = types.find(|(name, _)| column.name() == Some(name))?;
        let is_scalar = matches!(
            kind,
            Boolean | Decimal { .. } | Double | Integer { bits: ..64 }
        );
        (is_scalar || kind.is_nested()).then_some(kind)
    }

    /// The error message for a record whose ORDER BY column does not hold a time.
    pub fn order_error(&self) -> Option<String> {
        let time = self.time.as_ref().filter(|_| self.is_ordered_by_field)?;
        let column = time.text();
        Some(format!("ORDER BY {column} takes only a time here"))
    }

    pub(super) fn is_processing(&self, column: &str) -> bool {
        column == PROCTIME || self.processing_columns.iter().any(|own| own == column)
    }

    pub fn go_by(
        &mut self,
        column: &ColumnRef,
        usage: TimeUse,
        place: &Text,
    ) -> Result<(), PlanError> {
        if column.name().is_some() && column.name() == self.watermark_column.as_deref() {
            return Ok(());
        }
        if let Some(kind) = self
            .timeless_type(column)
            .filter(|_| usage == TimeUse::Order)
        {
            let reason = format!("'{}' is not a time column: its type is {kind}", place.text);
            let remedy = "order by the column of WATERMARK, a timestamp or PROCTIME()";
            return Err(PlanError::new(place, reason, remedy));
        }
        let time = self.time_of(column, place);
        let is_attribute = !self.schema.is_closed || matches!(time, Some(ScanTime::Processing));
        let (Some(time), true) = (time, usage != TimeUse::Bound || is_attribute) else {
            let reason = format!("'{}' is not a time column", place.text);
            return Err(PlanError::new(place, reason, "declare a WATERMARK for it"));
        };
        match (&self.time, &time) {
            (None, _) => {
                let is_field = matches!(&time, ScanTime::Event(it) if it.field.is_some());
                self.is_ordered_by_field = is_field && usage == TimeUse::Order;
                self.time = Some(time);
            }
            // Processing time overrides the table's WATERMARK, which such a query does not need.
            (Some(_), ScanTime::Processing) if self.watermark_column.is_some() => {
                (self.time, self.watermark_column) = (Some(time), None);
            }
            (Some(known), _) if letters(known).eq(letters(&time)) => {}
            (Some(known), _) => {
                let reason = format!(
                    "a topic has one event time, and this one uses '{}' already",
                    self.watermark_column.as_deref().unwrap_or(known.text())
                );
                return Err(PlanError::new(place, reason, "use that column here too"));
            }
        }
        Ok(())
    }
}

/// The spelling of a time field, without the white space that may surround its dots.
fn letters(time: &ScanTime) -> impl Iterator<Item = char> {
    time.text().chars().filter(|letter| !letter.is_whitespace())
}

impl ScanTime {
    pub fn text(&self) -> &str {
        match self {
            ScanTime::Event(time) => time.field.as_ref().map_or("record", |field| &field.text),
            ScanTime::Processing => "processing",
        }
    }
}
