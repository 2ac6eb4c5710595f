use proptest::prelude::*;

use crate::formats::decode::format_tests::{Probe, declaration};
use crate::validation::check;

#[track_caller]
fn check(format: &str, expressions: &str, cases: &[(&[u8], &str)]) {
    let probe = Probe::new(format, &[], expressions);
    for (line, expected) in cases {
        assert_eq!(probe.read(line), *expected, "{}", line.escape_ascii());
    }
}

const NO_DATA: &str = "the value is a header line, a comment or a blank line";

#[test]
fn influx_gives_tags_fields_and_time_by_name() {
    check(
        "influx",
        "measurement, host, tags.host, busy, fields.busy, time",
        &[
            (
                b"cpu,host=web1 busy=12.5 17\n",
                "'cpu' 'web1' 'web1' 12.5 12.5 17",
            ),
            (b"cpu busy=-12i", "'cpu' null null -12 -12 null"),
            (b"cpu,busy=tag busy=3u,host=T 1", "'cpu' true null 3 3 1"),
            (
                br"a\ b\,c,host=x\ y\=z busy=1e3 1",
                "'a b,c' 'x y=z' 'x y=z' 1000 1000 1",
            ),
            (
                br#"m s="a, \"b\" c=",busy="\\" 1"#,
                r"'m' null null '\\' '\\' 1",
            ),
            (
                b"m,city=K\xf6ln,time=x load=NaN,busy=1 2",
                "'m' null null 1 1 2",
            ),
            (b"# a comment", NO_DATA),
            (b" \r\n", NO_DATA),
            (b"m busy=1 1\nm busy=2 2\n", "the value has several lines"),
            (
                b"cpu,host=a 17",
                "influx: the line has no fields such as busy=12.5",
            ),
            (b"cpu,host busy=1", "influx: a tag has no value"),
            (b"cpu s=\"a 1", "influx: a quote is not closed"),
            (b"{\"name\":\"cpu\"}", "the value has the format json"),
        ],
    );
    check(
        "influx",
        "name, timestamp, disk.used, fields.disk.used, tags['a b'], tags is null",
        &[
            (br"m,a\ b=c disk.used=7i 5", "'m' 5 7 7 'c' false"),
            (
                b"diskio,name=sda timestamp=1 5",
                "'sda' 1 null null null false",
            ),
        ],
    );
}

