//! Debezium reads PostgreSQL into topics with three partitions. Jobs and ad hoc queries over them
//! must give the rows that PostgreSQL gives. `CHANGES_SEED` chooses other random changes.

use std::fs;
use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command};

use streamgauge_tests::broker::{Broker, free_port};
use streamgauge_tests::fetch::{debezium, debian};
use streamgauge_tests::process::{poll, run, run_with_input, spawn_logged};
use streamgauge_tests::random::Random;
use tempfile::TempDir;

use crate::{TIME_MAX, on, wait_for_description, wait_for_rows};

const PACKAGES: [&str; 2] = ["postgresql-15", "postgresql-client-15"];
const PROGRAMS: &str = "usr/lib/postgresql/15/bin";
const NOBODY: u32 = 65_534;

/// The topic prefixes of the connectors. The first has Debezium's defaults, and so skips truncates.
const CONNECTORS: [(&str, &str); 2] = [("plain", ""), ("all", "skipped.operations=none\n")];
const TABLES: [&str; 3] = ["orders", "documents", "visits"];

const SCHEMA: &str = "
    CREATE TABLE orders (id int PRIMARY KEY, shop text, amount numeric(9,2), status text,
        at timestamp, until date);
    CREATE TABLE documents (id int PRIMARY KEY, state text, body text, meta jsonb, blob bytea,
        ints int[], tags text[]);
    ALTER TABLE documents ALTER body SET STORAGE external, ALTER meta SET STORAGE external,
        ALTER blob SET STORAGE external, ALTER ints SET STORAGE external,
        ALTER tags SET STORAGE external;
    CREATE TABLE visits (page text, n int);
    ALTER TABLE visits REPLICA IDENTITY FULL;

    CREATE SEQUENCE ticks;
    CREATE FUNCTION tick() RETURNS timestamp
        RETURN timestamp '2026-01-01' + nextval('ticks') * interval '1 microsecond';
    CREATE FUNCTION json_value(meta jsonb, path text) RETURNS text RETURN meta ->> substr(path, 3);
    CREATE PROCEDURE add_document(new int, team text, size int) LANGUAGE sql AS $$
        INSERT INTO documents SELECT new, 'new', repeat('x', size),
            jsonb_build_object('team', team, 'rest', repeat('y', size)), repeat('z', size)::bytea,
            array_fill(size, ARRAY[600]), array_fill(team, ARRAY[300])
        ON CONFLICT DO NOTHING $$;

    INSERT INTO orders VALUES (1, 'amber', 10, 'paid', tick(), 'infinity'),
        (2, 'amber', 20, 'cancelled', tick(), '-infinity'),
        (3, 'birch', 5, 'new', tick(), '2026-05-01');
    CALL add_document(1, 'red', 6400); CALL add_document(2, 'red', 6400);
    CALL add_document(3, 'red', 6400);
    INSERT INTO visits VALUES ('a', 1), ('a', 1), ('b', 1);";

/// The key's schema changes, large values and a primary key stay or move, and equal rows differ.
const SCENARIOS: &str = "
    ALTER TABLE orders ALTER id TYPE bigint;
    UPDATE orders SET amount = 11 WHERE id = 1; DELETE FROM orders WHERE id = 3;
    UPDATE documents SET state = 'done' WHERE id < 3; UPDATE documents SET id = 50 WHERE id = 1;
    INSERT INTO visits VALUES ('b', 1);
    DELETE FROM visits WHERE ctid = (SELECT min(ctid) FROM visits WHERE page = 'a');";

/// Each reads one of the tables, in their order.
const QUERIES: [&str; 3] = [
    "SELECT shop, count(*) AS n, sum(amount) AS total, max_by(status, at) AS latest, \
     min(until) AS earliest, max(until) AS last, \
     count(*) FILTER (WHERE until > '2026-01-01') AS valid FROM orders GROUP BY shop",
    "SELECT json_value(meta, '$.team') AS team, tags[2] AS tag, count(*) AS n, \
     sum(char_length(body)) AS size, sum(ints[600]) AS ints, count(DISTINCT blob) AS blobs \
     FROM documents WHERE state <> 'hidden' AND body LIKE 'x%' \
     GROUP BY json_value(meta, '$.team'), tags[2]",
    "SELECT page, count(*) AS visits, sum(n) AS total FROM visits GROUP BY page",
];

