import java.util.Properties;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * The Java load of failover.py. Arguments: topic, partitions, pause in ms, and settings as key=value.
 * Prints the partition and the latency in ns of each acknowledged record, and exits when a record fails.
 */
public class FailoverLoad {
    public static void main(String[] args) throws InterruptedException {
        Properties settings = new Properties();
        for (int i = 3; i < args.length; i++) {
            String[] pair = args[i].split("=", 2);
            settings.put(pair[0], pair[1]);
        }
        var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
        for (int number = 0; !System.out.checkError(); number++) {
            int partition = number % Integer.parseInt(args[1]);
            long sentNs = System.nanoTime();
            producer.send(new ProducerRecord<>(args[0], partition, null, new byte[100]), (written, error) -> {
                if (error != null) {
                    error.printStackTrace();
                    Runtime.getRuntime().halt(1);
                }
                System.out.println(partition + " " + (System.nanoTime() - sentNs));
            });
            Thread.sleep(Long.parseLong(args[2]));
        }
    }
}
