import static org.apache.kafka.clients.consumer.AcknowledgeType.*;

import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import java.util.function.Function;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.*;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.*;

/**
 * Scenarios with KafkaShareConsumer: {@code Scenarios.java BOOTSTRAP SCENARIO...}.
 *
 * <p>They run side by side, each with a topic and a group of its own name, and print what they
 * observe. Deliveries read {@code 0-4#1}: the offsets 0 to 4, each with a delivery count of 1.
 */
public class Scenarios {
    static final Duration PATIENCE = Duration.ofSeconds(45);
    static final Duration POLL = Duration.ofMillis(200);
    static final String EXPLICIT = "share.acknowledgement.mode=explicit";
    static final String LIMITED = "share.acquire.mode=record_limit";
    static final String LAST = "last";

    static String bootstrap;
    static Admin admin;

    final String name;
    final TopicPartition partition;
    final List<String> observations = new ArrayList<>();
    final Deque<AutoCloseable> clients = new ArrayDeque<>();
    final Producer<String, String> producer = producer();

    Scenarios(String name) {
        this.name = name;
        partition = new TopicPartition(name, 0);
    }

    public static void main(String[] arguments) throws Exception {
        bootstrap = arguments[0];
        admin = Admin.create(Map.of("bootstrap.servers", bootstrap));
        var threads = Executors.newFixedThreadPool(6);
        var results = new ArrayList<Future<Scenarios>>();
        for (String name : Arrays.copyOfRange(arguments, 1, arguments.length)) {
            results.add(threads.submit(() -> new Scenarios(name).run()));
        }
        for (var result : results) {
            var done = result.get();
            done.observations.forEach(line -> System.out.println(done.name + ": " + line));
        }
        System.exit(0);
    }

    Scenarios run() throws Exception {
        try {
            Scenarios.class.getDeclaredMethod(name).invoke(this);
        } catch (ReflectiveOperationException failure) {
            failure.printStackTrace();
            note("failed", failure.getCause());
        }
        for (var client : clients) client.close();
        return this;
    }

    void implicit() throws Exception {
        create();
        send(5);
        var member = member();
        note("first poll", next(member));
        note("lock in ms", member.acquisitionLockTimeoutMs());
        send(3);
        note("second poll", next(member));
        note("commit", commit(member));
        member.close();
        noteRest();
    }

    void explicit() throws Exception {
        create();
        send(5);
        var member = member(EXPLICIT);
        var records = next(member);
        note("first poll", records);
        var types = List.of(ACCEPT, RELEASE, REJECT, RELEASE, ACCEPT);
        records.forEach(record -> member.acknowledge(record, types.get((int) record.offset())));
        note("commit", commit(member));
        noteLag(2);
        note("released", take(member, 2, record -> ACCEPT));
        member.close();
        noteRest();
    }

    void deliveryLimit() throws Exception {
        create("share.delivery.count.limit=3");
        send(1);
        var member = member(EXPLICIT);
        note("always released", take(member, 3, record -> RELEASE));
        member.close();
        noteRest();
    }

    void deadLetters() throws Exception {
        deadLetters(false);
    }

    void deadLetterCopies() throws Exception {
        deadLetters(true);
    }

    void deadLetters(boolean copies) throws Exception {
        String queue = "dlq." + name;
        topic(queue, "errors.deadletterqueue.group.enable=true");
        create("share.delivery.count.limit=2", "errors.deadletterqueue.topic.name=" + queue,
                "errors.deadletterqueue.copy.record.enable=" + copies);
        for (String value : List.of("accepted", "rejected", "released")) {
            var record = new ProducerRecord<>(name, "key", value);
            record.headers().add("own", value.getBytes(StandardCharsets.UTF_8));
            producer.send(record);
        }
        producer.flush();
        var types = List.of(ACCEPT, REJECT, RELEASE);
        var member = member(EXPLICIT);
        note("delivered", take(member, 4, record -> types.get((int) record.offset())));
        member.close();
        var reader = consumer();
        reader.assign(List.of(new TopicPartition(queue, 0)));
        var letters = new ArrayList<String>();
        until("two dead letters", () -> {
            for (var letter : reader.poll(POLL)) {
                var headers = new TreeMap<String, String>();
                letter.headers().forEach(header ->
                        headers.put(header.key(), new String(header.value(), StandardCharsets.UTF_8)));
                letters.add(letter.key() + " " + letter.value() + " " + headers);
            }
            return letters.size() >= 2;
        });
        letters.stream().sorted().forEach(letter -> note("letter", letter));
        noteRest();
    }

