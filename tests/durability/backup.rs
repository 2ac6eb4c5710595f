//! Runs the commands of docs/operations/backup.md on three brokers, between steps that write and
//! check records, committed offsets and a job's state.

use streamgauge_tests::guide::follow_with;

const PAGE: &str = include_str!("../../docs/operations/backup.md");

/// The job starts at `latest`, so only its state gives the expected sums, and no recomputation.
const BEFORE_BACKUP: &str = r#"
```sh
export STREAMGAUGE_BOOTSTRAP_SERVER=127.0.0.1:9091
start() {
  rm -f broker-$1.log
  streamgauge serve --node-id $1 --data-dir broker-$1 --listen 127.0.0.1:909$1 \
    --peers 1@127.0.0.1:9191,2@127.0.0.1:9192,3@127.0.0.1:9193 --set streamgauge.shards=1 \
    --set http.listeners=127.0.0.1:0 --set default.replication.factor=3 \
    --set offsets.topic.num.partitions=1 --set group.initial.rebalance.delay.ms=0 \
    >broker-$1.log 2>&1 &
  echo $! >broker-$1.pid
}
ready() { until [ "$(grep -ls listening broker-?.log | wc -l)" = 3 ]; do sleep 0.1; done; }
send() { printf '{"item":"nut","n":%s}\n' "$@" | streamgauge produce moves; }
bill() { streamgauge consume moves --group billing --from-beginning -n $1 --timeout 60s; }
total() { until streamgauge topic rows stock | grep -qw $1; do sleep 0.1; done; }
for n in 1 2 3; do start $n; done
ready
streamgauge topic create moves --partitions 1
send 7000
streamgauge apply -f - <<END
topic: stock
from: { topic: moves, start: latest }
group_by: [item]
aggregate: { n: sum(n) }
END
send 1 2
bill 2
total 3
```
"#;

const AFTER_BACKUP: &str = r#"
```sh
ready
send 10 20
bill 3
total 33
```
"#;

const AFTER_RESTORE: &str = r#"
```sh
ready
streamgauge group describe billing | tr -s ' '
send 100
echo records $(streamgauge consume moves --from-beginning -n 4 --timeout 60s | tr -dc '0-9\n')
```

```text
moves 0 2 3 1
records 7000 1 2 100
```

```sh
total 103
```
"#;

#[test]
fn a_restored_backup_has_its_records_committed_offsets_and_job_state() {
    let steps = [
        ("# Backups", BEFORE_BACKUP),
        ("## Restoring", AFTER_BACKUP),
        ("## Old copies", AFTER_RESTORE),
    ];
    for (place, _) in steps {
        assert_eq!(PAGE.matches(place).count(), 1, "{place}");
    }
    follow_with("operations/backup.md", &steps);
}