#[test]
fn jobs_and_queries_give_the_rows_of_postgresql() {
    let (Some(mut java), Some(database)) = (debezium(), Postgres::start()) else {
        return;
    };
    let seed = std::env::var("CHANGES_SEED").map_or(1, |seed| seed.parse().unwrap());
    let mut broker = Broker::start("changes-postgres");
    database.execute(SCHEMA);
    for (prefix, _) in CONNECTORS {
        for (table, query) in TABLES.iter().zip(QUERIES) {
            let topic = format!("{prefix}.public.{table}");
            on(&broker, &format!("topic create {topic} -p 3"), "");
            let query = query.replace(&format!("FROM {table}"), &format!("FROM `{topic}`"));
            let job = format!(
                "topic: {prefix}_{table}\nfrom: {{ changelog: debezium, format: connect_json }}\n\
                 sql: |\n  {query}\n"
            );
            on(&broker, "apply -f -", &job);
        }
    }
    java.arg("org.apache.kafka.connect.cli.ConnectStandalone")
        .args(write_properties(&broker, database.port));
    let mut connect = spawn_logged(java, &broker.scratch_dir().join("connect.log"));
    compare(&broker, &database, &CONNECTORS);

    database.execute(SCENARIOS);
    compare(&broker, &database, &CONNECTORS);

    let mut random = Random::new(seed);
    database.execute(&random_changes(&mut random, 100, false));
    compare(&broker, &database, &CONNECTORS);

    broker.kill_and_restart();
    database.execute(&random_changes(&mut random, 1_000, true));
    compare(&broker, &database, &CONNECTORS[1..]);
    connect.kill().unwrap();
    connect.wait().unwrap();
}

fn compare(broker: &Broker, database: &Postgres, connectors: &[(&str, &str)]) {
    for (table, query) in TABLES.iter().zip(QUERIES) {
        let own = query.replace(
            "max_by(status, at)",
            "(array_agg(status ORDER BY at DESC))[1]",
        );
        let expected = database.execute(&format!("SELECT row_to_json(q) FROM ({own}) q"));
        assert_ne!(expected, "", "{query}");
        for (prefix, _) in connectors {
            let job = format!("{prefix}_{table}");
            wait_for_rows(broker, &format!("SELECT * FROM {job}"), &expected);
            let is_quiet =
                |text: &str| !text.contains("matched no") && !text.contains("placeholder");
            wait_for_description(broker, &job, is_quiet);
            let script = format!(
                "CREATE TABLE {table} WITH ('topic' = '{prefix}.public.{table}', \
                 'format' = 'debezium-json'); {query}"
            );
            let warnings = wait_for_rows(broker, &script, &expected);
            assert!(is_quiet(&warnings), "{warnings}");
        }
    }
}

/// A changed primary key becomes a new one, from `first_id` on.
fn random_changes(random: &mut Random, first_id: u64, truncates: bool) -> String {
    let mut sql = String::from("BEGIN;");
    for step in 0..400 {
        let (id, n, moved) = (random.below(12), random.below(3), first_id + step);
        let word = random.one_of(&["amber", "birch", "cedar"]);
        let until = random.one_of(&["infinity", "-infinity", "2025-03-01", "2026-03-01"]);
        let state = random.one_of(&["new", "done", "hidden"]);
        let visit = format!("ctid = (SELECT min(ctid) FROM visits WHERE page = '{word}')");
        sql += &match random.below(16) {
            _ if truncates && step % 100 == 50 => {
                format!("TRUNCATE {};", TABLES[step as usize / 100 % 3])
            }
            0..=2 => format!(
                "INSERT INTO orders VALUES ({id}, '{word}', {step}.25, '{state}', tick(), \
                 '{until}') ON CONFLICT (id) DO UPDATE \
                 SET shop = '{word}', status = '{state}', at = tick();"
            ),
            3 => format!("DELETE FROM orders WHERE id = {id};"),
            4 => format!("UPDATE orders SET id = {moved} WHERE id = {id};"),
            5 | 6 => format!("CALL add_document({id}, '{word}', {});", 2_500 + step),
            7 => format!("UPDATE documents SET state = '{state}' WHERE id % 4 = {n};"),
            8 => format!("UPDATE documents SET body = body || 'x' WHERE id = {id};"),
            9 if n == 0 => format!("UPDATE documents SET id = {moved} WHERE id = {id};"),
            9 => format!("DELETE FROM documents WHERE id = {id};"),
            10..=12 => format!("INSERT INTO visits VALUES ('{word}', {n});"),
            13 => format!("UPDATE visits SET n = {n} WHERE {visit};"),
            14 => format!("DELETE FROM visits WHERE {visit};"),
            _ => "COMMIT; BEGIN;".to_owned(),
        };
    }
    sql + "INSERT INTO orders VALUES (-nextval('ticks'), 'last', 1, 'new', tick(), NULL);
           CALL add_document(-nextval('ticks')::int, 'last', 9);
           INSERT INTO visits VALUES ('last', 1); COMMIT;"
}