    void renew() throws Exception {
        create("share.record.lock.duration.ms=4000");
        send(1);
        var holder = member(EXPLICIT);
        var held = next(holder);
        var other = member(EXPLICIT);
        var outcomes = new TreeSet<String>();
        var taken = new ArrayList<ConsumerRecord<String, String>>();
        long end = System.nanoTime() + Duration.ofSeconds(9).toNanos();
        while (System.nanoTime() < end && taken.isEmpty()) {
            holder.acknowledge(held.get(0), RENEW);
            outcomes.add(commit(holder));
            other.poll(POLL).forEach(taken::add);
            held = next(holder);
        }
        note("renewals for twice the lock's duration", outcomes);
        note("held", held);
        note("the other member got", taken);
        other.close();
        holder.acknowledge(held.get(0), ACCEPT);
        note("commit", commit(holder));
        holder.close();
        noteRest();
    }

    void renewDisabled() throws Exception {
        create("share.renew.acknowledge.enable=false");
        send(1);
        var member = member(EXPLICIT);
        member.acknowledge(next(member).get(0), RENEW);
        note("commit", commit(member));
    }

    void recordLimit() throws Exception {
        create();
        send(10);
        note("a member with a limit of 3", next(member(EXPLICIT, LIMITED, "max.poll.records=3")));
        note("another with 4", next(member(EXPLICIT, LIMITED, "max.poll.records=4")));
        note("another with 5", next(member(EXPLICIT, LIMITED, "max.poll.records=5")));
        send(10);
        note("one that takes whole batches", next(member(EXPLICIT, "max.poll.records=3")));
    }

    void lockLimit() throws Exception {
        create("share.partition.max.record.locks=100");
        for (int batch = 0; batch < 40; batch++) send(10);
        var holder = member(EXPLICIT, LIMITED, "max.poll.records=1");
        var held = next(holder);
        var other = member(EXPLICIT, LIMITED, "max.poll.records=10");
        note("while offset 0 is held", take(other, 99, record -> ACCEPT));
        noteLag(301);
        holder.acknowledge(held.get(0), ACCEPT);
        note("commit", commit(holder));
        note("afterwards", take(other, 300, record -> ACCEPT));
        noteLag(0);
    }

    void lockExpiry() throws Exception {
        create("share.record.lock.duration.ms=4000");
        send(2);
        var late = member(EXPLICIT);
        var held = next(late);
        var other = member(EXPLICIT);
        var again = next(other);
        note("after the lock", again);
        held.forEach(late::acknowledge);
        note("late commit", commit(late));
        again.forEach(other::acknowledge);
        note("the holder's commit", commit(other));
        late.close();
        other.close();
        noteRest();
    }

    void close() throws Exception {
        // The lock outlasts PATIENCE, so only closing can release the records in time.
        create("share.record.lock.duration.ms=60000");
        send(4);
        var member = member(EXPLICIT);
        member.acknowledge(next(member).get(1), ACCEPT);
        member.close();
        noteRest();
    }

    void readCommitted() throws Exception {
        transactions("read_committed", 4, 2);
    }

    void readUncommitted() throws Exception {
        transactions("read_uncommitted", 9, 0);
    }

