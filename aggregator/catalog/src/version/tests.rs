//! The rules of cuts and steps. The broker's job simulator tests what they guarantee together.

use super::*;
use crate::check::compile;

fn plan(window: &str) -> Plan {
    let text = format!(
        "topic: t\nfrom: {{ topic: s }}\ntime: record\naggregate: {{ n: count(*) }}\nwindow: {{ {window} }}"
    );
    compile("t", &text).unwrap()
}

fn offsets(offset: i64) -> Offsets {
    Offsets([("s".to_owned(), vec![offset])].into())
}

/// The cut after a record at 61 s.
fn cut_of(old: &str, new: &str) -> Cut {
    let standing = Standing {
        offsets: offsets(5),
        watermark: 60_999,
        latest_ms: 61_000,
        from_ms: i64::MIN,
    };
    cut(&plan(old), &plan(new), standing, 0)
}

fn add(versions: &mut Versions, begin: Begin) -> Result<(), String> {
    versions.add(Version::new(String::new(), 1, Some(0), begin), None)
}

fn step(versions: &mut Versions, number: u32, step: Step) {
    let epoch = versions.get(number).unwrap().epoch;
    assert!(versions.step(number, epoch, step.clone()));
    assert!(!versions.step(number, epoch, step), "a step counts once");
}

#[test]
fn a_cut_lies_where_windows_of_both_versions_begin() {
    for (old, new, seconds, first_end) in [
        ("tumbling: 10s", "tumbling: 10s", 70, 80),
        ("tumbling: 1s", "tumbling: 1s", 62, 63),
        ("tumbling: 10s", "tumbling: 1m", 120, 180),
        ("tumbling: 1m", "tumbling: 10s", 120, 130),
        ("tumbling: 20s", "tumbling: 30s", 120, 150),
        (
            "hopping: 1m, every: 10s",
            "hopping: 1m, every: 10s",
            70,
            130,
        ),
        ("tumbling: 10s", "cumulative: 1m, every: 10s", 120, 130),
        ("tumbling: 10s", "tumbling: 10s, offset: 5s", 65, 75),
    ] {
        let cut = cut_of(old, new);
        assert_eq!(
            (cut.time_ms, cut.first_result_ms + 1),
            (Some(seconds * 1000), first_end * 1000),
            "{old} to {new}"
        );
    }
    let sessions = cut_of("session: 10s", "session: 20s");
    assert_eq!((sessions.time_ms, sessions.close_ms), (None, Some(71_000)));
}

#[test]
fn exactly_one_version_answers_for_each_late_record() {
    let mut versions = Versions::first(String::new(), 1);
    add(&mut versions, Begin::Pending).unwrap();
    step(
        &mut versions,
        1,
        Step::Cut(cut_of("tumbling: 10s", "tumbling: 10s")),
    );
    assert_eq!(
        (versions.front().number, versions.gate(2)),
        (1, Gate::Before(79_999))
    );
    step(&mut versions, 1, Step::Done);
    assert_eq!((versions.front().number, versions.gate(2)), (2, Gate::Open));
    step(&mut versions, 1, Step::Done);
    step(&mut versions, 1, Step::Offsets(offsets(8)));
    step(&mut versions, 2, Step::Offsets(offsets(9)));
    let scopes = [1, 2].map(|number| {
        versions.get(number).unwrap().scope(
            &plan("tumbling: 10s"),
            &["s".to_owned()],
            Bounds::default(),
        )
    });
    assert_eq!(scopes[0].reads_to.of(0), Some(9));
    for (time, offset) in [69_999, 70_000]
        .into_iter()
        .flat_map(|time| (5..12).map(move |offset| (time, offset)))
    {
        let [old, new] = scopes
            .each_ref()
            .map(|scope| scope.answers_for_late(time, 0, offset));
        assert_ne!(old && offset < 9, new, "{time} at {offset}");
    }
    step(&mut versions, 1, Step::Done);
    assert_eq!(
        (versions.all().len(), versions.phase(2)),
        (1, HandoverPhase::Run)
    );
}

#[test]
fn a_change_during_a_reset_begins_the_reset_again() {
    let mut versions = Versions::first(String::new(), 1);
    add(&mut versions, Begin::Reset(Position::Earliest)).unwrap();
    add(&mut versions, Begin::Pending).unwrap();
    assert_eq!(
        (versions.phase(1), versions.phase(2), versions.gate(3)),
        (HandoverPhase::Run, HandoverPhase::End, Gate::Shut)
    );
    step(&mut versions, 2, Step::Done);
    assert_eq!(
        (versions.phase(3), versions.gate(3)),
        (HandoverPhase::CatchUp, Gate::Behind(vec![1]))
    );
    assert!((0..100).any(|_| add(&mut versions, Begin::Pending).is_err()));
}

#[test]
fn positions_read_back_as_they_are_written() {
    for text in [
        "earliest",
        "latest",
        "17",
        "0:12,2:9",
        "2026-11-22T10:00:00.000Z",
    ] {
        assert_eq!(text.parse::<Position>().unwrap().to_string(), text);
    }
    assert!(
        ["", "-1", "0:", "soon", "1732269600000"]
            .iter()
            .all(|text| text.parse::<Position>().is_err())
    );
}

#[test]
fn a_reader_that_has_missed_several_resets_recomputes_from_the_earliest() {
    let mut versions = Versions::first(String::new(), 1);
    for from_ms in [500, 100, 900].into_iter().chain(1_000..1_020) {
        let begin = Begin::Reset(Position::Time(from_ms));
        versions
            .add(Version::new(String::new(), 1, None, begin), None)
            .unwrap();
        versions.note_reset();
        let number = versions.all().last().unwrap().number;
        assert_eq!(
            versions.recomputed_since(number - 1),
            None,
            "it has not taken over"
        );
        versions.list.drain(..1);
        assert_eq!(versions.recomputed_since(number - 1), Some(from_ms));
        assert_eq!(versions.recomputed_since(number), None);
    }
    assert_eq!(versions.recomputed_since(1), Some(100));
    assert_eq!(versions.resets.len(), RESETS_MAX);
}

#[test]
fn the_clearing_of_a_reset_is_stored_as_earlier_releases_read_it() {
    let mut version = Version::new("topic: t", 1, None, Begin::Reset(Position::Earliest));
    for clearing in [
        Clearing::None,
        Clearing::Tombstones,
        Clearing::LogStart,
        Clearing::Staged,
    ] {
        version.set_clearing(clearing);
        let stored = serde_json::to_value(&version).unwrap();
        assert_eq!(stored["clears_topic"] == true, clearing != Clearing::None);
        assert_eq!(serde_json::from_value::<Version>(stored).unwrap(), version);
    }
}
