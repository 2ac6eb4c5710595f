import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.Properties;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Sends each line "TOPIC PARTITION VALUE" of stdin, and prints its topic and partition once it
 * is acknowledged. The arguments are settings, as NAME=VALUE.
 */
public class Sender {
    public static void main(String[] settings) throws Exception {
        Properties properties = new Properties();
        for (String setting : settings) {
            properties.put(setting.split("=")[0], setting.split("=")[1]);
        }
        StringSerializer text = new StringSerializer();
        try (var producer = new KafkaProducer<>(properties, text, text)) {
            System.out.println("ready");
            BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
            for (String line; (line = input.readLine()) != null; ) {
                String[] parts = line.split(" ", 3);
                var record = new ProducerRecord<String, String>(parts[0], Integer.valueOf(parts[1]), null, parts[2]);
                producer.send(record, (sent, error) -> System.out.println(error == null ? parts[0] + " " + parts[1] : error));
            }
        }
    }
}
