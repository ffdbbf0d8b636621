// Serves Iceberg's own REST catalog on loopback: `Catalog.java PORT [PROPERTY=VALUE ...]`, with the properties of a JdbcCatalog.
// Iceberg's RESTCatalogServer is the same servlet, but listens on all addresses.

import org.apache.iceberg.jdbc.JdbcCatalog;
import org.apache.iceberg.rest.RESTCatalogAdapter;
import org.apache.iceberg.rest.RESTCatalogServlet;
import org.eclipse.jetty.ee10.servlet.ServletContextHandler;
import org.eclipse.jetty.ee10.servlet.ServletHolder;
import org.eclipse.jetty.server.Server;

void main(String[] arguments) throws Exception {
  var properties = new HashMap<String, String>();
  for (int place = 1; place < arguments.length; place++) {
    String[] pair = arguments[place].split("=", 2);
    properties.put(pair[0], pair[1]);
  }
  var backend = new JdbcCatalog();
  backend.initialize("backend", properties);
  var context = new ServletContextHandler();
  context.addServlet(new ServletHolder(new RESTCatalogServlet(new RESTCatalogAdapter(backend))), "/*");
  var server = new Server(new InetSocketAddress("127.0.0.1", Integer.parseInt(arguments[0])));
  server.setHandler(context);
  server.start();
  IO.println("The catalog is ready.");
  server.join();
}
