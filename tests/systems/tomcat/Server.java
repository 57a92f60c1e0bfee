import jakarta.servlet.http.HttpServlet;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.util.logging.FileHandler;
import java.util.logging.Logger;
import org.apache.catalina.Context;
import org.apache.catalina.startup.Tomcat;
import org.apache.catalina.valves.AccessLogValve;
import org.apache.juli.OneLineFormatter;

/** Tomcat on loopback: Server DIRECTORY PORT [DATE_FORMAT]. Logs go to DIRECTORY/logs; the path /fail throws. */
public class Server {
    public static void main(String[] args) throws Exception {
        new java.io.File(args[0], "logs").mkdirs();
        FileHandler catalina = new FileHandler(args[0] + "/logs/catalina.log", true);
        catalina.setFormatter(new OneLineFormatter());
        Logger.getLogger("").addHandler(catalina);
        Tomcat tomcat = new Tomcat();
        tomcat.setBaseDir(args[0]);
        tomcat.setPort(Integer.parseInt(args[1]));
        tomcat.getConnector().setProperty("address", "127.0.0.1");
        AccessLogValve log = new AccessLogValve();
        log.setPattern("combined");
        log.setBuffered(false);
        log.setPrefix("access");
        log.setSuffix(".log");
        if (args.length > 2) log.setFileDateFormat(args[2]);
        tomcat.getHost().getPipeline().addValve(log);
        Context context = tomcat.addContext("", null);
        Tomcat.addServlet(context, "shop", new HttpServlet() {
            @Override
            protected void service(HttpServletRequest request, HttpServletResponse response) throws IOException {
                if (request.getRequestURI().equals("/fail")) throw new IllegalStateException("out of stock");
                response.getWriter().println("ok");
            }
        });
        context.addServletMappingDecoded("/*", "shop");
        tomcat.start();
        Thread.currentThread().join();
    }
}
