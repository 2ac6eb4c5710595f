use proptest::prelude::*;

use super::*;

fn tumbling_start(timestamp: i64, size_ms: i64, offset_ms: i64) -> i64 {
    let assigner = WindowAssigner::tumbling(size_ms, offset_ms).unwrap();
    let pane = assigner.pane_at(timestamp).unwrap();
    assert_eq!((pane.first, pane.last), (pane.span, pane.span));
    pane.span.start()
}

#[test]
fn a_window_holds_its_start_and_not_its_end() {
    assert_eq!(tumbling_start(0, 5000, 0), 0);
    assert_eq!(tumbling_start(4999, 5000, 0), 0);
    assert_eq!(tumbling_start(5000, 5000, 0), 5000);
    let window = Window::new(0, 5000).unwrap();
    assert_eq!(window.max_timestamp(), 4999);
    assert!(window.contains(0) && window.contains(4999) && !window.contains(5000));
}

#[test]
fn an_offset_moves_the_start() {
    // The cases of Flink's TumblingEventTimeWindowsTest, with an offset of 100 and of -100.
    assert_eq!(tumbling_start(100, 5000, 100), 100);
    assert_eq!(tumbling_start(5099, 5000, 100), 100);
    assert_eq!(tumbling_start(5100, 5000, 100), 5100);
    assert_eq!(tumbling_start(0, 5000, -100), -100);
    assert_eq!(tumbling_start(4899, 5000, -100), -100);
    assert_eq!(tumbling_start(4900, 5000, -100), 4900);
}

#[test]
fn times_before_1970_fall_into_the_window_below() {
    assert_eq!(tumbling_start(-1, 5000, 0), -5000);
    assert_eq!(tumbling_start(-5000, 5000, 0), -5000);
    assert_eq!(tumbling_start(-5001, 5000, 0), -10000);
    assert_eq!(tumbling_start(-4900, 5000, 100), -4900);
    assert_eq!(tumbling_start(-4901, 5000, 100), -9900);
}

#[test]
fn a_size_that_is_not_positive_and_an_offset_of_a_whole_size_are_refused() {
    assert_eq!(WindowAssigner::tumbling(0, 0), None);
    assert_eq!(WindowAssigner::tumbling(-1, 0), None);
    assert_eq!(WindowAssigner::tumbling(10, 10), None);
    assert_eq!(WindowAssigner::tumbling(10, -10), None);
    assert_eq!(WindowAssigner::tumbling(10, i64::MIN), None);
    assert_eq!(WindowAssigner::hopping(10, 0, 0), None);
    assert_eq!(WindowAssigner::cumulative(10, 11, 0), None);
}

#[test]
fn times_at_the_ends_of_the_range_have_no_window() {
    let assigner = WindowAssigner::tumbling(1000, 7).unwrap();
    assert_eq!(assigner.pane_at(i64::MIN), None);
    assert_eq!(assigner.pane_at(i64::MAX), None);
    assert!(assigner.pane_at(i64::MAX - 3000).is_some());
}

#[test]
fn a_window_closes_when_the_watermark_reaches_its_last_millisecond() {
    let window = Window::new(0, 1000).unwrap();
    assert!(!window.is_closed_at(998));
    assert!(window.is_closed_at(999));
    assert!(!window.is_closed_at(i64::MIN));
}

#[test]
fn a_session_is_watched_until_shortly_after_its_end() {
    for (gap_ms, late_ms_max) in [(1, 0), (60_000, 49), (1_800_000, 179), (86_400_000, 999)] {
        let sessions = SessionWindows::new(gap_ms, None).unwrap();
        let late_ms = (0..2_000).map(|start| {
            let session = Window::new(start, start + gap_ms).unwrap();
            sessions.watched(session).unwrap().span.end() - session.end()
        });
        let late_ms = Vec::from_iter(late_ms);
        let range = (late_ms.iter().min(), late_ms.iter().max());
        assert_eq!(range, (Some(&0), Some(&late_ms_max)));
    }
}

