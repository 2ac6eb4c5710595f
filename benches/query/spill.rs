//! Measures a GROUP BY that spills against the same query in memory. Each record has its own group.

use std::fs;

use streamgauge_benches::server::{Peer, Server, settle};
use streamgauge_benches::table::{cell, spread};

use super::{children_cpu_seconds, command};

const SQL: &str =
    "SELECT trace, sum(ms) AS total FROM spans GROUP BY trace ORDER BY total DESC, trace LIMIT 10";
const RATIO_MAX: f64 = 2.0;
/// The web UI's limit of 64 MiB for two million groups.
const GROUPS_PER_MIB: usize = 31_250;
const AMPLE_MIB: usize = 4_096;

pub fn measure(records: usize, repeats: usize) {
    let server = Server::start(Peer::Streamgauge).expect("STREAMGAUGE_BIN names a broker");
    let path = server.data_dir().with_file_name("spans.json");
    fs::write(&path, String::from_iter((0..records).map(span))).expect("a file can be written");
    command(&server, &["topic", "create", "spans"]);
    let path = path.to_str().expect("a path in UTF-8");
    command(&server, &["produce", "spans", path]);
    settle();
    let limited_mib = records.div_ceil(GROUPS_PER_MIB);
    let (mut seconds, mut ratios, mut reads) = ([vec![], vec![]], vec![], vec![]);
    for _ in 0..repeats {
        let [ample, limited] = [AMPLE_MIB, limited_mib].map(|mib| query(&server, mib));
        assert_eq!(ample.rows, limited.rows, "spilling has changed the result");
        seconds[0].push(ample.seconds);
        seconds[1].push(limited.seconds);
        ratios.push(limited.seconds / ample.seconds);
        reads.push((limited.reads - ample.reads) * 20.0 / records as f64);
    }
    let [ample, limited] = seconds;
    let cells = [ample, limited, ratios, reads].map(|it| cell(spread(&it)));
    println!(
        "\n| groups | in memory, CPU s | in {limited_mib} MiB | ratio, at most {RATIO_MAX} \
         | reads for 20 groups |\n|---|---|---|---|---|\n| {records} | {} |",
        cells.join(" | ")
    );
}

fn span(number: usize) -> String {
    let trace = (number as u128 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835);
    let (service, ms) = (number % 50, number * 7_919 % 10_007);
    format!(
        "{{\"trace\":\"{trace:032x}\",\"service\":\"service-{service}\",\"route\":\"/v1/orders\",\
         \"method\":\"GET\",\"status\":200,\"region\":\"eu-west-1\",\"ms\":{ms}}}\n"
    )
}

struct Outcome {
    rows: String,
    seconds: f64,
    reads: f64,
}

fn query(server: &Server, memory_mib: usize) -> Outcome {
    let seconds = || children_cpu_seconds() + server.cpu_seconds();
    let before = (seconds(), read_calls());
    let memory = memory_mib.to_string();
    Outcome {
        rows: command(server, &["sql", "--max-memory", &memory, SQL]),
        seconds: seconds() - before.0,
        reads: read_calls() - before.1,
    }
}

/// The read system calls of this process, and of its children that have ended.
fn read_calls() -> f64 {
    let io = fs::read_to_string("/proc/self/io").expect("the kernel accounts for I/O");
    let count = io.lines().find_map(|line| line.strip_prefix("syscr: "));
    count.and_then(|it| it.parse().ok()).expect("a count")
}