/// The files of Connect's worker and of its connectors.
fn write_properties(broker: &Broker, port: u16) -> Vec<PathBuf> {
    let converter = "org.apache.kafka.connect.json.JsonConverter";
    let worker = format!(
        "bootstrap.servers={}\nkey.converter={converter}\nvalue.converter={converter}\n\
         offset.storage.file.filename={}\nlisteners=http://127.0.0.1:{}\n\
         plugin.discovery=service_load\n",
        broker.bootstrap(),
        broker.scratch_dir().join("offsets").display(),
        free_port()
    );
    let connectors = CONNECTORS.map(|(name, settings)| {
        format!(
            "name={name}\nconnector.class=io.debezium.connector.postgresql.PostgresConnector\n\
             plugin.name=pgoutput\nslot.name={name}\npublication.name=of_{name}\n\
             topic.prefix={name}\ndatabase.hostname=127.0.0.1\ndatabase.port={port}\n\
             database.user=postgres\ndatabase.dbname=postgres\n{settings}"
        )
    });
    let texts = std::iter::once(worker).chain(connectors).enumerate();
    Vec::from_iter(texts.map(|(at, text)| {
        let file = broker.scratch_dir().join(format!("{at}.properties"));
        fs::write(&file, text).unwrap();
        file
    }))
}

struct Postgres {
    directory: TempDir,
    port: u16,
    server: Child,
}

impl Postgres {
    /// PostgreSQL does not run as root, so it gets a copy of its files for the user `nobody`.
    fn start() -> Option<Postgres> {
        let (directory, port) = (TempDir::new().unwrap(), free_port());
        let (path, is_root) = (directory.path(), rustix::process::geteuid().is_root());
        for package in PACKAGES {
            let mut copy = Command::new("cp");
            copy.arg("-R").arg(debian(package)?.join("usr")).arg(path);
            run(copy, TIME_MAX).expect_success("copying PostgreSQL");
        }
        let program = |name: &str| {
            let mut command = Command::new(path.join(PROGRAMS).join(name));
            command.current_dir(path).args(["-D", "data"]);
            if is_root {
                chown(path, Some(NOBODY), Some(NOBODY)).unwrap();
                command.uid(NOBODY).gid(NOBODY);
            }
            command
        };
        let (mut initdb, mut server) = (program("initdb"), program("postgres"));
        initdb.args("-U postgres -A trust -E UTF8 --locale C --no-sync".split(' '));
        run(initdb, TIME_MAX).expect_success("initdb");
        server.args(["-h", "127.0.0.1", "-p", &port.to_string(), "-k", ""]);
        server.args("-c wal_level=logical -c fsync=off -c jit=off".split(' '));
        let log = path.join("log");
        let server = spawn_logged(server, &log);
        let database = Postgres {
            directory,
            port,
            server,
        };
        let answers = || run(database.psql(), TIME_MAX).status.success();
        let started = poll(TIME_MAX, || answers().then_some(()));
        assert!(started.is_some(), "{}", fs::read_to_string(log).unwrap());
        Some(database)
    }

    fn psql(&self) -> Command {
        let mut psql = Command::new(self.directory.path().join(PROGRAMS).join("psql"));
        psql.args("-XqAt -v ON_ERROR_STOP=1 -U postgres -h 127.0.0.1 -p".split(' '));
        psql.arg(self.port.to_string());
        psql
    }

    fn execute(&self, sql: &str) -> String {
        run_with_input(self.psql(), sql.as_bytes(), TIME_MAX).expect_success("psql")
    }
}

impl Drop for Postgres {
    /// SIGQUIT also ends the server's children.
    fn drop(&mut self) {
        let pid = rustix::process::Pid::from_child(&self.server);
        let _ = rustix::process::kill_process(pid, rustix::process::Signal::QUIT);
        let _ = self.server.wait();
    }
}
