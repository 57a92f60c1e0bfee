import java.util.List;
import java.util.Map;
import org.elasticsearch.common.settings.Settings;
import org.elasticsearch.node.InternalSettingsPreparer;
import org.elasticsearch.node.Node;
import org.elasticsearch.transport.Netty4Plugin;

/** One Elasticsearch node on loopback: Server DIRECTORY PORT. */
public class Server extends Node {
    Server(Settings settings) {
        super(InternalSettingsPreparer.prepareEnvironment(settings, Map.of(), null, () -> "one"), List.of(Netty4Plugin.class), true);
    }

    public static void main(String[] args) throws Exception {
        Settings.Builder settings = Settings.builder().put("path.home", args[0]).put("http.port", args[1]).put("transport.port", 0);
        settings.put("network.host", "127.0.0.1").put("discovery.type", "single-node");
        new Server(settings.put("cluster.routing.allocation.disk.threshold_enabled", false).build()).start();
        Thread.currentThread().join();
    }
}
