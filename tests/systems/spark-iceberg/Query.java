import org.apache.spark.sql.SparkSession;

/** Runs SQL statements on the Iceberg tables below a directory, and prints each result as a JSON array. */
public class Query {
  public static void main(String[] arguments) {
    SparkSession spark = SparkSession.builder().master("local[1]")
        .config("spark.ui.enabled", "false")
        .config("spark.driver.host", "127.0.0.1")
        .config("spark.driver.bindAddress", "127.0.0.1")
        .config("spark.sql.shuffle.partitions", "1")
        .config("spark.sql.session.timeZone", "UTC")
        .config("spark.sql.extensions", "org.apache.iceberg.spark.extensions.IcebergSparkSessionExtensions")
        .config("spark.sql.catalog.lake", "org.apache.iceberg.spark.SparkCatalog")
        .config("spark.sql.catalog.lake.type", "hadoop")
        .config("spark.sql.catalog.lake.warehouse", arguments[0])
        .getOrCreate();
    for (int index = 1; index < arguments.length; index++) {
      System.out.println("[" + String.join(",", spark.sql(arguments[index]).toJSON().collectAsList()) + "]");
    }
    spark.stop();
  }
}
