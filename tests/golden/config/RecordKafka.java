// Prints the definitions of Apache Kafka's configuration as definitions.json has them:
// java -cp "KAFKA/lib/*" tests/golden/config/RecordKafka.java > tests/golden/config/definitions.json

import com.fasterxml.jackson.databind.ObjectMapper;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.TreeMap;
import org.apache.kafka.common.config.ConfigDef;

public class RecordKafka {
    static final ObjectMapper JSON = new ObjectMapper();

    public static void main(String[] args) throws Exception {
        Map<String, String> modes = org.apache.kafka.server.config.DynamicBrokerConfig.dynamicConfigUpdateModes();
        List<String> kinds = new ArrayList<>();
        kinds.add(described("broker", kafka.server.KafkaConfig.configDef(), modes));
        kinds.add(described("topic", org.apache.kafka.storage.internals.log.LogConfig.configDefCopy(), null));
        kinds.add(described("group", org.apache.kafka.coordinator.group.GroupConfig.CONFIG_DEF, null));
        kinds.add(described("client_metrics", org.apache.kafka.server.metrics.ClientMetricsConfigs.configDef(), null));
        System.out.println("{\n" + String.join(",\n", kinds) + "\n}");
    }

    static String described(String kind, ConfigDef definition, Map<String, String> modes) throws Exception {
        List<String> lines = new ArrayList<>();
        for (ConfigDef.ConfigKey key : new TreeMap<>(definition.configKeys()).values()) {
            Map<String, Object> described = new LinkedHashMap<>();
            described.put("type", key.type.name());
            Object value = key.hasDefault() ? key.defaultValue : null;
            described.put("default", value == null ? null : ConfigDef.convertToString(value, key.type));
            described.put("accepts", key.validator == null ? "" : key.validator.toString());
            described.put("importance", key.importance.name().toLowerCase(Locale.ROOT));
            described.put("internal", key.internalConfig);
            if (modes != null) described.put("update", modes.getOrDefault(key.name, "read-only"));
            List<String> parts = new ArrayList<>();
            for (Map.Entry<String, Object> part : described.entrySet()) {
                parts.add(JSON.writeValueAsString(part.getKey()) + ": " + JSON.writeValueAsString(part.getValue()));
            }
            lines.add(" " + JSON.writeValueAsString(key.name) + ": {" + String.join(", ", parts) + "}");
        }
        return JSON.writeValueAsString(kind) + ": {\n" + String.join(",\n", lines) + "\n}";
    }
}
