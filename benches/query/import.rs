//! Compares `streamgauge import` with DuckDB's conversion of the same CSV to JSON on one thread, at
//! two sizes.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::process::Command;

use streamgauge_benches::server::{Peer, Server};
use streamgauge_benches::table::{cell, record, spread};
use streamgauge_physical_plan::plan::timestamp_text;
use streamgauge_tests::broker::streamgauge;
use streamgauge_tests::process::run;

use crate::TIME_MAX;

/// Takes a file and a command. Prints the command's CPU seconds and peak MB, and DuckDB's seconds.
const BOTH: &str = "
import resource, subprocess, sys, time
subprocess.run(sys.argv[2:], check=True, stdout=sys.stderr)
used = resource.getrusage(resource.RUSAGE_CHILDREN)
import duckdb
duckdb.sql('SET threads = 1; SET enable_progress_bar = false')
started = time.process_time()
duckdb.sql(f\"COPY (FROM read_csv('{sys.argv[1]}')) TO '{sys.argv[1]}.json'\")
print([used.ru_utime + used.ru_stime, used.ru_maxrss / 1000, time.process_time() - started])
";

pub fn measure(python: &Path, rows_max: i64, repeats: usize) {
    let server = Server::start(Peer::Streamgauge).expect("a broker");
    println!("| rows | command, CPU s | broker | DuckDB | both against DuckDB | command, MB |");
    println!("|---|---|---|---|---|---|");
    let path = server.data_dir().with_file_name("orders.csv");
    for rows in [rows_max / 10, rows_max] {
        write_orders(&path, rows).expect("the file can be written");
        let rounds = Vec::from_iter((0..repeats).map(|round| {
            let (mut both, before) = (Command::new(python), server.cpu_seconds());
            both.args(["-c", BOTH])
                .arg(&path)
                .arg(streamgauge().get_program());
            both.args(["import", &format!("orders-{rows}-{round}")])
                .arg(&path);
            both.args(["-b", &server.address().to_string()]);
            let figures = run(both, TIME_MAX).expect_success("import");
            let [command, memory, duckdb]: [f64; 3] = serde_json::from_str(&figures).expect("JSON");
            let broker = server.cpu_seconds() - before;
            if rows == rows_max {
                record("import", "streamgauge", command + broker);
                record("import", "DuckDB", duckdb);
            }
            [command, broker, duckdb, (command + broker) / duckdb, memory]
        }));
        let cells = (0..5).map(|at| cell(spread(&Vec::from_iter(rounds.iter().map(|it| it[at])))));
        println!("| {rows} | {} |", Vec::from_iter(cells).join(" | "));
    }
}

fn write_orders(path: &Path, rows: i64) -> io::Result<()> {
    let mut file = BufWriter::new(File::create(path)?);
    writeln!(file, "time,id,shop,country,amount,items,paid,note")?;
    for id in 0..rows {
        let time = timestamp_text(1_700_000_000_000 + id * 1000)[..19].replace('T', " ");
        let (shop, country) = (id % 997, ["DE", "FR", "US"][id as usize % 3]);
        let (amount, items, paid) = ((id * 7919 % 100_000) as f64 / 100.0, id % 7, id % 9 > 0);
        let note = if id % 10 == 0 {
            "\"gift, wrapped\""
        } else {
            "standard delivery"
        };
        writeln!(
            file,
            "{time},{id},shop-{shop},{country},{amount:.2},{items},{paid},{note}"
        )?;
    }
    file.flush()
}
