#!/usr/bin/env bash
# Apache Kafka 4.3.1: a Java share consumer with share.acquire.mode=record_limit and max.poll.records=1 can lock two records.
#
# The limit applies to one ShareFetch request. A poll that begins while the response to an earlier poll arrives can cause a
# second request. The application gets one record. The other is locked for it too, so an idle member of the group does
# not get it. This is a race, which short poll timeouts make likely. It did not occur with a single long poll.
#
# Needs Java 17, Maven and Python. Seen, for 30 groups each (the first count varies):
#   polls of 1 ms: the second member skipped offset 1 in 6 groups
#   one poll of 60 s: the second member skipped offset 1 in 0 groups
set -euo pipefail
work=$(mktemp -d)
trap '[ -z "${broker:-}" ] || { kill -9 "$broker"; wait "$broker" 2>/dev/null || true; }; rm -rf "$work"' EXIT
cd "$work"
cat > pom.xml <<'XML'
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>findings</groupId><artifactId>probe</artifactId><version>1</version>
  <dependencies>
    <dependency><groupId>org.apache.kafka</groupId><artifactId>kafka_2.13</artifactId><version>4.3.1</version></dependency>
  </dependencies>
</project>
XML
mvn -q -B org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies -DoutputDirectory=lib >&2
read -r port controller < <(python3 -c 'import socket
print(*(s.getsockname()[1] for s in [socket.create_server(("127.0.0.1", 0)) for _ in "ab"]))')
cat > server.properties <<PROPERTIES
process.roles=broker,controller
node.id=1
log.dirs=$work/data
controller.quorum.voters=1@127.0.0.1:$controller
controller.listener.names=CONTROLLER
listeners=PLAINTEXT://127.0.0.1:$port,CONTROLLER://127.0.0.1:$controller
offsets.topic.replication.factor=1
offsets.topic.num.partitions=1
share.coordinator.state.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1
share.coordinator.state.topic.num.partitions=1
group.share.heartbeat.interval.ms=200
group.share.min.heartbeat.interval.ms=100
PROPERTIES
cat > Probe.java <<'JAVA'
import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.*;

public class Probe {
    static String servers;
    static Admin admin;

    static ShareConsumer<String, String> member(String group) {
        Map<String, Object> settings = Map.of("bootstrap.servers", servers, "group.id", group,
            "share.acknowledgement.mode", "explicit", "share.acquire.mode", "record_limit", "max.poll.records", 1);
        var consumer = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of("jobs"));
        return consumer;
    }

    static long takeOne(ShareConsumer<String, String> consumer, Duration timeout) {
        for (long deadline = System.nanoTime() + 120_000_000_000L; System.nanoTime() < deadline; ) {
            var records = consumer.poll(timeout);
            if (records.count() > 1) throw new AssertionError("a poll returned " + records.count() + " records");
            if (records.count() == 1) return records.iterator().next().offset();
        }
        throw new AssertionError("no record");
    }

    static int skips(Duration timeout) throws Exception {
        int skips = 0;
        for (int i = 0; i < 30; i++) {
            String group = timeout.toMillis() + "-" + i;
            var earliest = new AlterConfigOp(new ConfigEntry("share.auto.offset.reset", "earliest"), AlterConfigOp.OpType.SET);
            admin.incrementalAlterConfigs(Map.of(new ConfigResource(ConfigResource.Type.GROUP, group), List.of(earliest))).all().get();
            try (var first = member(group); var second = member(group)) {
                if (takeOne(first, timeout) != 0) throw new AssertionError("not the first record");
                if (takeOne(second, Duration.ofSeconds(60)) != 1) skips++;
            }
        }
        return skips;
    }

    public static void main(String[] args) throws Exception {
        servers = args[0];
        admin = Admin.create(Map.of("bootstrap.servers", servers, "default.api.timeout.ms", 240_000));
        admin.createTopics(List.of(new NewTopic("jobs", 1, (short) 1))).all().get();
        try (var producer = new KafkaProducer<>(Map.of("bootstrap.servers", servers), new StringSerializer(), new StringSerializer())) {
            for (int i = 0; i < 10; i++) producer.send(new ProducerRecord<>("jobs", "job " + i)).get();
        }
        int brief = skips(Duration.ofMillis(1)), patient = skips(Duration.ofSeconds(60));
        System.out.println("polls of 1 ms: the second member skipped offset 1 in " + brief + " groups");
        System.out.println("one poll of 60 s: the second member skipped offset 1 in " + patient + " groups");
        System.exit(brief > 0 && patient == 0 ? 0 : 1);
    }
}
JAVA
java=(java -Xmx400m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Djava.io.tmpdir="$work" -cp 'lib/*')
"${java[@]}" kafka.tools.StorageTool format -t MkU3OEVBNTcwNTJENDM2Qg -c server.properties >format.log 2>&1
"${java[@]}" kafka.Kafka server.properties >broker.log 2>&1 &
broker=$!
"${java[@]}" Probe.java "127.0.0.1:$port"
