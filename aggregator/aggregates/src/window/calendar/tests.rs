use jiff::civil::{Date, DateTime, Weekday, date};
use jiff::tz::{AmbiguousOffset, TimeZone, TimeZoneDatabase};
use jiff::{Span, Timestamp, ToSpan};
use proptest::prelude::*;

use super::periods::{month_of, month_start};
use super::*;
use crate::window::WindowAssigner;
use crate::window::tests::check_pane;

const HOUR_MS: i64 = 3_600_000;

fn zone(name: &str) -> TimeZone {
    TimeZoneDatabase::bundled().get(name).unwrap()
}

fn instant(text: &str) -> i64 {
    text.parse::<Timestamp>().unwrap().as_millisecond()
}

/// The window of a timestamp, with its bounds as text.
fn window_at(assigner: Option<WindowAssigner>, timestamp: &str) -> (String, String) {
    let pane = assigner.unwrap().pane_at(instant(timestamp)).unwrap();
    assert_eq!((pane.first, pane.last), (pane.span, pane.span));
    let text = |bound| Timestamp::from_millisecond(bound).unwrap().to_string();
    (text(pane.span.start()), text(pane.span.end()))
}

fn tumbling(size: Length, time_zone: &str, offset_ms: i64) -> Option<WindowAssigner> {
    WindowAssigner::calendar_hopping(size, size, time_zone, offset_ms)
}

fn bounds(start: &str, end: &str) -> (String, String) {
    (start.to_owned(), end.to_owned())
}

#[test]
fn days_have_23_and_25_hours_when_daylight_saving_begins_and_ends() {
    let days = || tumbling(Length::Days(1), "Europe/Berlin", 0);
    assert_eq!(
        window_at(days(), "2026-03-29T12:00:00Z"),
        bounds("2026-03-28T23:00:00Z", "2026-03-29T22:00:00Z")
    );
    assert_eq!(
        window_at(days(), "2026-10-25T12:00:00Z"),
        bounds("2026-10-24T22:00:00Z", "2026-10-25T23:00:00Z")
    );
}

#[test]
fn weeks_begin_on_monday_and_months_on_their_first_day() {
    assert_eq!(
        window_at(tumbling(Length::Weeks(1), "UTC", 0), "2026-12-17T12:00:00Z"),
        bounds("2026-12-14T00:00:00Z", "2026-12-21T00:00:00Z")
    );
    assert_eq!(
        window_at(
            tumbling(Length::Months(1), "UTC", 0),
            "2028-02-29T23:59:59Z"
        ),
        bounds("2028-02-01T00:00:00Z", "2028-03-01T00:00:00Z")
    );
    let quarters = tumbling(Length::Months(3), "America/New_York", 0);
    assert_eq!(
        window_at(quarters, "2026-01-01T04:59:59Z"),
        bounds("2025-10-01T04:00:00Z", "2026-01-01T05:00:00Z")
    );
}

#[test]
fn a_day_with_an_offset_begins_at_the_same_time_by_the_clock() {
    let business_days = || tumbling(Length::Days(1), "Europe/Berlin", 6 * HOUR_MS);
    assert_eq!(
        window_at(business_days(), "2026-03-29T02:00:00Z"),
        bounds("2026-03-28T05:00:00Z", "2026-03-29T04:00:00Z")
    );
    // At 02:30 the clock already shows 03:00 or more, so the day begins as soon as it does.
    let skipped = tumbling(Length::Days(1), "Europe/Berlin", 5 * HOUR_MS / 2);
    assert_eq!(
        window_at(skipped, "2026-03-29T02:00:00Z"),
        bounds("2026-03-29T01:00:00Z", "2026-03-30T00:30:00Z")
    );
}

#[test]
fn the_last_hour_of_a_growing_day_is_its_23rd_or_25th() {
    let day = |timestamp, hours| {
        let assigner = WindowAssigner::calendar_cumulative(
            Length::Days(1),
            Length::Time(HOUR_MS),
            "Europe/Berlin",
            0,
        );
        let pane = assigner.unwrap().pane_at(instant(timestamp)).unwrap();
        assert_eq!(pane.span.end() - pane.span.start(), HOUR_MS);
        assert_eq!(pane.first, pane.last);
        assert_eq!(pane.last.end() - pane.last.start(), hours * HOUR_MS);
    };
    day("2026-03-29T21:30:00Z", 23);
    day("2026-10-25T22:30:00Z", 25);
    day("2026-10-26T22:30:00Z", 24);
}

