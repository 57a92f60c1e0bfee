import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

/** Prints the committed values of the topic `in`, and commits its offsets: Consume SERVERS GROUP. */
public class Consume {
    public static void main(String[] args) {
        Map<String, Object> settings = Map.of(
            "bootstrap.servers", args[0], "group.id", args[1], "auto.offset.reset", "earliest",
            "isolation.level", "read_committed", "auto.commit.interval.ms", 200);
        var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of("in"));
        while (true) {
            consumer.poll(Duration.ofMillis(200)).forEach(record -> System.out.println(record.value()));
        }
    }
}
