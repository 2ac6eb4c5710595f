import java.util.*;
import java.util.concurrent.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.*;
import org.springframework.context.annotation.*;
import org.springframework.kafka.annotation.*;
import org.springframework.kafka.config.ShareKafkaListenerContainerFactory;
import org.springframework.kafka.core.DefaultShareConsumerFactory;
import org.springframework.kafka.listener.ContainerProperties.ShareAckMode;
import org.springframework.kafka.support.ShareAcknowledgment;

/**
 * Two share listeners of Spring Kafka on one topic: {@code Listeners.java BOOTSTRAP}. Prints the
 * deliveries of each by value and delivery count, once both groups have no lag.
 */
@EnableKafka
@Configuration(proxyBeanMethods = false)
public class Listeners {
    static final String TOPIC = "spring";
    static final Queue<String> deliveries = new ConcurrentLinkedQueue<>();
    static Map<String, Object> client;

    /** The container accepts a record, or rejects it if the listener throws. */
    @KafkaListener(topics = TOPIC, groupId = "container", containerFactory = "byContainer")
    public void container(ConsumerRecord<String, String> record) {
        note("container", record);
        if (record.value().equals("bad")) throw new IllegalArgumentException("meant to fail");
    }

    @KafkaListener(topics = TOPIC, groupId = "manual", containerFactory = "byListener", concurrency = "3")
    public void manual(ConsumerRecord<String, String> record, ShareAcknowledgment acknowledgment) {
        note("manual", record);
        if (record.value().equals("bad")) acknowledgment.reject();
        else if (record.value().equals("busy") && record.deliveryCount().get() < 3) acknowledgment.release();
        else acknowledgment.acknowledge();
    }

    static void note(String group, ConsumerRecord<String, String> record) {
        deliveries.add(group + ": " + record.value() + "#" + record.deliveryCount().get());
    }

    @Bean
    public ShareKafkaListenerContainerFactory<String, String> byContainer() {
        return factory(ShareAckMode.EXPLICIT);
    }

    @Bean
    public ShareKafkaListenerContainerFactory<String, String> byListener() {
        return factory(ShareAckMode.MANUAL);
    }

    static ShareKafkaListenerContainerFactory<String, String> factory(ShareAckMode mode) {
        var consumers = new DefaultShareConsumerFactory<>(client, StringDeserializer::new, StringDeserializer::new);
        var factory = new ShareKafkaListenerContainerFactory<>(consumers);
        factory.getContainerProperties().setShareAckMode(mode);
        return factory;
    }

    public static void main(String[] arguments) throws Exception {
        client = Map.of("bootstrap.servers", arguments[0]);
        var partition = new TopicPartition(TOPIC, 0);
        var groups = List.of("container", "manual");
        try (var admin = Admin.create(client);
                var producer = new KafkaProducer<>(client, new StringSerializer(), new StringSerializer())) {
            admin.createTopics(List.of(new NewTopic(TOPIC, 1, (short) 1))).all().get();
            for (String value : List.of("first", "bad", "busy", "last")) {
                producer.send(new ProducerRecord<>(TOPIC, value)).get();
            }
            for (String group : groups) admin.alterShareGroupOffsets(group, Map.of(partition, 0L)).all().get();
            try (var context = new AnnotationConfigApplicationContext(Listeners.class)) {
                for (String group : groups) {
                    var all = Map.of(group, new ListShareGroupOffsetsSpec());
                    while (true) {
                        var offsets = admin.listShareGroupOffsets(all).all().get().get(group).get(partition);
                        if (offsets != null && offsets.lag().equals(Optional.of(0L))) break;
                        Thread.sleep(100);
                    }
                }
            }
        }
        deliveries.stream().sorted().forEach(System.out::println);
    }
}
