//! Lookups in runs against the general path, which a further condition in `on` selects.

use proptest::prelude::*;
use proptest::sample::select;

use super::Rig;

const KEYS: &[&str] = &["1", "1.0", "'1'", "'a'", "'a'", "2.5", "null", "[]", "1e45"];
const SINKS: &[&str] = &[
    "select: [share: 6 / t.n, id: e.id, t: t.v, u: u.v]\nkey: [k: t.v]",
    "where: t.n = 1 or e.id / u.n > 30",
    "window: { hopping: 8ms, every: 4ms }\ngroup_by: [t.n]\naggregate: { s: sum(e.id / u.n) }",
];

proptest! {
    #[test]
    fn a_run_of_lookups_gives_what_single_ones_give(
        [first, second] in prop::array::uniform2(select(&["inner", "left"][..])),
        (sink, bad_values) in (select(SINKS), select(&["", ", bad_values: null"][..])),
        arrivals in prop::collection::vec(
            (0..8usize, 0..9i64, [select(KEYS), select(KEYS)], 0..4, 0..12),
            0..80,
        ),
    ) {
        let [in_runs, singly] = ["", " and (t.n is null or t.n >= 0)"].map(|more| {
            let mut rig = Rig::new(&format!(
                "from: {{ topic: e{bad_values} }}\ntime: {{ max_out_of_orderness: 3ms }}\njoin:\n\
                 - {{ table: rows, as: t, on: e.k = t.key{more}, type: {first} }}\n\
                 - {{ table: u, on: u.key = e.j, type: {second} }}\n\
                 dead_letter: {{ topic: d }}\nlate: {{ topic: l }}\n{sink}"
            ));
            assert_eq!(rig.plan.flow.as_ref().unwrap().has_only_lookups(), more.is_empty());
            for (id, (input, back, [k, j], n, flush)) in (40..).zip(&arrivals) {
                let time = id / 2 - back;
                let row = format!("{{'n':{n},'v':{j}}}");
                let row = Some(&*row).filter(|_| *n < 3);
                match input {
                    1 | 2 => rig.put(*input, time, Some(k.trim_matches('\'')), row),
                    _ => rig.send(0, time, &format!("{{'id':{id},'k':{k},'j':{j}}}")),
                }
                if *flush == 0 {
                    rig.move_watermarks(id / 2 - 4);
                    rig.flush();
                }
            }
            rig.move_watermarks(1_000);
            rig.flush();
            (rig.outputs, rig.merger.observed())
        });
        prop_assert_eq!(in_runs, singly);
    }
}
