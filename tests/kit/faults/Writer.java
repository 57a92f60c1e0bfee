import java.time.Duration;
import java.util.Map;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.serialization.StringSerializer;

/** As `transactional` of clients.py, in the protocol of KIP-890, which librdkafka does not speak. */
public class Writer {
    static KafkaProducer<String, String> producer(String servers) {
        return new KafkaProducer<>(
            Map.of("bootstrap.servers", servers, "transactional.id", "java", "transaction.timeout.ms", 15000,
                "request.timeout.ms", 3000, "reconnect.backoff.max.ms", 200),
            new StringSerializer(), new StringSerializer());
    }

    public static void main(String[] args) throws Exception {
        KafkaProducer<String, String> producer = null;
        for (int number = 0; System.in.available() == 0 || producer == null; number++) {
            String group = "java/" + number;
            try {
                if (producer == null) {
                    producer = producer(args[0]);
                    producer.initTransactions();
                }
                System.out.println("begin " + group + " 3");
                producer.beginTransaction();
                for (int index = 0; index < 3; index++) {
                    producer.send(new ProducerRecord<>("transactional", (number + index) % 6, null, group + "/" + index));
                }
                if (number % 4 == 0) {
                    System.out.println("aborted " + group);
                    producer.flush();
                    producer.abortTransaction();
                } else {
                    producer.commitTransaction();
                    System.out.println("committed " + group);
                }
            } catch (KafkaException error) {
                System.err.println(group + " " + error + " " + error.getCause());
                producer.close(Duration.ZERO);
                producer = null;
            }
            Thread.sleep(100);
        }
        producer.close();
    }
}
