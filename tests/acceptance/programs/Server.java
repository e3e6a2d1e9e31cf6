import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.net.InetSocketAddress;

/** A server whose slow request depends on a helper process, and which finishes that request when it stops. */
public class Server {
  public static void main(String[] arguments) throws IOException {
    var server = HttpServer.create(new InetSocketAddress("127.0.0.1", Integer.parseInt(System.getenv("PORT"))), 0);
    server.createContext("/", exchange -> {
      var script = exchange.getRequestURI().getPath().equals("/slow") ? "touch begun; sleep 3" : "true";
      var helper = new ProcessBuilder("sh", "-c", script).start().onExit().join();
      exchange.sendResponseHeaders(helper.exitValue() == 0 ? 200 : 500, -1);
      exchange.close();
    });
    Runtime.getRuntime().addShutdownHook(new Thread(() -> server.stop(4)));
    server.start();
  }
}
