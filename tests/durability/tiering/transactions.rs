//! Transactions whose records are in the store, and whose markers are on the disk.

use std::ops::Range;

use streamgauge_client::consumer::Aborted;
use streamgauge_protocol::batch::{BatchBuilder, BatchIter};
use streamgauge_protocol::messages::{
    EndTxnRequest, FindCoordinatorRequest, InitProducerIdRequest, InitProducerIdResponse,
};
use streamgauge_tests::broker::only_streamgauge;
use streamgauge_tests::process::poll;
use streamgauge_tests::requests::{self, text};

use super::{
    Client, EARLIEST_LOCAL, FIRST_MS, LATEST, SUM, Store, TIME_MAX, fetch_request, records, until,
};

/// The offset of the first marker. Before it are batches of 100 records.
const END: i64 = 2_500;

/// One transaction in the topic `events`.
struct Transaction {
    client: Client,
    id: &'static str,
    producer: InitProducerIdResponse,
    sequence: i32,
}

impl Transaction {
    fn begin(client: Client, id: &'static str) -> Transaction {
        let find = FindCoordinatorRequest::default().with_key(text(id));
        let find = find.with_key_type(1);
        let init = InitProducerIdRequest::default()
            .with_transactional_id(Some(text(id)))
            .with_transaction_timeout_ms(600_000);
        let mut wire = client.wire();
        let producer = poll(TIME_MAX, || {
            wire.ask(3, &find)?;
            wire.ask(4, &init).filter(|answer| answer.error_code == 0)
        });
        Transaction {
            client,
            id,
            producer: producer.expect("a producer id"),
            sequence: 0,
        }
    }

    fn write(&mut self, offsets: Range<i64>) {
        let (id, epoch) = (self.producer.producer_id.0, self.producer.producer_epoch);
        let batch = BatchBuilder::new().producer(id, epoch, self.sequence);
        self.sequence += (offsets.end - offsets.start) as i32;
        let batch = records(batch.transactional(), offsets, FIRST_MS);
        let request = requests::produce("events", 0, batch);
        let request = request.with_transactional_id(Some(text(self.id)));
        // From this version on, the request adds its partition to the transaction.
        until("a transactional write", || {
            let answer = self.client.wire().ask(12, &request).unwrap();
            answer.responses[0].partition_responses[0].error_code == 0
        });
    }

    fn end(self, commits: bool) {
        let end = EndTxnRequest::default()
            .with_transactional_id(text(self.id))
            .with_producer_id(self.producer.producer_id)
            .with_producer_epoch(self.producer.producer_epoch)
            .with_committed(commits);
        assert_eq!(self.client.wire().ask(5, &end).unwrap().error_code, 0);
    }
}

/// The base offsets of the batches that a `read_committed` consumer takes from an offset on.
fn committed_batches(client: Client, mut offset: i64) -> Vec<i64> {
    let mut bases = Vec::new();
    while offset < END {
        let request = fetch_request(&["events"], offset, 3_600_000).with_isolation_level(1);
        let mut answer = client.wire().ask(11, &request).unwrap();
        let data = answer.responses.remove(0).partitions.remove(0);
        assert_eq!(data.error_code, 0);
        let mut aborted = Aborted::new(data.aborted_transactions.unwrap());
        for batch in BatchIter::new(data.records.unwrap()) {
            let (header, _) = batch.unwrap();
            if !aborted.has(&header) && !header.is_control() {
                bases.push(header.base_offset);
            }
            offset = header.next_offset();
        }
    }
    bases
}

#[test]
fn aborted_records_are_left_out_on_both_sides_of_the_border() {
    if only_streamgauge("the folder store") {
        return;
    }
    let store = Store::new();
    let (mut broker, client) = store.broker("tiering-transactions", &[]);
    // The records are old and the markers new, so only the last segment stays.
    let create = "topic create events -c remote.storage.enable=true -c retention.ms=-1 \
                  -c local.retention.ms=3600000 -c segment.bytes=1048576";
    client.run(create, "");
    let [mut aborted, mut committed] = ["a", "c"].map(|id| Transaction::begin(client, id));
    for base in (0..END).step_by(100) {
        match base % 300 {
            0 => aborted.write(base..base + 100),
            100 => committed.write(base..base + 100),
            _ => client.write("events", base..base + 100),
        }
    }
    assert_eq!(store.objects(), 0, "an open transaction was uploaded");
    aborted.end(false);
    committed.end(true);
    until("sealed segments go", || {
        client.offset("events", EARLIEST_LOCAL) >= Some(1_500)
    });
    client.await_offset("events", LATEST, END + 2);
    broker.kill_and_restart();
    client.await_offset("events", LATEST, END + 2);
    let border = client.offset("events", EARLIEST_LOCAL).unwrap();
    assert!(border <= END, "the markers have left the disk");

    let visible = Vec::from_iter((0..END).step_by(100).filter(|base| base % 300 != 0));
    for from in [0, 350, border - 1, border] {
        let later = visible.iter().copied().filter(|base| base + 100 > from);
        assert_eq!(committed_batches(client, from), Vec::from_iter(later));
    }
    let sum: i64 = visible.iter().flat_map(|base| *base..base + 100).sum();
    let row = format!("{},{sum}", 100 * visible.len());
    assert_eq!(client.count_and_sum("events"), Ok(row));
    client.run("apply -f -", SUM);
    client.await_total(sum);
}
