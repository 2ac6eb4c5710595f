import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.cep.CEP;
import org.apache.flink.cep.PatternSelectFunction;
import org.apache.flink.cep.nfa.aftermatch.AfterMatchSkipStrategy;
import org.apache.flink.cep.pattern.Pattern;
import org.apache.flink.cep.pattern.conditions.IterativeCondition;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.streaming.api.datastream.DataStream;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.table.api.EnvironmentSettings;
import org.apache.flink.table.api.StatementSet;
import org.apache.flink.table.api.TableEnvironment;
import org.apache.flink.table.api.TableResult;

/**
 * Runs the SQL statements of standard input, one a line, in one Apache Flink.
 *
 * <p>INSERT statements are gathered and started together. An empty line starts them, waits for their
 * end and prints "done". A line "ZONE name" also starts them; the next ones run in that time zone.
 * A line that begins with "CEP" is a pattern; see {@link Patterns}.
 */
class Queries {
  private final TableEnvironment tables;
  private final List<TableResult> running = new ArrayList<>();
  private final Patterns patterns = new Patterns();
  private StatementSet inserts;

  Queries() {
    Configuration settings = new Configuration();
    settings.setString("parallelism.default", "1");
    // A job has more operators than its default share of memory would do for.
    settings.setString("taskmanager.memory.managed.size", "256m");
    tables =
        TableEnvironment.create(
            EnvironmentSettings.newInstance().inStreamingMode().withConfiguration(settings).build());
    setZone("UTC");
  }

  public static void main(String[] arguments) throws Exception {
    Queries queries = new Queries();
    BufferedReader lines =
        new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
    for (String line = lines.readLine(); line != null; line = lines.readLine()) {
      queries.take(line);
    }
  }

  private void take(String line) throws Exception {
    if (line.isEmpty()) {
      start();
      patterns.run();
      for (TableResult job : running) {
        job.await();
      }
      running.clear();
      setZone("UTC");
      System.out.println("done");
    } else if (line.startsWith("ZONE ")) {
      start();
      setZone(line.substring("ZONE ".length()));
    } else if (line.startsWith("CEP ")) {
      patterns.add(line.split(" "));
    } else if (line.startsWith("INSERT ")) {
      if (inserts == null) {
        inserts = tables.createStatementSet();
      }
      inserts.addInsertSql(line);
    } else {
      tables.executeSql(line);
    }
  }

  private void start() {
    if (inserts != null) {
      running.add(inserts.execute());
      inserts = null;
    }
  }

  private void setZone(String name) {
    tables.getConfig().set("table.local-time-zone", name);
  }
}

/**
 * Relaxed patterns in Flink's CEP library: "CEP servers topic events seconds skip step…".
 *
 * <p>An event is "id:time:key:value", and a step "name:times:low:high:related".
 */
class Patterns {
  private StreamExecutionEnvironment environment;

  void add(String[] words) {
    if (environment == null) {
      environment = StreamExecutionEnvironment.createLocalEnvironment(1);
    }
    AfterMatchSkipStrategy skip =
        switch (words[5]) {
          case "past-last" -> AfterMatchSkipStrategy.skipPastLastEvent();
          case "to-next" -> AfterMatchSkipStrategy.skipToNext();
          default -> AfterMatchSkipStrategy.noSkip();
        };
    Pattern<String, String> pattern = null;
    List<String> names = new ArrayList<>();
    for (String step : List.of(words).subList(6, words.length)) {
      String name = step.split(":")[0];
      String times = step.split(":")[1];
      names.add(name);
      if (pattern == null) {
        pattern = Pattern.begin(name, skip);
      } else {
        pattern = times.equals("not") ? pattern.notFollowedBy(name) : pattern.followedBy(name);
      }
      pattern = pattern.where(new Fits(step));
      pattern =
          switch (times) {
            case "1", "not" -> pattern;
            case "+" -> words[5].equals("none") ? pattern.oneOrMore() : pattern.oneOrMore().greedy();
            default -> pattern.times(Integer.parseInt(times));
          };
    }
    // Flink misses an absence after a repetition unless some event of the key follows in time. So
    // each event gets a follower that fits no step.
    String padded = words[3].replaceAll("(\\d+:-?\\d+:\\d+):\\d+", "$0,$1:99");
    DataStream<String> events =
        environment
            .fromData(padded.split(","))
            .assignTimestampsAndWatermarks(
                WatermarkStrategy.<String>forBoundedOutOfOrderness(Duration.ofMinutes(1))
                    .withTimestampAssigner((event, before) -> 60_000 + part(event, 1)))
            .keyBy(event -> part(event, 2), Types.LONG);
    PatternSelectFunction<String, String> select = match -> columns(match, names);
    CEP.pattern(events, pattern.within(Duration.ofSeconds(Long.parseLong(words[4]))))
        .select(select, Types.STRING)
        .sinkTo(
            KafkaSink.<String>builder()
                .setBootstrapServers(words[1])
                .setDeliveryGuarantee(DeliveryGuarantee.AT_LEAST_ONCE)
                .setRecordSerializer(
                    KafkaRecordSerializationSchema.builder()
                        .setTopic(words[2])
                        .setValueSerializationSchema(new SimpleStringSchema())
                        .build())
                .build());
  }

  /** Runs the patterns that were added to their end. */
  void run() throws Exception {
    if (environment != null) {
      environment.execute();
      environment = null;
    }
  }

  private static String columns(Map<String, List<String>> match, List<String> names) {
    StringBuilder json = new StringBuilder("{\"c0\":" + part(match.get("a").get(0), 0));
    for (int at = 0; at < names.size(); at++) {
      List<String> events = match.getOrDefault(names.get(at), List.of());
      json.append(",\"c" + (at + 1) + "\":" + events.stream().mapToLong(e -> part(e, 0)).sum());
    }
    return json + "}";
  }

  private static long part(String text, int at) {
    return Long.parseLong(text.split(":")[at]);
  }

  private static class Fits extends IterativeCondition<String> {
    private final String step;

    Fits(String step) {
      this.step = step;
    }

    @Override
    public boolean filter(String event, Context<String> match) throws Exception {
      if (part(event, 3) < part(step, 2) || part(event, 3) > part(step, 3)) {
        return false;
      }
      // Flink also asks about the first event itself, before the match has it.
      var first = match.getEventsForPattern("a").iterator();
      return step.endsWith("false")
          || first.hasNext() && part(event, 0) % 2 != part(first.next(), 0) % 2;
    }
  }
}
