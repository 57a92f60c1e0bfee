import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.api.java.tuple.Tuple2;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/** Prints (value,count) for each record of the topic `in`, with counts in checkpoints: Count SERVERS [CHECKPOINT]. */
public class Count {
    public static void main(String[] arguments) throws Exception {
        var settings = new Configuration();
        settings.setString("rest.bind-address", "127.0.0.1");
        settings.setString("jobmanager.bind-host", "127.0.0.1");
        settings.setString("heartbeat.timeout", "300000");
        settings.setString("execution.checkpointing.dir", new java.io.File("checkpoints").toURI().toString());
        settings.setString("execution.checkpointing.num-retained", "1000");
        if (arguments.length > 1) {
            settings.setString("execution.state-recovery.path", arguments[1]);
        }
        var environment = StreamExecutionEnvironment.createLocalEnvironment(1, settings);
        environment.enableCheckpointing(1000);
        var source = KafkaSource.<String>builder()
            .setBootstrapServers(arguments[0])
            .setTopics("in")
            .setProperty("isolation.level", "read_committed")
            .setValueOnlyDeserializer(new SimpleStringSchema())
            .build();
        environment.fromSource(source, WatermarkStrategy.noWatermarks(), "in").uid("in")
            .map(value -> Tuple2.of(value, 1)).returns(Types.TUPLE(Types.STRING, Types.INT))
            .keyBy(pair -> pair.f0)
            .sum(1).uid("counts")
            .print();
        environment.execute();
    }
}