    void transactions(String level, int whileOpen, int afterwards) throws Exception {
        create("share.isolation.level=" + level);
        var writer = producer("transactional.id=" + name);
        writer.initTransactions();
        for (String end : List.of("commit", "abort", "commit", "open")) {
            writer.beginTransaction();
            int count = end.equals("abort") ? 3 : 2;
            for (int index = 0; index < count; index++) writer.send(new ProducerRecord<>(name, end));
            writer.flush();
            if (end.equals("commit")) writer.commitTransaction();
            if (end.equals("abort")) writer.abortTransaction();
        }
        var member = member(EXPLICIT);
        note("while a transaction is open", take(member, whileOpen, record -> ACCEPT));
        writer.commitTransaction();
        note("after its commit", take(member, afterwards, record -> ACCEPT));
        until("the last marker", () -> offset(OffsetSpec.latest()) == 13);
        send(1);
        note("after the last marker", take(member, 1, record -> ACCEPT));
        noteLag(0);
    }

    void latest() throws Exception {
        topic(name);
        send(3);
        var member = member(EXPLICIT);
        // No API tells when Kafka has fixed the start offset, so records follow until one arrives.
        var records = new ArrayList<ConsumerRecord<String, String>>();
        until("a record", () -> {
            send(1);
            member.poll(POLL).forEach(records::add);
            return !records.isEmpty();
        });
        records.forEach(member::acknowledge);
        note("commit", commit(member));
        long end = offset(OffsetSpec.latest());
        records.addAll(take(member, (int) (end - records.get(0).offset()) - records.size(), any -> ACCEPT));
        note("earlier records", records.stream().filter(record -> record.offset() < 3).toList());
        member.close();
        // The group keeps its place while it has no member.
        send(2);
        noteLag(2);
        note("records from the time without members", take(member(EXPLICIT), 2, any -> ACCEPT).size());
    }

    void byDuration() throws Exception {
        topic(name, "retention.ms=-1");
        configure("share.auto.offset.reset=by_duration:PT1H");
        for (int minutes : new int[] {180, 120, 30, 10}) {
            long time = System.currentTimeMillis() - minutes * 60_000L;
            producer.send(new ProducerRecord<>(name, 0, time, null, "value"));
            producer.flush();
        }
        noteRest();
    }

    void newPartitions() throws Exception {
        create();
        send(1);
        var member = member(EXPLICIT);
        note("partition 0", take(member, 1, record -> ACCEPT));
        admin.createPartitions(Map.of(name, NewPartitions.increaseTo(2))).all().get();
        producer.send(new ProducerRecord<>(name, 1, null, "value"));
        producer.flush();
        var record = take(member, 1, any -> ACCEPT);
        note("partition " + record.get(0).partition(), record);
    }

    void deleteRecords() throws Exception {
        create();
        send(10);
        var member = member(EXPLICIT, LIMITED, "max.poll.records=2");
        note("before", take(member, 2, record -> ACCEPT));
        member.close();
        // The new log start is past the start offset, and in the middle of a batch.
        admin.deleteRecords(Map.of(partition, RecordsToDelete.beforeOffset(6))).all().get();
        noteRest();
    }

    void compaction() throws Exception {
        topic(name, "cleanup.policy=compact", "segment.ms=100", "min.cleanable.dirty.ratio=0");
        // A gap that stayed unfinished would fill this window, and stop the delivery.
        configure("share.auto.offset.reset=earliest", "share.partition.max.record.locks=100");
        for (int offset = 0; offset < 600; offset++) {
            boolean stays = offset == 5 || offset == 7 || offset == 320;
            producer.send(new ProducerRecord<>(name, stays ? "key " + offset : "key", "value"));
            if (offset % 50 == 49) producer.flush();
        }
        // Only a later record rolls the segment, which the cleaner waits for.
        Thread.sleep(300);
        producer.send(new ProducerRecord<>(name, "roll", "value"));
        producer.flush();
        var reader = consumer();
        reader.assign(List.of(partition));
        until("compaction", () -> {
            reader.seek(partition, 0);
            int count = 0;
            while (reader.position(partition) <= 600) count += reader.poll(POLL).count();
            return count == 5;
        });
        noteRest();
    }

