#!/usr/bin/env bash
# Kafka Streams 4.3.1: whether count() counts a record with a null value depends on the kind of window.
#
# Without windows, and in sliding windows, count() skips such a record. In tumbling and session windows it counts it.
# So the windows of a key add up to more than its total, on any topic that has tombstones.
#
# Needs Java 17 and Maven. Seen, for one value and one null of the same key and time:
#   {no windows=1, session=2, sliding=1, tumbling=2}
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
import org.apache.kafka.streams.kstream.SessionWindows;
import org.apache.kafka.streams.kstream.SlidingWindows;
import org.apache.kafka.streams.kstream.TimeWindows;

public class Probe {
    public static void main(String[] args) {
        var last = new java.util.TreeMap<String, Long>();
        var second = Duration.ofSeconds(1);
        var builder = new StreamsBuilder();
        var grouped = builder.stream("in", Consumed.with(Serdes.String(), Serdes.String())).groupByKey();
        grouped.count().toStream().foreach((key, count) -> last.put("no windows", count));
        grouped.windowedBy(TimeWindows.ofSizeAndGrace(second, second)).count().toStream()
            .foreach((key, count) -> last.put("tumbling", count));
        grouped.windowedBy(SlidingWindows.ofTimeDifferenceAndGrace(second, second)).count().toStream()
            .foreach((key, count) -> last.put("sliding", count));
        grouped.windowedBy(SessionWindows.ofInactivityGapAndGrace(second, second)).count().toStream()
            .foreach((key, count) -> last.put("session", count));
        try (var driver = new TopologyTestDriver(builder.build(), new Properties())) {
            var in = driver.createInputTopic("in", new StringSerializer(), new StringSerializer());
            in.pipeInput("key", "value", 5000);
            in.pipeInput("key", null, 5000);
        }
        System.out.println(last);
        System.exit(last.toString().equals("{no windows=1, session=2, sliding=1, tumbling=2}") ? 0 : 1);
    }
}
JAVA
java -Djava.io.tmpdir="$work" -cp 'lib/*' Probe.java
