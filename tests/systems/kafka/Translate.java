import java.time.Duration;
import java.util.Map;
import org.apache.kafka.connect.mirror.RemoteClusterUtils;

/** Prints a group's offsets as Kafka's own client reads them from checkpoints: Translate SERVERS ALIAS GROUP. */
public class Translate {
    public static void main(String[] args) throws Exception {
        RemoteClusterUtils.translateOffsets(Map.of("bootstrap.servers", args[0]), args[1], args[2], Duration.ofSeconds(60))
            .forEach((partition, at) -> System.out.println(partition + " " + at.offset()));
    }
}
