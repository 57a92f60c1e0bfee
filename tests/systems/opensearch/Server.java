import org.codelibs.opensearch.runner.OpenSearchRunner;

/** One OpenSearch node on loopback: Server DIRECTORY PORT. Ports are 9201 to 9299. Ends with its process. */
public class Server {
    public static void main(String[] args) throws Exception {
        OpenSearchRunner runner = new OpenSearchRunner();
        runner.onBuild((number, settings) -> settings.put("network.host", "127.0.0.1").put("discovery.type", "single-node")
            .put("transport.port", "0").put("cluster.routing.allocation.disk.threshold_enabled", false));
        runner.build("-basePath", args[0], "-numOfNode", "1", "-baseHttpPort", String.valueOf(Integer.parseInt(args[1]) - 1), "-clusterName", "ottla",
            "-moduleTypes", "org.opensearch.transport.Netty4Plugin"); // scripting alone would double the time to start
        System.out.println("ready");
        Thread.currentThread().join();
    }
}
