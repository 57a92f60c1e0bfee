import org.apache.spark.sql.SparkSession;
import org.apache.spark.sql.streaming.StreamingQueryException;
import org.apache.spark.sql.streaming.Trigger;

/** Copies the topic `in` to files, which is Spark's exactly-once sink. A failed query restarts from its checkpoint. */
public class Copy {
    public static void main(String[] arguments) throws Exception {
        var spark = SparkSession.builder()
            .master("local[1]")
            .config("spark.ui.enabled", "false")
            .config("spark.driver.host", "127.0.0.1")
            .config("spark.driver.bindAddress", "127.0.0.1")
            .config("spark.log.level", "WARN")
            .getOrCreate();
        while (true) {
            try {
                spark.readStream()
                    .format("kafka")
                    .option("kafka.bootstrap.servers", arguments[0])
                    .option("subscribe", "in")
                    .option("startingOffsets", "earliest")
                    .option("kafka.isolation.level", "read_committed")
                    .load()
                    .selectExpr("CAST(value AS STRING)")
                    .writeStream()
                    .format("text")
                    .option("checkpointLocation", "checkpoint")
                    .trigger(Trigger.ProcessingTime(1000))
                    .start("out")
                    .awaitTermination();
            } catch (StreamingQueryException failure) {
                failure.printStackTrace();
            }
        }
    }
}