#[test]
fn logfmt_gives_numbers_booleans_and_texts() {
    check(
        "logfmt",
        "a, http.status",
        &[
            (b"a=1.50 http.status=502", "1.5 502"),
            (b"\xef\xbb\xbfa=007\thttp.status=12e45\r\n", "'007' '12e45'"),
            (b"a=1e-05 http.status=\"200\"", "0.00001 '200'"),
            (br#"a="x \"y\" \u00e9=" b=c=d"#, r"'x \'y\' é=' null"),
            (b"b=1 a http.status=", "true null"),
            (b"a=false a=null b=caf\xe9", "null null"),
            (b"a=caf\xe9", r"'caf\\xE9' null"),
            (b"12:00 app[web]: \"a b\"=1 a=/x?y=1", "'/x?y=1' null"),
            (b"panic: out of memory", "logfmt: the line has no key=value"),
            (b"a=\"cut", "logfmt: a quote is not closed"),
        ],
    );
}

#[test]
fn access_logs_are_common_or_combined() {
    let line = |head: &str, tail: &str| format!("{head} [01/Jan/2026:12:00:01 +0000] {tail}");
    let read = |fields: &str, head: &str, tail: &str| {
        Probe::new("access_log", &[], fields).read(line(head, tail).as_bytes())
    };
    let request = "method, url, path, query, protocol, status, bytes, referer, user_agent";
    for (tail, expected) in [
        (
            r#""GET /a?b=1 HTTP/1.1" 200 512 "-" "curl/8 \"x\" \x22""#,
            r"'GET' '/a?b=1' '/a' 'b=1' 'HTTP/1.1' 200 512 null 'curl/8 \'x\' \''",
        ),
        (
            r#""HEAD /caf\xC3\xA9 \xFF HTTP/1.0" 304 -"#,
            r"'HEAD' '/café \\xFF' '/café \\xFF' null 'HTTP/1.0' 304 null null null",
        ),
        (
            r#""\x16\x03\x01" 400 157 "-" "-""#,
            "null null null null null 400 157 null null",
        ),
        (
            r#""-" 408 0 "r" "cut of"#,
            "null null null null null 408 0 'r' 'cut of'",
        ),
        (
            r#""GET /" 200 1 1234"#,
            "'GET' '/' '/' null null 200 1 null null",
        ),
    ] {
        assert_eq!(read(request, "192.0.2.7 - -", tail), expected, "{tail}");
    }
    let refused = "access_log: the line has neither the common nor the combined format";
    for (head, expected) in [
        (
            "::1 - ada [x] l",
            "null '::1' 'ada [x] l' '01/Jan/2026:12:00:01 +0000'",
        ),
        (
            "shop:443 192.0.2.7 - -",
            "'shop:443' '192.0.2.7' null '01/Jan/2026:12:00:01 +0000'",
        ),
        (
            "192.0.2.7, 10.0.0.1 - -",
            "null '192.0.2.7' null '01/Jan/2026:12:00:01 +0000'",
        ),
        (
            "shop 192.0.2.7, 10.0.0.1 10.0.0.2 - -",
            "'shop' '192.0.2.7' null '01/Jan/2026:12:00:01 +0000'",
        ),
        (
            "\"192.0.2.7,10.0.0.1\" 10.0.0.2 - -",
            "null '192.0.2.7' null '01/Jan/2026:12:00:01 +0000'",
        ),
        (
            "\"-\" 192.0.2.7 - -",
            "null '192.0.2.7' null '01/Jan/2026:12:00:01 +0000'",
        ),
        (
            "192.0.2.7 id ada",
            "null '192.0.2.7' 'ada' '01/Jan/2026:12:00:01 +0000'",
        ),
        ("Jan 1 web nginx: 192.0.2.7 - -", refused),
    ] {
        assert_eq!(
            read("host, client, `user`, time", head, "\"-\" 200 1"),
            expected
        );
    }
    assert_eq!(read("status", "a - -", "\"-\" OK 1"), refused);
    let tail = r#""-" 502 1 "-" "-" "-" 0.25 [up] 0.1, 0.2 rt=0.5 urt="0.4""#;
    let extras = "extra[1], extra[2], extra[3], extra[4], extra[5], named.rt, named.urt";
    assert_eq!(
        read(extras, "a - -", tail),
        "null 0.25 'up' '0.1, 0.2' 0.5 0.5 0.4"
    );
    let error = check::compile("t", &(declaration("access_log") + "group_by: [code]")).unwrap_err();
    assert!(
        error.contains("has no field 'code', only host, client"),
        "{error}"
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn damaged_lines_are_refused_or_read_like_their_json(
        changes in prop::collection::vec(
            (any::<prop::sample::Index>(), prop::sample::select(&b" \"\\=,[]-x0\xff"[..])),
            1..4,
        ),
    ) {
        for (format, paths, line) in [
            ("influx", "a, tags.a, fields.b, time", r#"m,a=x\ y b="c",d=1i,e=2.5 17"#),
            ("logfmt", "a, b, c", r#"a=1.5 b="x \u00e9" c"#),
            (
                "access_log",
                "client, path, status, extra[2], named.a",
                r#"::1 - u [t] "GET /?a HTTP/1" 200 5 "r" "\x22" [x] a=1, 2"#,
            ),
        ] {
            let mut line = line.as_bytes().to_vec();
            for (at, byte) in &changes {
                *at.get_mut(&mut line) = *byte;
            }
            Probe::new(format, &[], paths).read(&line);
        }
    }
}
