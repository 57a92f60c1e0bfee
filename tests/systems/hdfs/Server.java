import java.io.File;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.hdfs.MiniDFSCluster;

/** A NameNode and a DataNode on loopback: Server DIRECTORY HTTP_PORT. A second start keeps the files. */
public class Server {
    public static void main(String[] args) throws Exception {
        File directory = new File(args[0]);
        Configuration configuration = new Configuration();
        configuration.set("dfs.namenode.safemode.extension", "0");
        new MiniDFSCluster.Builder(configuration, directory)
            .format(!directory.exists())
            .nameNodeHttpPort(Integer.parseInt(args[1]))
            .build();
        Thread.currentThread().join();
    }
}
