import java.util.TreeMap;
import kafka.server.KafkaConfig;
import org.apache.kafka.common.config.ConfigDef;

/** Prints a server.properties with every broker setting that has a default in Apache Kafka. */
public class Defaults {
    public static void main(String[] arguments) {
        for (var key : new TreeMap<>(KafkaConfig.configDef().configKeys()).values()) {
            if (key.hasDefault() && key.defaultValue != null) {
                String value = ConfigDef.convertToString(key.defaultValue, key.type);
                System.out.println(key.name + "=" + value);
            }
        }
    }
}
