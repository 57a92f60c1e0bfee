import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.URI;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.List;
import java.util.Locale;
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
    static final Serde<JsonNode> JSON = Serdes.serdeFrom(
        (topic, node) -> {
            try {
                return MAPPER.writeValueAsBytes(node);
            } catch (IOException error) {
                throw new UncheckedIOException(error);
            }
        },
        (topic, bytes) -> {
            try {
                return bytes == null ? null : MAPPER.readTree(bytes);
            } catch (IOException error) {
                throw new UncheckedIOException(error);
            }
        });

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
        if (load.equals("avro")) {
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
                .toStream().mapValues(total -> total.toString()).to(name + "-out");
        }
    }

    static void jsonLoad(String load, StreamsBuilder builder, String name) {
        Consumed<String, JsonNode> consumed = Consumed.with(Serdes.String(), JSON);
        Produced<String, JsonNode> produced = Produced.with(Serdes.String(), JSON);
        KStream<String, JsonNode> stream = builder.stream(name + "-in", consumed);
        if (load.equals("json")) {
            stream.filter((key, order) -> order.get("amount").asInt() >= 500)
                .<JsonNode>mapValues(order -> MAPPER.createObjectNode()
                    .put("id", order.get("id").asLong())
                    .put("item", order.get("item").asText())
                    .put("price", order.get("price").asDouble()))
                .to(name + "-out", produced);
        } else if (load.equals("stream-join")) {
            ValueJoiner<JsonNode, JsonNode, JsonNode> pair =
                (a, b) -> MAPPER.createObjectNode().put("left", a.get("id").asLong()).put("right", b.get("id").asLong());
            JoinWindows windows = JoinWindows.ofTimeDifferenceAndGrace(Duration.ofSeconds(5), Duration.ofHours(1));
            stream.join(builder.stream(name + "-table", consumed), pair, windows, StreamJoined.with(Serdes.String(), JSON, JSON))
                .to(name + "-out", produced);
        } else {
            KGroupedStream<String, JsonNode> grouped = stream.groupByKey();
            KTable<?, Long> totals = switch (load) {
                case "tumbling" -> grouped
                    .windowedBy(TimeWindows.ofSizeAndGrace(Duration.ofMinutes(1), Duration.ofSeconds(10)))
                    .aggregate(() -> 0L, (key, order, total) -> total + order.get("amount").asLong(),
                        Materialized.with(Serdes.String(), Serdes.Long()));
                case "sessions" -> grouped.windowedBy(SessionWindows.ofInactivityGapWithNoGrace(Duration.ofSeconds(30))).count();
                default -> grouped.count();
            };
            totals.toStream().mapValues(total -> total == null ? null : total.toString()).to(name + "-out");
        }
    }

    static void textLoad(String load, StreamsBuilder builder, String name) {
        KStream<String, String> stream = builder.stream(name + "-in");
        if (load.startsWith("count")) {
            stream = stream.groupByKey().count().toStream().mapValues(count -> count.toString());
        } else if (load.startsWith("join")) {
            stream = stream.join(builder.<String, String>table(name + "-table"), (value, row) -> value + row);
        } else {
            stream = stream.mapValues(value -> value.toUpperCase(Locale.ROOT));
        }
        stream.to(name + "-out");
    }

    public static void main(String[] arguments) throws IOException {
        String load = arguments[0], name = arguments[2];
        StreamsBuilder builder = new StreamsBuilder();
        if (load.startsWith("avro")) {
            avroLoad(load, builder, name);
        } else if (List.of("json", "tumbling", "sessions", "stream-join", "many-keys").contains(load)) {
            jsonLoad(load, builder, name);
        } else {
            textLoad(load, builder, name);
        }
        Properties settings = new Properties();
        settings.put("application.id", name);
        settings.put("bootstrap.servers", arguments[1]);
        settings.put("state.dir", arguments[3]);
        settings.put("commit.interval.ms", 1000);
        settings.put("session.timeout.ms", 300_000); // it is paused while the others run
        settings.put("producer.batch.size", 256 * 1024); // Ottla's default; Kafka's 16 KiB would cost it more
        settings.put("default.key.serde", Serdes.StringSerde.class);
        settings.put("default.value.serde", Serdes.StringSerde.class);
        if (load.endsWith("uncached")) {
            settings.put("statestore.cache.max.bytes", 0);
        }
        new KafkaStreams(builder.build(), settings).start();
    }
}
