//! Flink's group windows, `TUMBLE(t, …)` in GROUP BY, and the alignment of windows in a time zone.

use jiff::Timestamp;
use jiff::tz::TimeZoneDatabase;
use streamgauge_aggregates::window::Length;
use streamgauge_logical_plan::declaration::window::OVERLAP_MAX;
use streamgauge_logical_plan::declaration::{Window, WindowKind};
use streamgauge_logical_plan::logical::WINDOW_COLUMNS;
use streamgauge_logical_plan::syntax::{Expr, Kind, Refusal, WindowCall, WindowFunction, Word};

use super::Lowering;

const DAY_MS: i64 = 86_400_000;

/// The years 2000 to 2039 in Unix seconds. Windows are checked against a zone's offsets in them.
const RECENT_SECONDS: std::ops::Range<i64> = 946_684_800..2_208_988_800;

/// Reads a group window, such as `HOP(order_time, INTERVAL '10' SECOND, INTERVAL '1' MINUTE)`.
/// `None` for any other expression.
pub(super) fn group_window(key: &Expr) -> Result<Option<WindowCall>, Refusal> {
    match WindowFunction::ALL
        .into_iter()
        .find(|it| key.calls(&[it.name()]))
    {
        Some(WindowFunction::Cumulate) => {
            Err(key.refuse("CUMULATE is not a group window").suggest(
                "use the table function: FROM TABLE(CUMULATE(TABLE orders, DESCRIPTOR(order_time), \
             INTERVAL '1' HOUR, INTERVAL '1' DAY))",
            ))
        }
        kind => kind.map(|kind| group_window_of(kind, key)).transpose(),
    }
}

fn group_window_of(kind: WindowFunction, call: &Expr) -> Result<WindowCall, Refusal> {
    let (given, name) = (call.arguments().unwrap_or_default(), call.word());
    let given = given
        .split_first()
        .filter(|(_, durations)| durations.len() == kind.parameters().len());
    let (time, durations) = given.ok_or_else(|| usage(kind, &name))?;
    let durations = durations
        .iter()
        .map(Expr::interval_ms)
        .collect::<Result<_, _>>()?;
    Ok(WindowCall {
        kind,
        durations,
        time: time.clone(),
        name,
    })
}

fn usage(kind: WindowFunction, name: &Word) -> Refusal {
    let parameters = kind.parameters().iter();
    let parameters: Vec<String> = parameters
        .map(|name| format!("INTERVAL <{}>", name.to_lowercase()))
        .collect();
    name.refuse(format!(
        "{0} in GROUP BY is written {0}(<time column>, {1})",
        kind.name(),
        parameters.join(", ")
    ))
}

impl Lowering<'_> {
    /// Resolves `TUMBLE_START(…)` and similar calls to the name of a window column. The arguments
    /// must match the window in GROUP BY. Returns `None` for any other expression.
    pub(super) fn auxiliary(
        &self,
        call: &Expr,
        window: Option<&WindowCall>,
    ) -> Result<Option<&'static str>, Refusal> {
        let Some((kind, column)) = auxiliary_function(call) else {
            return Ok(None);
        };
        let name = call.word().text().to_ascii_uppercase();
        let Some(window) = window else {
            let refusal = call.refuse(format!("{name} belongs to a window, and GROUP BY has none"));
            return Err(refusal.suggest(format!("add {}(…) with the same arguments", kind.name())));
        };
        let own = (kind == window.kind)
            .then(|| group_window_of(kind, call))
            .transpose()?;
        if !own.is_some_and(|it| {
            it.durations == window.durations && self.is_same(&it.time, &window.time)
        }) {
            let group = window.kind.name();
            let refusal = call.refuse(format!("{name} does not belong to the window {group}"));
            return Err(refusal.suggest(format!("repeat the arguments of {group} in GROUP BY")));
        }
        Ok(Some(column))
    }
}

fn auxiliary_function(call: &Expr) -> Option<(WindowFunction, &'static str)> {
    let name =
        matches!(call.kind(), Kind::Call).then(|| call.word().text().to_ascii_uppercase())?;
    let (kind, column) = name.rsplit_once('_')?;
    let column = match column {
        "START" => "window_start",
        "END" => "window_end",
        "ROWTIME" | "PROCTIME" => "window_time",
        _ => return None,
    };
    Some((
        WindowFunction::ALL
            .into_iter()
            .find(|known| known.name() == kind)?,
        column,
    ))
}

/// The window column that a node such as `window_end` or `TUMBLE_START(…)` refers to.
pub(crate) fn window_column(node: &Expr) -> Option<&'static str> {
    match node.names().pop() {
        Some(name) => WINDOW_COLUMNS
            .into_iter()
            .find(|it| it.eq_ignore_ascii_case(name)),
        None => auxiliary_function(node).map(|(_, column)| column),
    }
}

