import java.util.Locale;
import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.KStream;

/** The loads of applications.py in Kafka Streams. Arguments: load, servers, name, state directory. */
public class Application {
    public static void main(String[] arguments) {
        String load = arguments[0], name = arguments[2];
        StreamsBuilder builder = new StreamsBuilder();
        KStream<String, String> stream = builder.stream(name + "-in");
        if (load.startsWith("count")) {
            stream = stream.groupByKey().count().toStream().mapValues(count -> count.toString());
        } else if (load.startsWith("join")) {
            stream = stream.join(builder.<String, String>table(name + "-table"), (value, row) -> value + row);
        } else {
            stream = stream.mapValues(value -> value.toUpperCase(Locale.ROOT));
        }
        stream.to(name + "-out");
        Properties settings = new Properties();
        settings.put("application.id", name);
        settings.put("bootstrap.servers", arguments[1]);
        settings.put("state.dir", arguments[3]);
        settings.put("commit.interval.ms", 1000);
        settings.put("producer.batch.size", 256 * 1024); // Ottla's default; Kafka's 16 KiB would cost it more
        settings.put("default.key.serde", Serdes.StringSerde.class);
        settings.put("default.value.serde", Serdes.StringSerde.class);
        if (load.endsWith("uncached")) {
            settings.put("statestore.cache.max.bytes", 0);
        }
        new KafkaStreams(builder.build(), settings).start();
    }
}
