//! Absurd lengths in a source's responses fail its link, and nothing else.
//!
//! Each link has a mock source, which relays to a real broker and damages one kind of response.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use bytes::Bytes;
use streamgauge_protocol::frame::{decode_response, encode_response, peek_api};
use streamgauge_protocol::messages::{ApiKey, FetchResponse, MetadataResponse};
use streamgauge_tests::broker::only_streamgauge;

use crate::local::Local;
use crate::wait::until;

#[derive(Clone, Copy)]
enum Damage {
    FrameLength(i32),
    /// The count of the first array, which comes after this many bytes of the body.
    ArrayCount(usize),
    /// A field at this position of the first record batch.
    BatchField(usize, i32),
}

/// The name of a link and of its topic, and what its source damages.
const CASES: [(&str, ApiKey, Damage); 9] = [
    (
        "huge-frame",
        ApiKey::ApiVersions,
        Damage::FrameLength(i32::MAX),
    ),
    ("negative-frame", ApiKey::Metadata, Damage::FrameLength(-2)),
    ("huge-fetch", ApiKey::Fetch, Damage::FrameLength(i32::MAX)),
    ("many-apis", ApiKey::ApiVersions, Damage::ArrayCount(2)),
    ("many-brokers", ApiKey::Metadata, Damage::ArrayCount(4)),
    ("many-topics", ApiKey::Fetch, Damage::ArrayCount(10)),
    ("huge-batch", ApiKey::Fetch, Damage::BatchField(8, i32::MAX)),
    ("negative-batch", ApiKey::Fetch, Damage::BatchField(8, -12)),
    (
        "many-records",
        ApiKey::Fetch,
        Damage::BatchField(57, i32::MAX),
    ),
];

#[test]
fn absurd_lengths_fail_a_link_until_its_source_is_repaired() {
    if only_streamgauge("links") {
        return;
    }
    let source = Local::start("relayed", &[], &[]);
    let is_repaired = Arc::new(AtomicBool::new(false));
    let mut links = "links:\n".to_owned();
    for (name, api, damage) in CASES {
        source.run(&format!("topic create {name} --partitions 1"), "");
        source.run(&format!("produce {name}"), "a\nb\n");
        let mock = Mock {
            broker: source.broker.address(),
            api,
            damage,
            is_repaired: Arc::clone(&is_repaired),
        };
        let address = mock.listen();
        links += &format!("  {name}: {{ bootstrap.servers: '{address}', mirror: [{name}] }}\n");
    }
    let mut local = Local::start("malformed", &[("links.yaml", &links)], &[]);
    let status = |name| local.api(&format!("/api/links/{name}"));
    for (name, ..) in CASES {
        until(|| status(name), |link| link["state"] == "failing");
    }
    is_repaired.store(true, Ordering::SeqCst);
    for (name, ..) in CASES {
        until(
            || status(name),
            |link| link["state"] == "running" && link["mirrors"][0]["lag"] == 0,
        );
        assert_eq!(local.consume(name, 2), source.consume(name, 2));
    }
    local.broker.assert_alive();
    assert!(local.broker.resident_bytes_max() < 1 << 30);
    let log = std::fs::read_to_string(local.broker.scratch_dir().join("broker.log")).unwrap();
    assert!(!log.contains("panicked"), "{log}");
}

#[derive(Clone)]
struct Mock {
    broker: SocketAddr,
    api: ApiKey,
    damage: Damage,
    is_repaired: Arc<AtomicBool>,
}

impl Mock {
    fn listen(self) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("an address");
        // The thread ends with the process.
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let mock = self.clone();
                thread::spawn(move || mock.relay(client));
            }
        });
        address
    }

    fn relay(&self, mut client: TcpStream) -> io::Result<()> {
        let mut broker = TcpStream::connect(self.broker)?;
        loop {
            let request = read_frame(&mut client)?;
            let (key, version) = peek_api(&request[4..]).expect("a request");
            broker.write_all(&request)?;
            let mut response = read_frame(&mut broker)?;
            if key == ApiKey::Metadata as i16 {
                response = advertise(&response, version, client.local_addr()?.port());
            }
            if key == self.api as i16 && !self.is_repaired.load(Ordering::SeqCst) {
                self.corrupt(&mut response, version);
            }
            client.write_all(&response)?;
        }
    }

    fn corrupt(&self, frame: &mut Vec<u8>, version: i16) {
        match self.damage {
            Damage::FrameLength(length) => overwrite(frame, 0, &length.to_be_bytes()),
            Damage::ArrayCount(position) => {
                let header = 8 + usize::from(self.api.response_header_version(version) > 0);
                let is_flexible = self.api.request_header_version(version) > 1;
                let count: &[u8] = match is_flexible {
                    true => &[0xff, 0xff, 0xff, 0xff, 0x07],
                    false => &i32::MAX.to_be_bytes(),
                };
                overwrite(frame, header + position, count);
            }
            Damage::BatchField(position, value) => {
                let (id, mut fetch): (_, FetchResponse) =
                    decode_response(body(frame), version).unwrap();
                let partitions = fetch
                    .responses
                    .iter_mut()
                    .flat_map(|topic| &mut topic.partitions);
                for records in partitions.filter_map(|partition| partition.records.as_mut()) {
                    let mut bytes = records.to_vec();
                    overwrite(&mut bytes, position, &value.to_be_bytes());
                    *records = bytes.into();
                }
                *frame = encode_response(id, version, &fetch).unwrap().into();
            }
        }
    }
}

/// Replaces the port in a Metadata response, so that the link stays with the mock.
fn advertise(frame: &[u8], version: i16, port: u16) -> Vec<u8> {
    let (id, mut metadata): (_, MetadataResponse) = decode_response(body(frame), version).unwrap();
    for broker in &mut metadata.brokers {
        broker.port = port.into();
    }
    encode_response(id, version, &metadata).unwrap().into()
}

fn overwrite(bytes: &mut [u8], position: usize, new: &[u8]) {
    for (byte, new) in bytes.iter_mut().skip(position).zip(new) {
        *byte = *new;
    }
}

fn body(frame: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&frame[4..])
}

/// A frame with its length field.
fn read_frame(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let mut frame = length.to_vec();
    frame.resize(4 + u32::from_be_bytes(length) as usize, 0);
    stream.read_exact(&mut frame[4..])?;
    Ok(frame)
}