/// Converts an SQL window call to a declaration's window. As in Flink, a week begins on the weekday
/// of the Unix epoch.
pub fn declared(
    window: &WindowCall,
    offset_ms: i64,
    [zone, of_job]: [Option<&str>; 2],
) -> Result<Window, Refusal> {
    let refuse = |reason: &str| {
        let reason = format!("{}: {reason}", window.kind.name());
        window.name.refuse(reason)
    };
    if window.durations.iter().any(|duration| *duration <= 0) {
        return Err(refuse("the intervals must be greater than 0"));
    }
    if let [every, size] = window.durations[..]
        && size / every > OVERLAP_MAX
    {
        let reason = "the first interval is so short that a record would be in more than 100,000 \
                      windows";
        return Err(refuse(reason));
    }
    let time = Length::Time;
    let (kind, period_ms) = match (window.kind, &window.durations[..]) {
        (WindowFunction::Tumble, &[size]) => (WindowKind::Tumbling { size: time(size) }, size),
        (WindowFunction::Hop, &[every, size]) => {
            let kind = WindowKind::Hopping {
                size: time(size),
                every: time(every),
            };
            (kind, every)
        }
        (WindowFunction::Cumulate, &[every, size]) if every > size => {
            return Err(refuse(
                "the first interval must not be longer than the second",
            ));
        }
        (WindowFunction::Cumulate, &[every, size]) => {
            let kind = WindowKind::Cumulative {
                size: time(size),
                every: time(every),
            };
            (kind, size)
        }
        (WindowFunction::Session, &[gap_ms]) => {
            let max_ms = None;
            (WindowKind::Session { gap_ms, max_ms }, gap_ms)
        }
        _ => return Err(refuse("has the wrong number of intervals")),
    };
    let in_utc = Window {
        kind,
        // Flink accepts offsets of either sign; only the offset modulo the period matters.
        offset_ms: offset_ms.rem_euclid(period_ms),
        time_zone: None,
    };
    // The job's time zone applies only if the window period is a whole number of days.
    aligned(
        in_utc,
        &window.name,
        zone.or(of_job.filter(|_| period_ms % DAY_MS == 0)),
    )
}

/// Aligns a window to local time in `zone`. Fails if it does not fit the zone's clock changes.
fn aligned(window: Window, name: &Word, zone: Option<&str>) -> Result<Window, Refusal> {
    let Some(zone) = zone else {
        return Ok(window);
    };
    let local = |length: Length| match length {
        Length::Time(length_ms) if length_ms % DAY_MS == 0 => Length::Days(length_ms / DAY_MS),
        other => other,
    };
    let (kind, period) = match window.kind {
        WindowKind::Session { .. } => return Ok(window),
        WindowKind::Tumbling { size } => (WindowKind::Tumbling { size: local(size) }, size),
        WindowKind::Hopping { size, every } => (
            WindowKind::Hopping {
                size: local(size),
                every: local(every),
            },
            every,
        ),
        WindowKind::Cumulative { size, every } => (
            WindowKind::Cumulative {
                size: local(size),
                every: local(every),
            },
            size,
        ),
    };
    let period_ms = period.about_ms();
    let aligned = match kind != window.kind {
        true => Some(Window {
            kind,
            time_zone: Some(zone.to_owned()),
            ..window
        }),
        false => common_offset(zone, period_ms).map(|ahead_ms| Window {
            offset_ms: (window.offset_ms - ahead_ms).rem_euclid(period_ms),
            ..window
        }),
    };
    aligned.filter(|it| it.assigner().is_some()).ok_or_else(|| {
        let refusal = name.refuse(format!(
            "these windows do not fit the clock changes of {zone}"
        ));
        refusal.suggest(
            "use whole days or a divisor of an hour, or group by time_bucket(INTERVAL '6' HOUR, t)",
        )
    })
}

/// Rejects a series step in days or weeks if clock changes make the zone's days differ in length.
pub(super) fn check_step(step: &Expr, name: &Word, zone: Option<&str>) -> Result<(), Refusal> {
    let has_days = step.has_keyword(&["DAY", "DAYS", "WEEK", "WEEKS"]);
    let Some(zone) = zone.filter(|it| has_days && common_offset(it, DAY_MS).is_none()) else {
        return Ok(());
    };
    let refusal = name.refuse(format!(
        "a step of days does not fit the clock changes of {zone}"
    ));
    Err(refusal.suggest("select start + n * INTERVAL '1' DAY FROM generate_series(0, 30) AS n"))
}

/// The zone's UTC offset modulo `period_ms`, or `None` if that varies within `RECENT_SECONDS`.
fn common_offset(zone: &str, period_ms: i64) -> Option<i64> {
    let zone = TimeZoneDatabase::bundled().get(zone).ok()?;
    let start = Timestamp::from_second(RECENT_SECONDS.start).ok()?;
    let rest = |seconds: i32| (i64::from(seconds) * 1000).rem_euclid(period_ms);
    let first = rest(zone.to_offset(start).seconds());
    let changes = zone.following(start);
    let mut changes = changes.take_while(|it| it.timestamp().as_second() < RECENT_SECONDS.end);
    changes
        .all(|it| rest(it.offset().seconds()) == first)
        .then_some(first)
}
