import io.debezium.engine.DebeziumEngine;
import io.debezium.engine.format.Json;
import io.debezium.engine.format.KeyValueHeaderChangeEventFormat;
import java.io.FileReader;
import java.util.Properties;
import java.util.stream.Collectors;

/** Debezium's embedded engine: Recorder FILE.properties. Prints one JSON array per record until its input ends. */
public class Recorder {
    public static void main(String[] args) throws Exception {
        Properties properties = new Properties();
        properties.load(new FileReader(args[0]));
        var engine = DebeziumEngine.create(KeyValueHeaderChangeEventFormat.of(Json.class, Json.class, Json.class))
            .using(properties).notifying(record -> {
                String headers = record.headers().stream()
                    .map(header -> "\"" + header.getKey() + "\":" + header.getValue()).collect(Collectors.joining(","));
                System.out.println("[\"" + record.destination() + "\"," + record.key() + "," + record.value() + ",{" + headers + "}]");
            }).using((success, message, error) -> {
                if (success) return;
                System.err.println(message + ": " + error);
                Runtime.getRuntime().halt(1);
            }).build();
        new Thread(engine).start();
        System.in.read();
        engine.close();
        Runtime.getRuntime().halt(0);
    }
}