    void tiered() throws Exception {
        topic(name, "remote.storage.enable=true", "local.retention.ms=1", "retention.ms=-1");
        configure("share.auto.offset.reset=earliest");
        for (int batch = 0; batch < 30; batch++) send(100);
        until("the local log is empty", () -> offset(OffsetSpec.earliestLocal()) == 3000);
        note("log start", offset(OffsetSpec.earliest()));
        var member = member(EXPLICIT);
        note("from the store", take(member, 3001, record ->
                record.offset() == 150 && record.deliveryCount().get() == 1 ? RELEASE : ACCEPT));
        member.close();
        noteRest();
    }

    void administration() throws Exception {
        create();
        send(10);
        var member = member(EXPLICIT, LIMITED, "max.poll.records=4", "client.id=worker");
        note("delivered", take(member, 4, record -> ACCEPT));
        noteLag(6);
        noteGroup();
        note("alter with a member", attempt(() -> alter(2)));
        note("delete offsets with a member", attempt(this::deleteOffsets));
        note("delete with a member", attempt(this::deleteGroup));
        member.close();
        until("an empty group", () -> describe().members().isEmpty());
        noteGroup();
        note("alter", attempt(() -> alter(2)));
        note("start offset", offsets().get(partition).startOffset());
        noteRest();
        until("an empty group", () -> describe().members().isEmpty());
        note("delete offsets", attempt(this::deleteOffsets));
        note("partitions", offsets().keySet());
        noteRest();
        until("an empty group", () -> describe().members().isEmpty());
        note("delete", attempt(this::deleteGroup));
        note("describe", attempt(this::describe));
    }

    void unknownGroup() throws Exception {
        topic(name);
        note("describe", attempt(this::describe));
        note("offsets", attempt(this::offsets));
        note("delete offsets", attempt(this::deleteOffsets));
        note("delete", attempt(this::deleteGroup));
        var missing = Map.of(new TopicPartition("missing", 0), 0L);
        note("alter an unknown topic",
                attempt(() -> admin.alterShareGroupOffsets(name, missing).all().get()));
        send(5);
        note("alter", attempt(() -> alter(3)));
        noteRest();
    }

    void consumersInShareGroup() throws Exception {
        create();
        send(1);
        next(member());
        for (String protocol : List.of("classic", "consumer")) {
            var consumer = consumer("group.id=" + name, "group.protocol=" + protocol);
            consumer.subscribe(List.of(name));
            note(protocol, attempt(() -> consumer.poll(PATIENCE).count()));
        }
        var offsets = Map.of(partition, new OffsetAndMetadata(1));
        note("commit offsets", attempt(() -> admin.alterConsumerGroupOffsets(name, offsets).all().get()));
        note("describe as a consumer group",
                attempt(() -> admin.describeConsumerGroups(List.of(name)).all().get()));
    }

    void shareInConsumerGroup() throws Exception {
        topic(name);
        send(1);
        var consumer = consumer("group.id=" + name);
        consumer.subscribe(List.of(name));
        until("a record", () -> !consumer.poll(POLL).isEmpty());
        note("join", attempt(() -> next(member())));
        note("describe", attempt(this::describe));
        note("alter", attempt(() -> alter(0)));
    }

    void badConfigs() throws Exception {
        for (String config : List.of(
                "share.auto.offset.reset=none", "share.auto.offset.reset=by_duration:1h",
                "share.isolation.level=serializable", "share.record.lock.duration.ms=999",
                "share.record.lock.duration.ms=60001", "share.delivery.count.limit=1",
                "share.delivery.count.limit=11", "share.partition.max.record.locks=99",
                "share.partition.max.record.locks=4001", "share.session.timeout.ms=1",
                "share.renew.acknowledge.enable=perhaps", "errors.deadletterqueue.topic.name=__own")) {
            note(config, attempt(() -> configure(config)));
        }
    }

