//! Runs the bodies of the fuzz targets (`protocol/fuzz`) on good bytes, damaged from a fixed seed.

#[allow(dead_code)]
#[path = "../fuzz/src/lib.rs"]
mod bodies;

use bodies::{layout, mutation, records, request, seeds};

use mutation::{Random, damage};
use request::{Decoded, decode_frame};

const SEED: u64 = 0x57AE_A6A0;
const MUTATIONS_OF_A_FRAME: u64 = 1_000;
const MUTATIONS_OF_A_BATCH: u64 = 4_000;

#[test]
fn damaged_frames_of_every_api_and_version_are_errors_and_no_panic() {
    let mut random = Random(SEED);
    let (mut read, mut refused) = (0, 0);
    for seed in seeds::frames() {
        assert!(
            matches!(decode_frame(&seed.frame), Ok(Decoded::Message)),
            "{} {} is a good frame",
            seed.api.name,
            seed.version
        );
        for _ in 0..test_scale::count(250, MUTATIONS_OF_A_FRAME) {
            let mut frame = seed.frame.clone();
            // Key and version stay, so that every API gets its share.
            damage(&mut frame, 4, &mut random);
            match decode_frame(&frame) {
                Ok(_) => read += 1,
                Err(_) => refused += 1,
            }
        }
    }
    // Both results must be frequent, or the damage is of the wrong kind.
    assert!(
        read > refused / 20 && refused > read / 20,
        "{read} were read, {refused} refused"
    );
}

#[test]
fn frames_of_noise_are_errors_and_no_panic() {
    /// Key, version, correlation id and client id.
    const HEADER_BYTES: usize = 14;
    let mut random = Random(SEED);
    for seed in seeds::frames() {
        let name = format!("{} {}", seed.api.name, seed.version);
        let header = &seed.frame[..HEADER_BYTES];
        let decode = |noise: &[u8]| decode_frame(&[header, noise].concat());
        // Bytes after a body are tolerated, so a request without fields accepts any noise.
        let has_fields = seed.frame.len() > HEADER_BYTES;
        let mut refused = 0;
        for _ in 0..100 {
            let length = random.size_below(200);
            let noise = random.bytes(length);
            refused += usize::from(decode(&noise).is_err());
            // Here every varint is too long, and every other length is below -1.
            let invalid = Vec::from_iter(noise.iter().map(|byte| (byte | 0x80).min(0xfe)));
            assert_eq!(decode(&invalid).is_err(), has_fields, "{name}: {invalid:?}");
        }
        // Noise can begin with a valid request by chance.
        let expected = if has_fields { 98..=100 } else { 0..=0 };
        assert!(expected.contains(&refused), "{name}: {refused} refused");
    }
}

#[test]
fn damaged_batches_are_errors_or_whole() {
    let mut random = Random(SEED);
    for seed in seeds::batches() {
        records::read_and_validate(&seed);
        for _ in 0..test_scale::count(250, MUTATIONS_OF_A_BATCH) {
            let mut batch = seed.clone();
            damage(&mut batch, 0, &mut random);
            records::read_and_validate(&batch);
        }
    }
}

#[test]
fn every_api_has_frames_of_all_its_versions() {
    let shape = layout::SMALL;
    assert!(shape.elements > 1 && shape.unknown_tags > 0);
    let versions: usize = streamgauge_protocol::versions::APIS
        .iter()
        .map(|api| (api.max - api.min + 1) as usize)
        .sum();
    assert_eq!(seeds::frames().count(), versions);
}
