#!/usr/bin/env bash
# Kafka Connect 4.3.1: FileStreamSource repeats lines, and makes up a torn one, after a restart on a file with non-ASCII text.
#
# The task counts its position in characters, and skips that many bytes when it starts again. The connector declares
# support for exactly-once delivery, and transactions cannot help: the committed offset itself is wrong.
#
# Needs Maven and Java 17. Seen, with a file of 27 bytes:
#   first run: 3 lines, position 17
#   next run:  [emon, plum]
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
cat >pom.xml <<'END'
<project><modelVersion>4.0.0</modelVersion><groupId>f</groupId><artifactId>f</artifactId><version>1</version><dependencies>
<dependency><groupId>org.apache.kafka</groupId><artifactId>connect-file</artifactId><version>4.3.1</version></dependency>
</dependencies></project>
END
export JAVA_TOOL_OPTIONS=-XX:TieredStopAtLevel=1
mvn -q -B dependency:copy-dependencies -DoutputDirectory=lib >&2
printf '안녕하세요\nlemon\nplum\n' >lines
cat >Show.java <<'END'
import java.lang.reflect.Proxy;
import java.util.*;
import org.apache.kafka.connect.file.FileStreamSourceTask;
import org.apache.kafka.connect.source.*;
import org.apache.kafka.connect.storage.OffsetStorageReader;

public class Show {
    static <T> T answering(Class<T> type, Object answer) {
        return type.cast(Proxy.newProxyInstance(type.getClassLoader(), new Class<?>[] {type}, (p, m, a) -> answer));
    }

    static List<SourceRecord> run(Map<String, ?> offset) throws Exception {
        var task = new FileStreamSourceTask();
        task.initialize(answering(SourceTaskContext.class, answering(OffsetStorageReader.class, offset)));
        task.start(Map.of("file", "lines", "topic", "t"));
        return task.poll();
    }

    public static void main(String[] args) throws Exception {
        var first = run(null);
        var offset = first.get(first.size() - 1).sourceOffset();
        System.out.println("first run: " + first.size() + " lines, position " + offset.get("position"));
        System.out.println("next run:  " + run(offset).stream().map(SourceRecord::value).toList());
    }
}
END
java -cp 'lib/*' Show.java | tee seen
printf 'first run: 3 lines, position 17\nnext run:  [emon, plum]\n' | diff - seen