#[test]
fn a_day_that_the_zone_has_skipped_has_no_window() {
    let days = || tumbling(Length::Days(1), "Pacific/Apia", 0);
    assert_eq!(
        window_at(days(), "2011-12-30T09:59:59Z"),
        bounds("2011-12-29T10:00:00Z", "2011-12-30T10:00:00Z")
    );
    assert_eq!(
        window_at(days(), "2011-12-30T10:00:00Z"),
        bounds("2011-12-30T10:00:00Z", "2011-12-31T10:00:00Z")
    );
}

#[test]
fn lengths_that_do_not_fit_together_are_refused() {
    let hopping = |size, every, offset_ms| {
        WindowAssigner::calendar_hopping(size, every, "Europe/Berlin", offset_ms)
    };
    let (hour, day) = (Length::Time(HOUR_MS), Length::Days(1));
    assert!(hopping(day, hour, 0).is_some());
    assert_eq!(hopping(hour, hour, 0), None);
    assert_eq!(hopping(day, Length::Time(7 * HOUR_MS), 0), None);
    assert_eq!(hopping(day, day, 24 * HOUR_MS), None);
    assert_eq!(hopping(day, Length::Days(0), 0), None);
    assert_eq!(hopping(Length::Weeks(i64::MAX), day, 0), None);
    assert_eq!(tumbling(day, "Europe/Brlin", 0), None);
    let cumulative =
        |size, every| WindowAssigner::calendar_cumulative(size, every, "Europe/Berlin", 0);
    assert_eq!(cumulative(day, Length::Weeks(1)), None);
    assert_eq!(cumulative(Length::Time(24 * HOUR_MS), hour), None);
}

/// Jobs keep their state as long as this text stays the same.
#[test]
fn the_text_of_an_assigner_names_what_was_declared() {
    let (month, hour) = (Length::Months(1), Length::Time(HOUR_MS));
    let text = |assigner: Option<WindowAssigner>| format!("{:?}", assigner.unwrap());
    assert_eq!(
        text(tumbling(month, "europe/berlin", HOUR_MS)),
        "Calendar(tumbling 1mo in Europe/Berlin offset 3600000ms)"
    );
    assert_eq!(
        text(WindowAssigner::calendar_hopping(
            Length::Weeks(2),
            hour,
            "UTC",
            0
        )),
        "Calendar(hopping 2w every 3600000ms in UTC)"
    );
    assert_eq!(
        text(WindowAssigner::calendar_cumulative(
            month,
            Length::Days(1),
            "UTC",
            0
        )),
        "Calendar(cumulative 1mo every 1d in UTC)"
    );
}

#[test]
fn times_at_the_ends_of_the_range_have_no_window() {
    let assigner = tumbling(Length::Months(1), "Europe/Berlin", 0).unwrap();
    for timestamp in [i64::MIN, i64::MAX] {
        assert_eq!(assigner.pane_at(timestamp), None);
        assert!(assigner.pane_at(timestamp / 4).is_some());
    }
}

#[test]
fn months_begin_when_the_calendar_says() {
    let mut first = date(1599, 1, 1);
    while first.year() < 2402 {
        let number = i64::from(first.year() - 1970) * 12 + i64::from(first.month()) - 1;
        let start = local_ms(first.at(0, 0, 0, 0));
        assert_eq!(month_start(number), start);
        assert_eq!(month_of(start), number);
        assert_eq!(month_of(start - 1), number - 1);
        first += 1.month();
    }
}

/// Milliseconds since the clock showed 1970-01-01 00:00.
fn local_ms(time: DateTime) -> i64 {
    let timestamp = TimeZone::UTC.to_timestamp(time).unwrap();
    timestamp.as_millisecond()
}

/// The windows as one would list them by hand, from the dates and the library's own time zones.
struct Model {
    zone: TimeZone,
    offset_ms: i64,
}

impl Model {
    /// The first instant at which a clock shows this time of the day or a later one.
    fn first_at(&self, time: DateTime) -> i64 {
        let time = time + self.offset_ms.milliseconds();
        let found = match self.zone.to_ambiguous_timestamp(time).offset() {
            AmbiguousOffset::Unambiguous { offset } => offset.to_timestamp(time),
            AmbiguousOffset::Fold { before, .. } => before.to_timestamp(time),
            AmbiguousOffset::Gap { after, .. } => {
                let earlier = after.to_timestamp(time).unwrap();
                let change = self.zone.following(earlier).next().unwrap();
                Ok(change.timestamp())
            }
        };
        found.unwrap().as_millisecond()
    }

    /// The latest time that a clock has shown right before an instant.
    fn shown_before(&self, instant: i64) -> DateTime {
        let instant = Timestamp::from_millisecond(instant).unwrap();
        let shown = |instant: Timestamp| {
            let before = self.zone.to_datetime(instant - 1.millisecond());
            before + 1.millisecond()
        };
        let changes = self.zone.preceding(instant).take(2);
        let latest = changes.map(|change| shown(change.timestamp())).max();
        let latest = latest.unwrap_or(DateTime::MIN).max(shown(instant));
        latest - self.offset_ms.milliseconds()
    }

