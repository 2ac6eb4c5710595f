use proptest::prelude::*;
use streamgauge_catalog::check;
use streamgauge_formats::decode::lines::Framing;

use crate::formats::decode_format::{Probe, declaration};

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
fn influx_has_the_escapes_and_errors_of_the_reference_decoder() {
    let no_value = "influx: a field is no number of 64 bits, boolean or quoted string";
    let no_time = "influx: the fields are followed by something that is no timestamp";
    check(
        "influx",
        "measurement, t, s",
        &[
            (br"m,t=\\nas\share s=1", r"'m' '\\\\nas\\share' 1"),
            (br"m,t=a\\,b s=1", r"'m' 'a\\,b' 1"),
            (br"a\=b\ c s=.5", r"'a\\=b c' null 0.5"),
            (br#"m,t="q s="a\nb\t\x\\n""#, r"'m' '\'q' 'a\nb\t\\x\\n'"),
            (b"m s=\"a\n# b\nc d=1\" 1\r\n", r"'m' null 'a\n# b\nc d=1'"),
            (
                b"m  s=18446744073709551615u  1",
                "'m' null 18446744073709551615",
            ),
            (b"m,t= s=1", "influx: a tag has no value"),
            (
                b"m,t=a=b s=1",
                "influx: the value of a tag has an = without a backslash",
            ),
            (b"m\ts=1", "influx: a name or a tag has a control character"),
            (b"error s=timeout", no_value),
            (b"m s=,t=1", no_value),
            (b"m s=+1", no_value),
            (b"m s=-1u", no_value),
            (b"m s=1e999", no_value),
            (b"m s=1.5i", no_value),
            (b"m s=9223372036854775808i", no_value),
            (b"m s=\"a\"1", no_time),
            (b"m s=1 9223372036854775808", no_time),
        ],
    );
}

#[test]
fn syslog_reads_both_layouts_as_they_are_written() {
    let refused =
        "syslog: the line begins neither with a priority such as <14> nor with a time and a host";
    // The record's timestamp is the start of 1970.
    check(
        "syslog",
        "time, host, app, pid, message",
        &[
            (
                b"Jan  1 12:00:01 web1 sshd[712]: a: b\r\n",
                "'1970-01-01T12:00:01.000' 'web1' 'sshd' 712 'a: b'",
            ),
            (
                b"<6>Dec 31 23:59:59.25 fe80:: kernel: [1.5] up",
                "'1969-12-31T23:59:59.250' 'fe80::' 'kernel' null '[1.5] up'",
            ),
            (
                b"<30>Jan 02 03:04:05 postfix/smtpd[9]: local",
                "'1970-01-02T03:04:05.000' null 'postfix/smtpd' 9 'local'",
            ),
            (
                b"<166>Mar 4 2026 05:06:07: %FW-6-1: built",
                "'2026-03-04T05:06:07.000' null '%FW-6-1' null 'built'",
            ),
            (
                b"Jan  1 12:00:01 web1 last message repeated",
                "'1970-01-01T12:00:01.000' 'web1' null null 'last message repeated'",
            ),
            (
                b"2026-01-01T12:00:01.5+01:00 web1 CRON[3]: x",
                "'2026-01-01T12:00:01.5+01:00' 'web1' 'CRON' 3 'x'",
            ),
            (b"<14>disk is full\0", "null null null null 'disk is full'"),
            (
                b"<14>1 2026-01-01T12:00:01Z h a web.1 - - \xef\xbb\xbfhi",
                "'2026-01-01T12:00:01Z' 'h' 'a' 'web.1' 'hi'",
            ),
            (b"17 <14>1 - - - - - -", "null null null null ''"),
            (b"<14>1 - h a 7 - [200 OK] x", "null 'h' 'a' 7 '[200 OK] x'"),
            (b"<14>a: b\n\tat c\n", r"null null 'a' null 'b\n\tat c'"),
            (b"<14>a: b\n<14>c: d", "the value has several lines"),
            (b"2026-01-01T12:00:01Z INFO started", refused),
            (b"<192>a: b", refused),
            (b"Mayday 1 12:00:01 h a: b", refused),
        ],
    );
    let line = br#"<165>1 - - - - ID7 [a@1 x="\"]\]\n" y=""][b] text"#;
    for (expressions, expected) in [
        (
            "facility, severity, severity_code, msgid, message",
            "'local4' 'notice' 5 'ID7' 'text'",
        ),
        ("data['a@1'].x, data['a@1'].y, data.b", r"'\']]\\n' '' true"),
        ("data is null, data['a@1'].y", "false ''"),
    ] {
        check("syslog", expressions, &[(line, expected)]);
    }
}

#[test]
fn cri_flags_the_parts_of_long_lines() {
    let refused = "cri: the line does not begin with a time, stdout or stderr, and F or P";
    check(
        "cri",
        "stream, partial, message",
        &[
            (
                b"2026-01-01T12:00:01.1Z stdout P  a b \n",
                "'stdout' true ' a b '",
            ),
            (
                b"2026-01-01T12:00:01+01:00 stderr F:x {}",
                "'stderr' false '{}'",
            ),
            (b"2026-01-01T12:00:01Z stdout F", "'stdout' false ''"),
            (b"2026-01-01T12:00:01Z stdout Failed", refused),
            (b"2026-01-01T12:00:01Z web1 F x", refused),
        ],
    );
}

#[test]
fn the_named_groups_of_a_pattern_are_fields() {
    let format = r"{ regex: '^(?<user.name>\S+) (?<ms>\S+)( (?<ok>\w+))?$',
        types: { ms: number, ok: boolean } }";
    check(
        format,
        "`user`.name, ms, ok",
        &[
            (b"\xef\xbb\xbf007 1.50 yes\r\n", "'007' 1.5 true"),
            (b"a 1 \t", "'a' 1 null"),
            (b"- -", "'-' null null"),
            (b"K\xf6ln 1", r"'K\\xF6ln' 1 null"),
            (b"#7 1", "'#7' 1 null"),
            (b"# name, ms and ok", NO_DATA),
            (b" \r\n", NO_DATA),
            (b"a", "regex: the line does not match the pattern"),
            (b"a b", "regex: a value of the group 'ms' is no number"),
            (b"a 1\nb 2", "the value has several lines"),
        ],
    );
    let whole = "{ regex: '(?is)^error (?<rest>.*)' }";
    check(whole, "rest", &[(b"ERROR a\n b\n", r"'a\n b'")]);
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
    #![proptest_config(test_scale::cases(64))]

    #[test]
    fn no_text_in_a_string_becomes_a_point(
        points in prop::collection::vec(
            (prop::sample::select(vec!["m", "m,t=\"", "m,t=", r"a\ b=\\,c"]),
                "[\n \"\\\\=,#m1]{0,12}"),
            1..5,
        ),
    ) {
        let points = Vec::from_iter(points.iter().map(|(head, text)| {
            let text = text.replace('\\', r"\\").replace('"', "\\\"");
            format!("{head} s=\"{text}\",n=1i 7")
        }));
        let value = points.join("\n");
        let rows = Framing::Influx.rows(value.as_bytes());
        prop_assert_eq!(Vec::from_iter(rows.map(String::from_utf8_lossy)), points);
    }

    #[test]
    fn counted_syslog_messages_may_hold_anything(
        texts in prop::collection::vec("(\n|<14>|5 | |a){0,8}", 1..5),
        separator in "\n?",
    ) {
        let frames = texts.iter().map(|text| format!("{} <14>{text}", text.len() + 4));
        let frames = Vec::from_iter(frames);
        let value = frames.join(&separator);
        let rows = Framing::Syslog.rows(value.as_bytes());
        prop_assert_eq!(Vec::from_iter(rows.map(String::from_utf8_lossy)), frames);
    }

    #[test]
    fn damaged_lines_are_refused_or_read_like_their_json(
        changes in prop::collection::vec(
            (any::<prop::sample::Index>(), prop::sample::select(&b" \"\\=,[]-x0\xff"[..])),
            1..4,
        ),
    ) {
        for (format, paths, line) in [
            ("influx", "a, tags.a, fields.b, time", r#"m,a=x\ y b="c",d=1i,e=2.5 17"#),
            ("syslog", "time, app, pid, message", "<14>Jan  1 12:00:01.5 h a[1]: b"),
            ("syslog", "host, data.a.b, message", r#"29 <14>1 - h a 1 - [a b="\]"] c"#),
            ("cri", "time, partial, message", "2026-01-01T12:00:01Z stdout F a"),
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