    /** Notes all that is still to deliver. A further record marks its end, so no silence is timed. */
    void noteRest() throws Exception {
        var sent = producer.send(new ProducerRecord<>(name, 0, LAST, LAST));
        producer.flush();
        long last = sent.get().offset();
        var member = member(EXPLICIT);
        var rest = new ArrayList<ConsumerRecord<String, String>>();
        while (rest.stream().noneMatch(record -> record.offset() == last)) {
            rest.addAll(take(member, 1, record -> ACCEPT));
        }
        note("the rest, with a new last record", rest);
        noteLag(0);
        member.close();
    }

    /** Kafka stores some changes in the background, so this waits for the expected lag. */
    void noteLag(long expected) throws Exception {
        Callable<Long> lag = () -> offsets().get(partition).lag().orElseThrow();
        attempt(() -> until("the lag", () -> attempt(lag).equals("" + expected)));
        note("lag", attempt(lag));
    }

    void noteGroup() throws Exception {
        var group = describe();
        var members = group.members().stream()
                .map(member -> member.clientId() + " " + member.assignment().topicPartitions());
        note("described", group.groupState() + " " + members.toList());
        for (var listed : admin.listGroups(ListGroupsOptions.forShareGroups()).all().get()) {
            if (!listed.groupId().equals(name)) continue;
            note("listed", listed.type().get() + " " + listed.protocol() + " " + listed.groupState().get());
        }
    }

    void note(String what, Object observed) {
        observations.add(what + ": " + observed);
    }

    void note(String what, List<ConsumerRecord<String, String>> records) {
        var byCount = new TreeMap<Short, List<Long>>();
        for (var record : records) {
            byCount.computeIfAbsent(record.deliveryCount().get(), any -> new ArrayList<>()).add(record.offset());
        }
        var ranges = new StringJoiner(" ").setEmptyValue("nothing");
        byCount.forEach((count, offsets) -> {
            Collections.sort(offsets);
            for (int first = 0, last = 0; first < offsets.size(); first = ++last) {
                while (last + 1 < offsets.size() && offsets.get(last + 1) == offsets.get(last) + 1) last++;
                ranges.add(offsets.get(first) + (last > first ? "-" + offsets.get(last) : "") + "#" + count);
            }
        });
        note(what, ranges);
    }

    /** The records of the next poll that has any. */
    List<ConsumerRecord<String, String>> next(ShareConsumer<String, String> member) throws Exception {
        var records = new ArrayList<ConsumerRecord<String, String>>();
        until("records", () -> {
            member.poll(POLL).forEach(records::add);
            return !records.isEmpty();
        });
        return records;
    }

    /** Polls, acknowledges and commits until there have been at least that many deliveries. */
    List<ConsumerRecord<String, String>> take(ShareConsumer<String, String> member, int count,
            Function<ConsumerRecord<String, String>, AcknowledgeType> type) throws Exception {
        var all = new ArrayList<ConsumerRecord<String, String>>();
        while (all.size() < count) {
            for (var record : next(member)) {
                member.acknowledge(record, type.apply(record));
                all.add(record);
            }
            String outcome = commit(member);
            if (!outcome.equals("ok")) note("commit", outcome);
        }
        return all;
    }

    static String commit(ShareConsumer<String, String> member) {
        var outcomes = new TreeSet<String>();
        for (var error : member.commitSync(PATIENCE).values()) {
            outcomes.add(error.map(it -> it.getClass().getSimpleName()).orElse("ok"));
        }
        return String.join(" ", outcomes);
    }

    /** The result, or the class of the error. Messages may differ between brokers. */
    static String attempt(Callable<?> action) {
        try {
            return Objects.toString(action.call(), "ok");
        } catch (Exception error) {
            return (error instanceof ExecutionException ? error.getCause() : error).getClass().getSimpleName();
        }
    }

