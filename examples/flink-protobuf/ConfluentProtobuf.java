import java.io.IOException;
import java.util.Arrays;
import org.apache.flink.api.common.serialization.DeserializationSchema;
import org.apache.flink.api.common.typeinfo.TypeInformation;
import org.apache.flink.configuration.ReadableConfig;
import org.apache.flink.formats.protobuf.PbFormatFactory;
import org.apache.flink.formats.protobuf.PbFormatOptions;
import org.apache.flink.table.connector.ChangelogMode;
import org.apache.flink.table.connector.format.DecodingFormat;
import org.apache.flink.table.connector.source.DynamicTableSource;
import org.apache.flink.table.data.RowData;
import org.apache.flink.table.factories.DynamicTableFactory;
import org.apache.flink.table.types.DataType;

/**
 * The source format "protobuf-confluent": Flink's "protobuf" for records in Confluent's wire format.
 * The scripts of `streamgauge export flink` use it. docs/jobs/flink.md says how to build it.
 */
public class ConfluentProtobuf extends PbFormatFactory {
  @Override
  public String factoryIdentifier() {
    return "protobuf-confluent";
  }

  @Override
  public DecodingFormat<DeserializationSchema<RowData>> createDecodingFormat(
      DynamicTableFactory.Context context, ReadableConfig options) {
    var messages = super.createDecodingFormat(context, options);
    boolean isLenient = options.get(PbFormatOptions.IGNORE_PARSE_ERRORS);
    return new DecodingFormat<>() {
      @Override
      public DeserializationSchema<RowData> createRuntimeDecoder(
          DynamicTableSource.Context source, DataType type) {
        return new Framed(messages.createRuntimeDecoder(source, type), isLenient);
      }

      @Override
      public ChangelogMode getChangelogMode() {
        return messages.getChangelogMode();
      }
    };
  }

  private static class Framed implements DeserializationSchema<RowData> {
    private final DeserializationSchema<RowData> messages;
    private final boolean isLenient;

    Framed(DeserializationSchema<RowData> messages, boolean isLenient) {
      this.messages = messages;
      this.isLenient = isLenient;
    }

    @Override
    public void open(InitializationContext context) throws Exception {
      messages.open(context);
    }

    @Override
    public RowData deserialize(byte[] value) throws IOException {
      if (value == null) {
        return null;
      }
      int start = messageStart(value);
      if (start >= 0) {
        return messages.deserialize(Arrays.copyOfRange(value, start, value.length));
      }
      if (isLenient) {
        return null;
      }
      throw new IOException("the record is not in Confluent's wire format");
    }

    /**
     * Skips a zero byte, a schema id of four bytes, and the message indexes: their number and then
     * each, as zigzag varints. Returns -1 if the value does not begin with these.
     */
    private static int messageStart(byte[] value) {
      if (value.length < 6 || value[0] != 0 || value[5] < 0) {
        return -1;
      }
      int at = 6;
      for (int indexes = value[5] / 2; indexes > 0; at++) {
        if (at == value.length) {
          return -1;
        }
        if (value[at] >= 0) {
          indexes--;
        }
      }
      return at;
    }

    @Override
    public boolean isEndOfStream(RowData row) {
      return false;
    }

    @Override
    public TypeInformation<RowData> getProducedType() {
      return messages.getProducedType();
    }
  }
}
