import java.io.*;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.atomic.*;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.*;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.*;

/**
 * The clients of the benchmark. One process runs all loads, so that it is equally warm for both
 * brokers. Each line of input is {@code BOOTSTRAP LOAD ARGUMENT...}, and the answers are:
 *
 * <pre>
 * figure VALUE NAME   a result
 * begin               the brokers' CPU time counts from here; waits for a line of input
 * end RECORDS         and until here, for that many records; waits too
 * kill ID             asks for kill -9 of a broker; waits too
 * done                the load has ended
 * </pre>
 */
public class Load {
    static final String STATE_TOPIC = "__share_group_state";
    static final int RECORD_BYTES = 100;
    /** The default of share.partition.max.record.locks. */
    static final int LOCKS = 2_000;
    static final Duration POLL = Duration.ofMillis(100);
    static final Duration PATIENCE = Duration.ofMinutes(5);
    static final BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
    static int names;

    final String bootstrap;
    final Admin admin;
    final String group = "share-" + ProcessHandle.current().pid() + "-" + names++;
    final List<Thread> members = new ArrayList<>();
    final CountDownLatch started = new CountDownLatch(1);
    volatile boolean stopped;

    interface Work {
        void on(int number, ShareConsumer<byte[], byte[]> member, ConsumerRecords<byte[], byte[]> records)
                throws Exception;
    }

    Load(String bootstrap) {
        this.bootstrap = bootstrap;
        admin = Admin.create(Map.of("bootstrap.servers", bootstrap));
    }

