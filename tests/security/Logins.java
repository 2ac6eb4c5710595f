// See clients.rs.

import java.nio.file.Path;
import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.*;

public class Logins {
    static final String PACKAGE = "org.apache.kafka.common.security.";

    public static void main(String[] ways) throws Exception {
        var partition = new TopicPartition("orders", 0);
        for (String way : ways) {
            var settings = settings(way.split(","));
            var write = new StringSerializer();
            var read = new StringDeserializer();
            try (var producer = new KafkaProducer<>(settings, write, write);
                    var consumer = new KafkaConsumer<>(settings, read, read)) {
                long offset = producer.send(new ProducerRecord<>("orders", way)).get().offset();
                consumer.assign(List.of(partition));
                consumer.seek(partition, offset);
                System.out.println(consumer.poll(Duration.ofMinutes(1)).iterator().next().value());
            }
        }
    }

    static Map<String, Object> settings(String[] way) {
        var settings = new HashMap<String, Object>(Map.of(
                "security.protocol", way[0], "bootstrap.servers", way[2], "fetch.max.wait.ms", 10,
                "ssl.truststore.type", "PEM", "ssl.truststore.location", "ca.pem"));
        if (way[1].isEmpty()) {
            settings.put("ssl.keystore.type", "PEM");
            settings.put("ssl.keystore.location", "client-alice.pem");
            return settings;
        }
        settings.put("sasl.mechanism", way[1]);
        if (way[1].equals("OAUTHBEARER")) {
            String url = "file:" + Path.of("token").toAbsolutePath();
            String classes = PACKAGE + "oauthbearer.OAuthBearerLogin";
            System.setProperty("org.apache.kafka.sasl.oauthbearer.allowed.urls", url);
            settings.put("sasl.oauthbearer.token.endpoint.url", url);
            settings.put("sasl.login.callback.handler.class", classes + "CallbackHandler");
            settings.put("sasl.jaas.config", classes + "Module required;");
        } else {
            String module = PACKAGE + (way[1].equals("PLAIN") ? "plain.Plain" : "scram.Scram");
            settings.put("sasl.jaas.config", "%sLoginModule required username=alice password=\"%s\";"
                    .formatted(module, System.getenv("PASSWORD")));
        }
        return settings;
    }
}
