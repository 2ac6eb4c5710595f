import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.concurrent.TimeUnit;
import org.apache.flink.table.api.EnvironmentSettings;
import org.apache.flink.table.api.TableEnvironment;

/**
 * Runs each line of standard input in Apache Flink, waits for its end, and prints "done".
 * A statement set is left running.
 * The arguments are pairs of a setting and its value.
 */
class Statements {
  public static void main(String[] arguments) {
    TableEnvironment tables = TableEnvironment.create(EnvironmentSettings.inStreamingMode());
    tables.getConfig().set("parallelism.default", "1");
    tables.getConfig().set("pipeline.object-reuse", "true");
    tables.getConfig().set("table.local-time-zone", "UTC");
    for (int at = 0; at < arguments.length; at += 2) {
      tables.getConfig().set(arguments[at], arguments[at + 1]);
    }
    try (BufferedReader lines = new BufferedReader(new InputStreamReader(System.in))) {
      for (String line = lines.readLine(); line != null; line = lines.readLine()) {
        var result = tables.executeSql(line);
        if (!line.startsWith("EXECUTE STATEMENT SET")) {
          result.await(20, TimeUnit.MINUTES);
        }
        System.out.println("done");
      }
    } catch (Exception error) {
      error.printStackTrace();
      System.exit(1);
    }
  }
}