    /// The dates between two others at which a period begins.
    fn starts(&self, length: Length, from: Date, to: Date) -> Vec<Date> {
        let days = from.series(1.day()).take_while(|day| *day <= to);
        let is_start = |day: &Date| {
            let number = local_ms(day.at(0, 0, 0, 0)) / DAY_MS;
            let month = i64::from(day.year() - 1970) * 12 + i64::from(day.month()) - 1;
            match length {
                Length::Time(_) => false,
                Length::Days(count) => number % count == 0,
                Length::Weeks(count) => {
                    day.weekday() == Weekday::Monday && (number + 3) / 7 % count == 0
                }
                Length::Months(count) => day.day() == 1 && month % count == 0,
            }
        };
        days.filter(is_start).collect()
    }

    fn hopping(&self, size: Length, every: Length, from: Date, to: Date) -> Vec<Window> {
        let mut windows = Vec::new();
        match (size, every) {
            (_, Length::Time(every_ms)) => {
                for day in self.starts(Length::Days(1), from, to) {
                    let next = self.first_at(day.tomorrow().unwrap().at(0, 0, 0, 0));
                    let mut end = self.first_at(day.at(0, 0, 0, 0));
                    while end < next {
                        let start = self.first_at(earlier(self.shown_before(end), size));
                        windows.push((start, end));
                        end += every_ms;
                    }
                }
            }
            (Length::Months(_), Length::Days(_) | Length::Weeks(_)) => {
                for end in self.starts(every, from, to) {
                    let start = earlier(end.at(0, 0, 0, 0), size);
                    windows.push((self.first_at(start), self.first_at(end.at(0, 0, 0, 0))));
                }
            }
            _ => {
                for start in self.starts(every, from, to) {
                    let start = start.at(0, 0, 0, 0);
                    let end = match size {
                        Length::Time(size_ms) => self.first_at(start) + size_ms,
                        _ => self.first_at(start + span(size)),
                    };
                    windows.push((self.first_at(start), end));
                }
            }
        }
        in_order(windows)
    }

    fn cumulative(&self, size: Length, every: Length, from: Date, to: Date) -> Vec<Window> {
        let mut windows = Vec::new();
        for first in self.starts(size, from, to) {
            let first = first.at(0, 0, 0, 0);
            let (start, end) = (self.first_at(first), self.first_at(first + span(size)));
            let steps = (1..).map(|count| match every {
                Length::Time(every_ms) => start + count * every_ms,
                _ => self.first_at(first + span(every) * count),
            });
            let steps = steps.take_while(|step| *step < end);
            windows.extend(steps.map(|step| (start, step)));
            windows.push((start, end));
        }
        in_order(windows)
    }
}

fn span(length: Length) -> Span {
    match length {
        Length::Time(count) => count.milliseconds(),
        Length::Days(count) => count.days(),
        Length::Weeks(count) => count.weeks(),
        Length::Months(count) => count.months(),
    }
}

/// A day that the month lacks counts as the end of that month.
fn earlier(time: DateTime, size: Length) -> DateTime {
    let earlier = time - span(size);
    match size {
        Length::Months(_) if earlier.day() != time.day() => {
            earlier.date().tomorrow().unwrap().at(0, 0, 0, 0)
        }
        _ => earlier,
    }
}

/// Only the longest of the windows with the same end counts, and none that is empty.
fn in_order(mut windows: Vec<(i64, i64)>) -> Vec<Window> {
    windows.sort_by_key(|(start, end)| (*end, *start));
    windows.dedup_by_key(|(_, end)| *end);
    let windows = windows.into_iter();
    windows
        .filter_map(|(start, end)| Window::new(start, end))
        .collect()
}

/// A time zone, and a time near a change of its clocks or anywhere in some years.
fn place() -> impl Strategy<Value = (&'static str, i64)> {
    let zones = prop_oneof![
        Just("Europe/Berlin"),
        Just("America/New_York"),
        Just("Australia/Lord_Howe"),
        Just("Asia/Kathmandu"),
        Just("America/Santiago"),
        Just("UTC"),
    ];
    let years = instant("2007-01-01T00:00:00Z")..instant("2033-01-01T00:00:00Z");
    let near_change = (zones.clone(), years.clone(), -50 * HOUR_MS..50 * HOUR_MS);
    let near_change = near_change.prop_map(|(name, time, distance)| {
        let time = Timestamp::from_millisecond(time).unwrap();
        let zone = zone(name);
        let change = zone.following(time).next();
        let time = change.map_or(time, |change| change.timestamp());
        (name, time.as_millisecond() + distance)
    });
    let skipped = instant("2011-12-30T10:00:00Z");
    let samoa =
        (skipped - 400 * HOUR_MS..skipped + 400 * HOUR_MS).prop_map(|time| ("Pacific/Apia", time));
    prop_oneof![3 => near_change, 2 => (zones, years), 1 => samoa]
}

