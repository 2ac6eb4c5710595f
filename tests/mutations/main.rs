//! Runs the fuzz targets of `broker/fuzz` on valid inputs, and on mutations of them from a fixed
//! seed. With `FUZZ_CORPUS` set to a folder, the valid inputs are also written there.

mod seeds;
mod targets;

use std::fs;
use std::path::Path;

use streamgauge_tests::random::Random;

fn mutate(name: &str, target: fn(&[u8]), seeds: &[Vec<u8>]) {
    assert!(seeds.len() >= 5, "the inputs of {name} are missing");
    if let Some(corpus) = std::env::var_os("FUZZ_CORPUS") {
        let folder = Path::new(&corpus).join(name);
        fs::create_dir_all(&folder).unwrap();
        for (number, seed) in seeds.iter().enumerate() {
            fs::write(folder.join(format!("seed-{number}")), seed).unwrap();
        }
    }
    let mut random = Random::new(1);
    let mutations = (0..test_scale::count(200, 2_000)).map(|_| {
        let mut bytes = random.one_of(seeds).clone();
        for _ in 0..=random.below(2) {
            let at = random.below(bytes.len() as u64) as usize;
            let other = random.one_of(seeds);
            let piece = other.iter().skip(random.below(other.len() as u64) as usize);
            match random.below(4) {
                0 => bytes[at] = random.number() as u8,
                1 => bytes[at] = *random.one_of(other),
                2 => drop(bytes.splice(at..at, piece.take(random.below(20) as usize).copied())),
                _ => bytes.truncate(at + 1),
            }
        }
        bytes
    });
    for input in seeds.iter().cloned().chain(mutations) {
        let survived = std::panic::catch_unwind(|| target(&input)).is_ok();
        assert!(survived, "{name}: {}", input.escape_ascii());
    }
}

#[test]
fn no_declaration_causes_a_panic() {
    mutate("declaration", targets::declaration, &seeds::declarations());
}

#[test]
fn no_statement_causes_a_panic() {
    mutate("sql", targets::sql, &seeds::statements());
}

#[test]
fn no_record_causes_a_panic() {
    mutate("records", targets::records, &seeds::records());
}

#[test]
fn no_promql_query_causes_a_panic() {
    mutate("promql", targets::promql, &seeds::promql());
}
