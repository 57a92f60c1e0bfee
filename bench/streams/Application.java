import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.URI;
import java.nio.ByteBuffer;
import java.util.Properties;
import org.apache.avro.Schema;
import org.apache.avro.generic.*;
import org.apache.avro.io.*;
import org.apache.kafka.common.serialization.Serde;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.*;

/** The loads of applications.py in Kafka Streams. Arguments: load, servers, name, state directory. */
public class Application {
    static final ObjectMapper MAPPER = new ObjectMapper();

    /** A subject's latest schema in Confluent's wire format. It does less than Confluent's serde, which is not on Maven Central. */
    record Avro(int id, Schema schema) {
        static Avro of(String subject) throws IOException {
            URI uri = URI.create(System.getenv("BENCH_REGISTRY") + "/subjects/" + subject + "/versions/latest");
            JsonNode found = MAPPER.readTree(uri.toURL().openStream());
            return new Avro(found.get("id").asInt(), new Schema.Parser().parse(found.get("schema").asText()));
        }

        Serde<GenericRecord> serde() {
            byte[] prefix = ByteBuffer.allocate(5).put((byte) 0).putInt(id).array();
            GenericDatumWriter<GenericRecord> writer = new GenericDatumWriter<>(schema);
            GenericDatumReader<GenericRecord> reader = new GenericDatumReader<>(schema);
            return Serdes.serdeFrom(
                (topic, record) -> {
                    try {
                        ByteArrayOutputStream out = new ByteArrayOutputStream();
                        out.write(prefix);
                        writer.write(record, EncoderFactory.get().directBinaryEncoder(out, null));
                        return out.toByteArray();
                    } catch (IOException error) {
                        throw new UncheckedIOException(error);
                    }
                },
                (topic, bytes) -> {
                    try {
                        return reader.read(null, DecoderFactory.get().binaryDecoder(bytes, 5, bytes.length - 5, null));
                    } catch (IOException error) {
                        throw new UncheckedIOException(error);
                    }
                });
        }
    }

    static void avroLoad(String load, StreamsBuilder builder, String name) throws IOException {
        KStream<String, GenericRecord> stream = builder.stream(name + "-in", Consumed.with(Serdes.String(), Avro.of("Order").serde()));
        if (load.equals("avro-filter")) {
            Avro large = Avro.of("LargeOrder");
            stream.filter((key, order) -> (Long) order.get("amount") >= 500)
                .mapValues(order -> {
                    GenericRecord result = new GenericData.Record(large.schema());
                    result.put("id", order.get("id"));
                    result.put("item", order.get("item"));
                    result.put("price", order.get("price"));
                    return result;
                })
                .to(name + "-out", Produced.with(Serdes.String(), large.serde()));
        } else {
            stream.groupByKey()
                .aggregate(() -> 0L, (key, order, total) -> total + (Long) order.get("amount"),
                    Materialized.with(Serdes.String(), Serdes.Long()))
                .toStream().to(name + "-out", Produced.with(Serdes.String(), Serdes.Long()));
        }
    }

    public static void main(String[] arguments) throws IOException {
        String load = arguments[0], name = arguments[2];
        StreamsBuilder builder = new StreamsBuilder();
        if (load.startsWith("avro")) {
            avroLoad(load, builder, name);
        } else {
            builder.<String, String>stream(name + "-in").groupByKey().count()
                .toStream().to(name + "-out", Produced.with(Serdes.String(), Serdes.Long()));
        }
        Properties settings = new Properties();
        settings.put("application.id", name);
        settings.put("bootstrap.servers", arguments[1]);
        settings.put("state.dir", arguments[3]);
        settings.put("commit.interval.ms", 1000);
        settings.put("processing.guarantee", load.endsWith("filter") ? "at_least_once" : "exactly_once_v2"); // Ottla's default
        settings.put("session.timeout.ms", 300_000); // it is paused while the others run
        settings.put("producer.batch.size", 256 * 1024); // Ottla's default; Kafka's 16 KiB would cost it more
        settings.put("default.key.serde", Serdes.StringSerde.class);
        settings.put("default.value.serde", Serdes.StringSerde.class);
        new KafkaStreams(builder.build(), settings).start();
    }
}
