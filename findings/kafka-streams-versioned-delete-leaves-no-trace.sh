#!/usr/bin/env bash
# Kafka Streams 4.3.1: in a versioned store, an older record brings a deleted key back if the delete had its value's timestamp.
#
# A versioned store exists to keep late records from replacing newer ones. Both keys get a value at 20 ms, a delete, and then a
# late value at 10 ms. The delete at 21 ms holds. The delete at 20 ms (an insert and a delete in one millisecond, as change data
# capture writes them for one transaction) leaves no trace, so the late value becomes the key's latest one.
#
# Needs Java 17 and Maven. Seen:
#   deleted at 21: null
#   deleted at 20: <late,10,Optional.empty>
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
cat > pom.xml <<'XML'
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>findings</groupId><artifactId>probe</artifactId><version>1</version>
  <dependencies><dependency>
    <groupId>org.apache.kafka</groupId><artifactId>kafka-streams-test-utils</artifactId><version>4.3.1</version>
  </dependency></dependencies>
</project>
XML
mvn -q -B org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies -DoutputDirectory=lib >&2
cat > Probe.java <<'JAVA'
import java.time.Duration;
import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.common.serialization.StringSerializer;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.TopologyTestDriver;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.state.Stores;

public class Probe {
    public static void main(String[] args) {
        var builder = new StreamsBuilder();
        builder.table("in", Consumed.with(Serdes.String(), Serdes.String()),
            Materialized.as(Stores.persistentVersionedKeyValueStore("store", Duration.ofHours(1))));
        boolean same;
        try (var driver = new TopologyTestDriver(builder.build(), new Properties())) {
            var in = driver.createInputTopic("in", new StringSerializer(), new StringSerializer());
            var store = driver.<String, String>getVersionedKeyValueStore("store");
            for (long deleted : new long[] {21, 20}) {
                String key = "k" + deleted;
                in.pipeInput(key, "new", 20L);
                in.pipeInput(key, null, deleted);
                in.pipeInput(key, "late", 10L);
                System.out.println("deleted at " + deleted + ": " + store.get(key));
            }
            same = store.get("k21") == null && store.get("k20") != null && store.get("k20").value().equals("late");
        }
        System.exit(same ? 0 : 1);
    }
}
JAVA
java -Djava.io.tmpdir="$work" -cp 'lib/*' Probe.java