    public static void main(String[] arguments) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
        for (String line; (line = input.readLine()) != null; ) {
            String[] words = line.split(" ");
            int[] numbers = Arrays.stream(words).skip(2).mapToInt(Integer::parseInt).toArray();
            var load = new Load(words[0]);
            switch (words[1]) {
                case "fill" -> load.fill(load.topic("backlog", Map.of()), numbers[0] + 2 * LOCKS);
                case "backlog" -> load.backlog(numbers[0], numbers[1], numbers[2]);
                case "latency" -> load.latency(numbers[0], numbers[1], false);
                case "latency-synced" -> load.latency(numbers[0], numbers[1], true);
                case "slow" -> load.slow(numbers[0]);
                case "kill-leader" -> load.kill(true);
                case "kill-coordinator" -> load.kill(false);
                default -> throw new IllegalArgumentException("no such load: " + line);
            }
            load.admin.close();
            System.out.println("done");
        }
    }

    /** A new group reads the topic that {@code fill} has written, and accepts implicitly. */
    void backlog(int count, int perPoll, int records) throws Exception {
        var delivered = new Offsets();
        join("backlog", count, perPoll, "implicit", (number, member, batch) -> delivered.add(batch));
        long stateBytes = stateBytes();
        ask("begin");
        long begun = System.nanoTime();
        started.countDown();
        until("the backlog is read", () -> delivered.count() >= records);
        int read = delivered.count();
        double seconds = (System.nanoTime() - begun) / 1e9;
        ask("end " + read);
        // A member that closes releases its last records, which the others then get again.
        if (delivered.repeats() > 0) throw new IllegalStateException(delivered.repeats() + " records came again");
        stop();
        figure("records/s", read / seconds);
        figure("bytes of state per record", (stateBytes() - stateBytes) / (double) delivered.count());
    }

    /** Each record is acknowledged and committed alone. Its value has its scheduled send time. */
    void latency(int rate, int seconds, boolean synced) throws Exception {
        var flush = Map.of("flush.messages", "1");
        String topic = topic(group, synced ? flush : Map.of());
        var deliveries = new ConcurrentLinkedQueue<Long>();
        var commits = new ConcurrentLinkedQueue<Long>();
        join(topic, 8, 1, "explicit", (number, member, records) -> {
            for (var record : records) {
                long received = System.nanoTime();
                member.acknowledge(record);
                if (!commit(member)) throw new IllegalStateException("a commit has failed");
                deliveries.add(received - ByteBuffer.wrap(record.value()).getLong());
                commits.add(System.nanoTime() - received);
            }
        });
        started.countDown();
        if (synced) configure(ConfigResource.Type.TOPIC, STATE_TOPIC, AlterConfigOp.OpType.SET, flush);
        // The first second opens connections and sessions, and does not count.
        int total = rate * (seconds + 1);
        try (var producer = producer(0)) {
            producer.partitionsFor(topic);
            long begun = System.nanoTime();
            for (long index = 0; index < total; index++) {
                long due = begun + index * 1_000_000_000 / rate;
                while (System.nanoTime() < due) LockSupport.parkNanos(due - System.nanoTime());
                producer.send(new ProducerRecord<>(topic, ByteBuffer.allocate(RECORD_BYTES).putLong(due).array()));
            }
        }
        until("all records are committed", () -> commits.size() >= total);
        stop();
        if (synced) configure(ConfigResource.Type.TOPIC, STATE_TOPIC, AlterConfigOp.OpType.DELETE, flush);
        percentiles("commit", commits.stream().skip(rate).sorted().toList());
        percentiles("produce to delivery", deliveries.stream().skip(rate).sorted().toList());
    }

    /** 200 members work 50 ms on each record, and release one record in a hundred once. */
    void slow(int seconds) throws Exception {
        int count = 200, rampSeconds = 2;
        String topic = topic(group, Map.of());
        fill(topic, count * 20 * (seconds + rampSeconds) + 2 * LOCKS);
        var worked = new AtomicIntegerArray(count);
        join(topic, count, 5, "explicit", (number, member, records) -> {
            for (var record : records) {
                Thread.sleep(50);
                boolean again = record.offset() % 100 == 0 && record.deliveryCount().get() == 1;
                member.acknowledge(record, again ? AcknowledgeType.RELEASE : AcknowledgeType.ACCEPT);
                worked.incrementAndGet(number);
            }
        });
        started.countDown();
        Thread.sleep(rampSeconds * 1000L);
        for (int number = 0; number < count; number++) worked.set(number, 0);
        long begun = System.nanoTime();
        Thread.sleep(seconds * 1000L);
        var shares = new IntSummaryStatistics();
        for (int number = 0; number < count; number++) shares.accept(worked.get(number));
        figure("records/s of 4,000", shares.getSum() / ((System.nanoTime() - begun) / 1e9));
        figure("least busy member, % of the mean", 100 * shares.getMin() / shares.getAverage());
        figure("busiest member, % of the mean", 100 * shares.getMax() / shares.getAverage());
        stop();
    }

    /** Four members commit ten records every 20 ms, while one broker is killed. */
    void kill(boolean ofLeader) throws Exception {
        String topic = topicApartFromCoordinator();
        fill(topic, 50 * LOCKS);
        var delivered = new Offsets();
        var accepted = new Offsets();
        var afterAcceptance = new AtomicInteger();
        var confirmations = new ConcurrentLinkedQueue<Long>();
        join(topic, 4, 10, "explicit", (number, member, records) -> {
            delivered.add(records);
            afterAcceptance.addAndGet(accepted.countOf(records));
            Thread.sleep(20);
            records.forEach(member::acknowledge);
            if (!commit(member)) return;
            accepted.add(records);
            confirmations.add(System.nanoTime());
        });
        started.countDown();
        until("records are accepted", () -> accepted.count() >= LOCKS);
        int victim = leader(ofLeader ? topic : STATE_TOPIC);
        long killed = System.nanoTime();
        ask("kill " + victim);
        // Records that stay locked would stop the partition only when they fill its window.
        int enough = accepted.count() + 2 * LOCKS;
        until("records are accepted again", () -> accepted.count() >= enough);
        stop();
        long pause = 0, last = killed;
        for (long time : confirmations.stream().filter(it -> it > killed).sorted().toList()) {
            pause = Math.max(pause, time - last);
            last = time;
        }
        figure("longest pause, s", pause / 1e9);
        figure("records that came again", delivered.repeats());
        figure("accepted records that came again", afterAcceptance.get());
    }

    /** With several brokers, one kill must not hit both the leader and the share coordinator. */
    String topicApartFromCoordinator() throws Exception {
        // The first group creates the state topic.
        String topic = topic(group, Map.of());
        admin.alterShareGroupOffsets(group + "-first", Map.of(new TopicPartition(topic, 0), 0L)).all().get();
        for (int attempt = 0; brokers().size() > 1 && leader(topic) == leader(STATE_TOPIC); attempt++) {
            if (attempt == 30) throw new IllegalStateException("one broker leads every new topic");
            topic = topic(group + "-" + attempt, Map.of());
        }
        return topic;
    }

    /** Starts members, and waits until all have the partition. They work once {@code started} opens. */
    void join(String topic, int count, int perPoll, String mode, Work work) throws Exception {
        configure(ConfigResource.Type.GROUP, group, AlterConfigOp.OpType.SET,
                Map.of("share.auto.offset.reset", "earliest"));
        // For each poll, Kafka reads the headers of all batches within this limit, 50 MiB by default.
        String fetchBytes = System.getenv().getOrDefault("BENCH_FETCH_BYTES", "131072");
        Map<String, Object> settings = Map.of("bootstrap.servers", bootstrap, "group.id", group,
                "share.acknowledgement.mode", mode, "share.acquire.mode", "record_limit",
                "max.poll.records", perPoll, "fetch.max.bytes", fetchBytes, "enable.metrics.push", false);
        for (int index = 0; index < count; index++) {
            int number = index;
            members.add(new Thread(() -> {
                var bytes = new ByteArrayDeserializer();
                try (var member = new KafkaShareConsumer<>(settings, bytes, bytes)) {
                    member.subscribe(List.of(topic));
                    while (!stopped) {
                        var records = member.poll(POLL);
                        if (records.isEmpty()) continue;
                        started.await();
                        work.on(number, member, records);
                    }
                } catch (Exception error) {
                    throw new IllegalStateException(error);
                }
            }));
        }
        members.forEach(Thread::start);
        until("all members have the partition", () -> {
            Thread.sleep(100);
            var described = admin.describeShareGroups(List.of(group)).all().get().get(group).members();
            return described.stream().filter(it -> !it.assignment().topicPartitions().isEmpty()).count() == count;
        });
    }

    void stop() throws Exception {
        stopped = true;
        for (var member : members) member.join();
    }

    /** Whether the broker has confirmed the acknowledgements. */
    static boolean commit(ShareConsumer<byte[], byte[]> member) {
        var outcomes = member.commitSync().values();
        return !outcomes.isEmpty() && outcomes.stream().allMatch(Optional::isEmpty);
    }

    /** Creates a topic with one partition, and a replica on every broker. */
    String topic(String name, Map<String, String> configs) throws Exception {
        admin.createTopics(List.of(new NewTopic(name, 1, (short) brokers().size()).configs(configs))).all().get();
        var end = Map.of(new TopicPartition(name, 0), OffsetSpec.latest());
        until(name + " has a leader", () -> admin.listOffsets(end).all().get() != null);
        return name;
    }

    void fill(String topic, int records) throws Exception {
        var value = new byte[RECORD_BYTES];
        new Random(1).nextBytes(value);
        try (var producer = producer(100)) {
            for (int index = 0; index < records; index++) producer.send(new ProducerRecord<>(topic, value));
        }
        var partition = new TopicPartition(topic, 0);
        long end = admin.listOffsets(Map.of(partition, OffsetSpec.latest())).all().get().get(partition).offset();
        if (end != records) throw new IllegalStateException(topic + " has " + end + " of " + records + " records");
    }

    Producer<byte[], byte[]> producer(int lingerMs) {
        Map<String, Object> settings = Map.of("bootstrap.servers", bootstrap, "linger.ms", lingerMs);
        return new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
    }

    void configure(ConfigResource.Type type, String name, AlterConfigOp.OpType how, Map<String, String> configs)
            throws Exception {
        var changes = new ArrayList<AlterConfigOp>();
        configs.forEach((key, value) -> changes.add(new AlterConfigOp(new ConfigEntry(key, value), how)));
        admin.incrementalAlterConfigs(Map.of(new ConfigResource(type, name), changes)).all().get();
    }

    List<Integer> brokers() throws Exception {
        return admin.describeCluster().nodes().get().stream().map(Node::id).toList();
    }

    int leader(String topic) throws Exception {
        return admin.describeTopics(List.of(topic)).allTopicNames().get().get(topic).partitions().get(0).leader().id();
    }

    /** The size of the largest replica of the state topic, which has one partition. */
    long stateBytes() throws Exception {
        var state = new TopicPartition(STATE_TOPIC, 0);
        return admin.describeLogDirs(brokers()).allDescriptions().get().values().stream()
                .flatMap(directories -> directories.values().stream())
                .map(directory -> directory.replicaInfos().get(state))
                .filter(Objects::nonNull).mapToLong(ReplicaInfo::size).max().orElseThrow();
    }

    static void until(String what, Callable<Boolean> holds) throws Exception {
        long deadline = System.nanoTime() + PATIENCE.toNanos();
        Exception last = null;
        while (System.nanoTime() < deadline) {
            try {
                if (holds.call()) return;
            } catch (ExecutionException notYet) {
                last = notYet;
            }
            Thread.sleep(5);
        }
        throw new IllegalStateException("not in time: " + what, last);
    }

    static void ask(String request) throws IOException {
        System.out.println(request);
        input.readLine();
    }

    static void percentiles(String name, List<Long> sortedNanos) {
        for (int percent : new int[] {50, 99}) {
            figure(name + ", p" + percent + " ms", sortedNanos.get(sortedNanos.size() * percent / 100) / 1e6);
        }
    }

    static void figure(String name, double value) {
        System.out.println("figure " + value + " " + name);
    }

    /** A set of offsets that counts how often one was added again. */
    static class Offsets {
        private final BitSet offsets = new BitSet();
        private int count, repeats;

        synchronized void add(ConsumerRecords<?, ?> records) {
            int known = countOf(records);
            repeats += known;
            count += records.count() - known;
            records.forEach(record -> offsets.set((int) record.offset()));
        }

        synchronized int countOf(ConsumerRecords<?, ?> records) {
            int known = 0;
            for (var record : records) known += offsets.get((int) record.offset()) ? 1 : 0;
            return known;
        }

        synchronized int count() {
            return count;
        }

        synchronized int repeats() {
            return repeats;
        }
    }
}
