import io.debezium.engine.DebeziumEngine;
import io.debezium.engine.format.Json;
import java.io.FileReader;
import java.util.Properties;

/**
 * Debezium's embedded engine: Engine FILE.properties COUNT [print]. Converts COUNT records to JSON, then prints the
 * seconds and the CPU seconds from the first batch after warm.up.records to the last,
 * and the number of records in between.
 */
public class Engine {
    static long seen, skipped, began, cpuBegan;

    static long cpu() {
        return ProcessHandle.current().info().totalCpuDuration().get().toNanos();
    }

    public static void main(String[] args) throws Exception {
        Properties properties = new Properties();
        properties.load(new FileReader(args[0]));
        long count = Long.parseLong(args[1]);
        long warmUp = Long.parseLong(properties.getProperty("warm.up.records", "0"));
        DebeziumEngine.create(Json.class).using(properties).notifying((records, committer) -> {
            if (began == 0 && seen >= warmUp) {
                began = System.nanoTime();
                cpuBegan = cpu();
                skipped = seen + records.size();
            }
            if (args.length > 2) records.forEach(record -> System.out.println(record.value()));
            seen += records.size();
            if (seen >= count) {
                System.out.println((System.nanoTime() - began) / 1e9 + " " + (cpu() - cpuBegan) / 1e9 + " " + (seen - skipped));
                Runtime.getRuntime().halt(0);
            }
        }).using((success, message, error) -> {
            System.err.println(message);
            Runtime.getRuntime().halt(1);
        }).build().run();
    }
}