#[test]
fn windows_are_ordered_by_their_end() {
    assert!(Window::new(5, 10).unwrap() < Window::new(0, 11).unwrap());
}

#[test]
fn hops_that_are_longer_than_the_window_leave_gaps() {
    let assigner = WindowAssigner::hopping(3, 10, 0).unwrap();
    assert_eq!(
        assigner.pane_at(12).unwrap().span,
        Window::new(10, 13).unwrap()
    );
    assert_eq!(assigner.pane_at(13), None);
    assert_eq!(assigner.pane_at(19), None);
}

/// An assigner and all its windows between -500 and 500.
fn windows() -> impl Strategy<Value = (WindowAssigner, Vec<Window>)> {
    let sizes = (1i64..60, 1i64..60, -59i64..60);
    let hopping = sizes.clone().prop_map(|(size, every, offset)| {
        let offset = offset % every;
        let starts = (-500..500).filter(|start: &i64| (start - offset).rem_euclid(every) == 0);
        let windows = starts.map(|start| Window::new(start, start + size).unwrap());
        let assigner = WindowAssigner::hopping(size, every, offset).unwrap();
        (assigner, windows.collect())
    });
    let cumulative = sizes.prop_map(|(size, every, offset)| {
        let (size, every) = (size.max(every), size.min(every));
        let offset = offset % size;
        let starts = (-500..500).filter(|start: &i64| (start - offset).rem_euclid(size) == 0);
        let windows = starts.flat_map(|start| {
            let steps = (1..)
                .map(move |step| step * every)
                .take_while(move |length| *length < size);
            let lengths = steps.chain([size]);
            lengths.map(move |length| Window::new(start, start + length).unwrap())
        });
        let assigner = WindowAssigner::cumulative(size, every, offset).unwrap();
        (assigner, windows.collect())
    });
    prop_oneof![hopping, cumulative]
}

/// Compares the pane of a timestamp with the list of all windows around it.
pub(super) fn check_pane(
    assigner: &WindowAssigner,
    windows: &[Window],
    timestamp: i64,
    time: i64,
) -> Result<(), TestCaseError> {
    let next = windows.iter().find(|window| window.end() > time).copied();
    prop_assert_eq!(assigner.next_ending_after(time), next);
    let containing = windows.iter().filter(|window| window.contains(timestamp));
    let containing: Vec<Window> = containing.copied().collect();
    let Some(pane) = assigner.pane_at(timestamp) else {
        prop_assert_eq!(containing, []);
        return Ok(());
    };
    prop_assert_eq!(
        (Some(&pane.first), Some(&pane.last)),
        (containing.first(), containing.last())
    );
    prop_assert!(pane.span.contains(timestamp));
    let bounds = windows
        .iter()
        .flat_map(|window| [window.start(), window.end()]);
    // A pane lies between two neighbouring bounds, and all its timestamps have the same one.
    let before = bounds.clone().filter(|bound| *bound <= timestamp).max();
    let after = bounds.filter(|bound| *bound > timestamp).min();
    prop_assert_eq!(
        (Some(pane.span.start()), Some(pane.span.end())),
        (before, after)
    );
    let after = containing
        .iter()
        .copied()
        .find(|window| window.end() > time);
    prop_assert_eq!(assigner.first_ending_after(&pane, time), after);
    let by = containing
        .iter()
        .copied()
        .rfind(|window| window.end() <= time);
    prop_assert_eq!(assigner.last_ending_by(&pane, time), by);
    Ok(())
}

proptest! {
    #![proptest_config(test_scale::cases(256))]

    #[test]
    fn a_pane_names_the_windows_of_its_records(
        (assigner, windows) in windows(),
        timestamp in -200i64..200,
        time in -300i64..300,
    ) {
        check_pane(&assigner, &windows, timestamp, time)?;
    }
}
