// Prints how Apache Kafka writes the messages of examples.json, one line of hex each:
// java -cp "KAFKA/lib/*" tests/golden/messages/RecordKafka.java < tests/golden/messages/examples.json > .../kafka-4.4.0.txt

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.nio.ByteBuffer;
import java.util.HexFormat;
import org.apache.kafka.common.protocol.Message;
import org.apache.kafka.common.protocol.MessageUtil;

public class RecordKafka {
    public static void main(String[] args) throws Exception {
        for (JsonNode example : new ObjectMapper().readTree(System.in)) {
            short version = example.get("version").shortValue();
            String name = "org.apache.kafka.common.message." + example.get("message").textValue() + "Data";
            Message message = (Message) Class.forName(name + "JsonConverter")
                .getMethod("read", JsonNode.class, short.class)
                .invoke(null, example.get("content"), version);
            ByteBuffer bytes = MessageUtil.toByteBufferAccessor(message, version).buffer();
            System.out.println(HexFormat.of().formatHex(bytes.array(), bytes.position(), bytes.limit()));
        }
    }
}
