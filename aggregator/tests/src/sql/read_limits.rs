//! Tests `read/limits` with whole jobs.

use streamgauge_catalog::documents::parse_declarations;

#[test]
fn limits_are_read_with_their_units_or_refused_by_name() {
    for form in ["select: [a]", "rules: [{ alert: A, expr: n > 1 }]"] {
        let read = |field: &str, value: &str| {
            let text =
                format!("topic: t\nfrom: {{ topic: s }}\n{form}\nlimits: {{ {field}: {value} }}");
            let read = parse_declarations(&text, "t.yaml");
            read.map(|jobs| (jobs[0].limits.state_bytes, jobs[0].limits.groups))
                .map_err(|diagnostics| diagnostics[0].field.clone())
        };
        assert_eq!(
            read(streamgauge_sql::read::limits::STATE, "2GiB"),
            Ok((Some(2 << 30), None))
        );
        assert_eq!(
            read(streamgauge_sql::read::limits::STATE, "5 MB"),
            Ok((Some(5_000_000), None))
        );
        assert_eq!(
            read(streamgauge_sql::read::limits::GROUPS, "70"),
            Ok((None, Some(70)))
        );
        for field in [
            streamgauge_sql::read::limits::STATE,
            streamgauge_sql::read::limits::GROUPS,
            "rows",
        ] {
            for value in ["0", "0B", "-1", "1.5GB", "MB", "99999999999999GiB"] {
                assert_eq!(read(field, value), Err(format!("limits.{field}")));
            }
        }
    }
}