    static Void until(String what, Callable<Boolean> holds) throws Exception {
        long deadline = System.nanoTime() + PATIENCE.toNanos();
        while (!holds.call()) {
            if (System.nanoTime() > deadline) throw new TimeoutException("waited for " + what);
            Thread.sleep(50);
        }
        return null;
    }

    /** Creates the topic, and configures the group to read it from the start. */
    void create(String... groupConfigs) throws Exception {
        topic(name);
        configure("share.auto.offset.reset=earliest");
        if (groupConfigs.length > 0) configure(groupConfigs);
    }

    static void topic(String topic, String... configs) throws Exception {
        var wanted = new NewTopic(topic, Optional.of(1), Optional.empty()).configs(pairs(configs));
        admin.createTopics(List.of(wanted)).all().get();
        var first = Map.of(new TopicPartition(topic, 0), OffsetSpec.latest());
        until("a leader", () -> attempt(() -> admin.listOffsets(first).all().get().size()).equals("1"));
    }

    Void configure(String... configs) throws Exception {
        var changes = new ArrayList<AlterConfigOp>();
        pairs(configs).forEach((key, value) ->
                changes.add(new AlterConfigOp(new ConfigEntry(key, value), AlterConfigOp.OpType.SET)));
        var group = new ConfigResource(ConfigResource.Type.GROUP, name);
        return admin.incrementalAlterConfigs(Map.of(group, changes)).all().get();
    }

    /** Writes one batch. */
    void send(int count) {
        for (int index = 0; index < count; index++) producer.send(new ProducerRecord<>(name, 0, null, "value"));
        producer.flush();
    }

    long offset(OffsetSpec which) throws Exception {
        return admin.listOffsets(Map.of(partition, which)).all().get().get(partition).offset();
    }

    ShareGroupDescription describe() throws Exception {
        return admin.describeShareGroups(List.of(name)).all().get().get(name);
    }

    Map<TopicPartition, SharePartitionOffsetInfo> offsets() throws Exception {
        return admin.listShareGroupOffsets(Map.of(name, new ListShareGroupOffsetsSpec())).all().get().get(name);
    }

    Void alter(long offset) throws Exception {
        return admin.alterShareGroupOffsets(name, Map.of(partition, offset)).all().get();
    }

    Void deleteOffsets() throws Exception {
        return admin.deleteShareGroupOffsets(name, Set.of(name)).all().get();
    }

    Void deleteGroup() throws Exception {
        return admin.deleteShareGroups(List.of(name)).all().get();
    }

    ShareConsumer<String, String> member(String... settings) {
        var all = client(settings);
        all.put("group.id", name);
        var member = new KafkaShareConsumer<>(all, new StringDeserializer(), new StringDeserializer());
        clients.push(member);
        member.subscribe(List.of(name));
        return member;
    }

    Consumer<String, String> consumer(String... settings) {
        var all = client(settings);
        all.put("auto.offset.reset", "earliest");
        all.put("enable.auto.commit", false);
        var consumer = new KafkaConsumer<>(all, new StringDeserializer(), new StringDeserializer());
        clients.push(consumer);
        return consumer;
    }

    Producer<String, String> producer(String... settings) {
        var all = client(settings);
        // Only a flush ends a batch.
        all.put("linger.ms", 60_000);
        var writer = new KafkaProducer<>(all, new StringSerializer(), new StringSerializer());
        clients.push(writer);
        return writer;
    }

    static Map<String, Object> client(String... settings) {
        var all = new HashMap<String, Object>(pairs(settings));
        all.put("bootstrap.servers", bootstrap);
        return all;
    }

    static Map<String, String> pairs(String... settings) {
        var pairs = new HashMap<String, String>();
        for (String setting : settings) pairs.put(setting.split("=", 2)[0], setting.split("=", 2)[1]);
        return pairs;
    }
}