fn calendar_length() -> impl Strategy<Value = Length> {
    prop_oneof![
        3 => (1i64..4).prop_map(Length::Days),
        2 => (1i64..3).prop_map(Length::Weeks),
        3 => (1i64..5).prop_map(Length::Months),
    ]
}

fn part_of_day() -> impl Strategy<Value = Length> {
    let parts = prop_oneof![Just(24i64), Just(48), Just(4), Just(3), Just(1)];
    parts.prop_map(|parts| Length::Time(DAY_MS / parts))
}

/// Sizes with their steps.
fn hopping_lengths() -> impl Strategy<Value = (Length, Length)> {
    let hours = (1i64..60).prop_map(|hours| Length::Time(hours * HOUR_MS));
    prop_oneof![
        2 => calendar_length().prop_map(|size| (size, size)),
        3 => (calendar_length(), calendar_length()),
        2 => (calendar_length(), part_of_day()),
        1 => (hours, calendar_length()),
    ]
}

fn cumulative_lengths() -> impl Strategy<Value = (Length, Length)> {
    let minutes = (60i64..4000).prop_map(|minutes| Length::Time(minutes * 60_000));
    let every = prop_oneof![calendar_length(), part_of_day(), minutes];
    let lengths = (calendar_length(), every);
    lengths.prop_filter("the step is longer", |(size, every)| {
        every.about_ms() <= size.about_ms()
    })
}

/// The offset in quarters of an hour, as long as it is shorter than a step.
fn offset_ms(quarters: i64, every: Length) -> i64 {
    quarters * 900_000 % every.about_ms()
}

proptest! {
    #![proptest_config(test_scale::cases(256))]

    #[test]
    fn a_pane_in_a_time_zone_names_the_windows_of_its_records(
        (time_zone, timestamp) in place(), is_cumulative: bool,
        hopping in hopping_lengths(), cumulative in cumulative_lengths(),
        quarters in prop_oneof![2 => Just(0i64), 1 => -96i64..96], distance in 0.0f64..2.0,
    ) {
        let (size, every) = if is_cumulative { cumulative } else { hopping };
        let offset_ms = offset_ms(quarters, if is_cumulative { size } else { every });
        let model = Model { zone: zone(time_zone), offset_ms };
        let day = model.zone.to_datetime(Timestamp::from_millisecond(timestamp).unwrap()).date();
        let days = (size.about_ms().max(every.about_ms()) / DAY_MS + 2) * 3;
        let (from, to) = (day - days.days(), day + days.days());
        let (assigner, windows) = if is_cumulative {
            (
                WindowAssigner::calendar_cumulative(size, every, time_zone, offset_ms),
                model.cumulative(size, every, from, to),
            )
        } else {
            (
                WindowAssigner::calendar_hopping(size, every, time_zone, offset_ms),
                model.hopping(size, every, from, to),
            )
        };
        prop_assert!(windows.is_sorted_by_key(Window::start));
        let time = timestamp + (distance * size.about_ms() as f64) as i64;
        check_pane(&assigner.unwrap(), &windows, timestamp, time)?;
    }

    /// Without daylight saving, days are nothing but 24 hours.
    #[test]
    fn days_in_utc_are_windows_of_24_hours(
        size in 1i64..9, every in 1i64..9, offset in -24i64..24, timestamp: i32, time: i32,
    ) {
        let offset_ms = offset * HOUR_MS % DAY_MS;
        let in_calendar = WindowAssigner::calendar_hopping(
            Length::Days(size), Length::Days(every), "UTC", offset_ms,
        );
        let (size_ms, every_ms) = (size * DAY_MS, every * DAY_MS);
        let fixed = WindowAssigner::hopping(size_ms, every_ms, offset_ms).unwrap();
        let pane = fixed.pane_at(i64::from(timestamp));
        let in_calendar = in_calendar.unwrap();
        prop_assert_eq!(in_calendar.pane_at(i64::from(timestamp)), pane);
        if let Some(pane) = pane {
            let time = i64::from(time);
            prop_assert_eq!(
                in_calendar.first_ending_after(&pane, time),
                fixed.first_ending_after(&pane, time)
            );
        }
    }
}
