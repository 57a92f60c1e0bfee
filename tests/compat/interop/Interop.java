import static java.nio.charset.StandardCharsets.UTF_8;

import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.*;

/** SERVERS WRITE READ: writes the records of test_client_interop.py to one topic, and prints those of another. */
public class Interop {
    public static void main(String[] args) {
        for (String codec : List.of("none", "gzip", "snappy", "lz4", "zstd")) {
            Map<String, Object> config =
                Map.of("bootstrap.servers", args[0], "compression.type", codec, "transactional.id", args[1] + codec);
            try (var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer())) {
                producer.initTransactions();
                for (boolean commits : new boolean[] {false, true}) {
                    producer.beginTransaction();
                    for (int i = 0; i < 20; i++) {
                        String value = !commits ? "aborted" : i == 0 ? null : "v".repeat(20 * i);
                        var record = new ProducerRecord<>(args[1], null, 1700000000000L + i, codec + "é".repeat(i), value);
                        record.headers().add("h", codec.getBytes(UTF_8)).add("h", null);
                        producer.send(record);
                    }
                    producer.flush();
                    if (commits) producer.commitTransaction();
                    else producer.abortTransaction();
                }
            }
        }
        Map<String, Object> config =
            Map.of("bootstrap.servers", args[0], "isolation.level", "read_committed", "auto.offset.reset", "earliest");
        try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            consumer.assign(consumer.partitionsFor(args[2]).stream().map(p -> new TopicPartition(args[2], p.partition())).toList());
            for (int seen = 0; seen < 100; ) {
                for (var record : consumer.poll(Duration.ofSeconds(1))) {
                    String key = HexFormat.of().formatHex(record.key().getBytes(UTF_8));
                    System.out.print(key + "\t" + record.partition() + " " + record.timestamp() + " " + record.value());
                    for (var header : record.headers())
                        System.out.print(" " + header.key() + "=" + (header.value() == null ? null : new String(header.value(), UTF_8)));
                    System.out.println();
                    seen++;
                }
            }
        }
    }
}
