// Usage: java -javaagent:opentelemetry-javaagent.jar Service.java PORT

import com.sun.net.httpserver.HttpServer;

void main(String[] arguments) throws IOException {
  var address = new InetSocketAddress("127.0.0.1", Integer.parseInt(arguments[0]));
  var server = HttpServer.create(address, 100);
  for (var path : List.of("/ok", "/fail", "/slow")) {
    server.createContext(path, exchange -> {
      if (path.equals("/slow")) LockSupport.parkNanos(1_500_000_000L);
      if (path.equals("/fail")) java.util.logging.Logger.getLogger("service").severe("failed");
      exchange.sendResponseHeaders(path.equals("/fail") ? 500 : 200, -1);
      exchange.close();
    });
  }
  server.setExecutor(Executors.newCachedThreadPool());
  server.start();
}
