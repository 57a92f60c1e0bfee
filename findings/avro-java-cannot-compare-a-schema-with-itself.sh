#!/usr/bin/env bash
# Avro for Java 1.12.1: SchemaCompatibility raises an error for a valid schema, compared with itself, if a field lists its own
# name among its aliases.
#
# That can happen when a field is renamed and later renamed back. The parser accepts the schema, and records are written and read
# with it. But the checker counts the writer's field once for the name and once for the alias, and takes that for two fields.
#
# Needs Java 17 and Maven. Seen:
#   read back: {"total": 7}
#   compared with itself: AvroRuntimeException
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
cat > pom.xml <<'XML'
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>findings</groupId><artifactId>probe</artifactId><version>1</version>
  <dependencies><dependency>
    <groupId>org.apache.avro</groupId><artifactId>avro</artifactId><version>1.12.1</version>
  </dependency></dependencies>
</project>
XML
mvn -q -B org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies -DoutputDirectory=lib >&2
cat > Probe.java <<'JAVA'
import org.apache.avro.Schema;
import org.apache.avro.SchemaCompatibility;
import org.apache.avro.generic.GenericData;
import org.apache.avro.generic.GenericRecordBuilder;
import org.apache.avro.message.BinaryMessageDecoder;
import org.apache.avro.message.BinaryMessageEncoder;

public class Probe {
    static final String TEXT = """
        {"type": "record", "name": "Order", "fields": [{"name": "total", "type": "int", "aliases": ["total", "amount"]}]}""";

    public static void main(String[] args) throws Exception {
        Schema reader = new Schema.Parser().parse(TEXT), writer = new Schema.Parser().parse(TEXT);
        var order = new GenericRecordBuilder(writer).set("total", 7).build();
        var bytes = new BinaryMessageEncoder<Object>(GenericData.get(), writer).encode(order);
        System.out.println("read back: " + new BinaryMessageDecoder<Object>(GenericData.get(), reader).decode(bytes));
        try {
            System.out.println("compared with itself: " + SchemaCompatibility.checkReaderWriterCompatibility(reader, writer).getType());
        } catch (RuntimeException error) {
            System.out.println("compared with itself: " + error.getClass().getSimpleName());
        }
    }
}
JAVA
java -cp 'lib/*' Probe.java 2>/dev/null | tee seen
diff - seen <<'SEEN'
read back: {"total": 7}
compared with itself: AvroRuntimeException
SEEN
