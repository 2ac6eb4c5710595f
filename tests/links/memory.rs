//! What a source sends does not end a broker that has 500 MiB of memory.

use std::io::{self, Read, Write};
use std::net::TcpListener;
use std::thread;

use streamgauge_protocol::compression::Compression;
use streamgauge_protocol::memory::SETTING;
use streamgauge_tests::broker::{empty_directory, only_streamgauge};
use streamgauge_tests::capped::{self, large_batch, produce};
use streamgauge_tests::http;

use crate::local::{Local, links_file, replace_file};

fn capped_link(name: &str, source: &str) -> Local {
    let directory = empty_directory("e2e", &format!("links-{name}"));
    let file = directory.join("links.yaml");
    replace_file(&file, &links_file(source, "mirror: [t]"));
    let setting = format!("streamgauge.links.file={}", file.display());
    let broker = capped::start(directory, &[&setting]);
    Local { broker }
}

#[test]
fn a_mirror_resumes_behind_a_record_of_250_mb() {
    if only_streamgauge("links") {
        return;
    }
    let settings = ["message.max.bytes=4000000", "log.retention.ms=-1"];
    let source = Local::start("large-source", &[], &settings);
    source.run("topic create t --partitions 1", "");
    let batch = large_batch(Compression::Zstd, 1, 250_000_000);
    assert_eq!(produce(&source.broker, "t", &batch).error_code, 0);
    let mut local = capped_link("large", &source.broker.bootstrap());
    local.await_mirror("t", "running", 1);
    local.broker.kill_and_restart();
    local.await_link(|link| link["state"] == "running");
    local.broker.kill_and_restart();
    source.run("produce t", "next\n");
    local.await_mirror("t", "running", 2);

    let path = "/api/topics/t/records?offset=0";
    let (status, answer) = http::send(local.broker.http_address(), "GET", path, &[], b"");
    assert!(
        status == 503 && answer.body.contains(SETTING),
        "{}",
        answer.body
    );
}

#[test]
fn a_response_of_250_mib_fails_only_its_link() {
    const BYTES: u32 = 250 << 20;
    if only_streamgauge("links") {
        return;
    }
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let source = listener.local_addr().unwrap().to_string();
    // The thread ends with the process.
    thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            thread::spawn(move || {
                client.read_exact(&mut [0; 4])?;
                client.write_all(&BYTES.to_be_bytes())?;
                io::copy(&mut io::repeat(0).take(BYTES.into()), &mut client)?;
                io::copy(&mut client, &mut io::sink())
            });
        }
    });
    let mut local = capped_link("huge-response", &source);
    local.await_link(|link| link["state"] == "failing" && link.to_string().contains(SETTING));
    local.broker.assert_alive();
}
