//! Measures how the CPU time of joins and subqueries grows with ten times the rows. A cross product
//! or a subquery that is run for each row would take a hundred times as long.

use std::fs;

use serde_json::{Value, json};
use streamgauge_benches::server::{Peer, Server, settle};
use streamgauge_benches::table::{cell, spread};

use super::{children_cpu_seconds, command};

const LOANS: [usize; 2] = [30_000, 300_000];
const GROWTH_MAX: f64 = 15.0;
/// Each counts rows, and names columns without their topics.
const QUERIES: [(&str, &str); 6] = [
    (
        "four topics, listed in an order without keys",
        "SELECT count(*) AS n FROM books, readers, branches, loans
         WHERE loan_book = book AND loan_reader = reader AND home = branch AND town < 3",
    ),
    (
        "the key within each branch of an OR",
        "SELECT count(*) AS n FROM loans, books
         WHERE (loan_book = book AND pages < 200 AND days > 20)
            OR (loan_book = book AND pages > 400 AND days < 5)",
    ),
    (
        "a comparison with a correlated average",
        "SELECT count(*) AS n FROM loans l, books WHERE loan_book = book
         AND days > (SELECT avg(days) FROM loans WHERE loan_book = book)",
    ),
    (
        "EXISTS with an equality and an inequality",
        "SELECT count(*) AS n FROM loans l WHERE EXISTS
         (SELECT * FROM loans m WHERE m.loan_book = l.loan_book AND m.days > l.days)",
    ),
    (
        "NOT IN, and an uncorrelated total",
        "SELECT count(*) AS n FROM books WHERE pages > (SELECT avg(pages) FROM books)
         AND book NOT IN (SELECT loan_book FROM loans WHERE days = 1)",
    ),
    (
        "groups of an outer join",
        "SELECT count(*) AS n FROM (SELECT reader, count(days) AS late FROM readers
         LEFT JOIN loans ON loan_reader = reader AND days > 25 GROUP BY reader) WHERE late > 1",
    ),
];

pub fn measure(repeats: usize) {
    let [few, many] = LOANS.map(|loans| seconds(loans, repeats));
    println!(
        "\n| query | {} loans, CPU s | {} loans | growth, at most {GROWTH_MAX} |\n\
         |---|---|---|---|",
        LOANS[0], LOANS[1]
    );
    for (((name, _), few), many) in QUERIES.iter().zip(few).zip(many) {
        let (few, many) = (spread(&few), spread(&many));
        let growth = few.zip(many).map_or(0.0, |(few, many)| many.0 / few.0);
        println!("| {name} | {} | {} | {growth:.1} |", cell(few), cell(many));
    }
}

/// The CPU times of each query, with those of the broker.
fn seconds(loans: usize, repeats: usize) -> [Vec<f64>; QUERIES.len()] {
    let server = Server::start(Peer::Streamgauge).expect("STREAMGAUGE_BIN names a broker");
    let path = server.data_dir().with_file_name("library.json");
    for (topic, records) in library(loans) {
        let lines = String::from_iter(records.iter().map(|record| format!("{record}\n")));
        fs::write(&path, lines).expect("the records can be written");
        command(&server, &["topic", "create", topic]);
        command(
            &server,
            &["produce", topic, path.to_str().expect("a path in UTF-8")],
        );
    }
    settle();
    // The clock has steps of 10 ms, so each figure is the mean over equally many rows.
    let runs = LOANS[1] / loans;
    QUERIES.map(|(name, sql)| {
        let round = |_| {
            let before = children_cpu_seconds() + server.cpu_seconds();
            for _ in 0..runs {
                let row: Value = command(&server, &["sql", sql]).parse().expect("JSON");
                assert!(row["n"].as_u64() > Some(0), "{name} finds no rows");
            }
            (children_cpu_seconds() + server.cpu_seconds() - before) / runs as f64
        };
        (0..repeats).map(round).collect()
    })
}

/// All topics but `branches` grow with the loans.
fn library(loans: usize) -> [(&'static str, Vec<Value>); 4] {
    let (books, readers, branches) = (loans / 6, loans / 10, 20);
    let mixed = |number: usize, factor: usize| number * factor % 1_000_003;
    let branch = |at: usize| json!({ "branch": at, "town": at % 7 });
    let reader = |at: usize| json!({ "reader": at, "home": mixed(at, 7_919) % branches });
    let book = |at: usize| json!({ "book": at, "pages": 50 + mixed(at, 104_729) % 500 });
    let loan = |at: usize| {
        json!({
            "loan_book": mixed(at, 611_953) % books,
            "loan_reader": mixed(at, 350_377) % readers,
            "days": 1 + mixed(at, 224_737) % 30,
        })
    };
    [
        ("branches", (0..branches).map(branch).collect()),
        ("readers", (0..readers).map(reader).collect()),
        ("books", (0..books).map(book).collect()),
        ("loans", (0..loans).map(loan).collect()),
    ]
}
