import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.BufferedInputStream;
import java.io.BufferedReader;
import java.io.ByteArrayInputStream;
import java.io.InputStreamReader;
import java.math.BigDecimal;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.time.temporal.Temporal;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import org.apache.avro.Conversions;
import org.apache.avro.Schema;
import org.apache.avro.data.TimeConversions;
import org.apache.avro.generic.GenericData;
import org.apache.avro.generic.GenericDatumReader;
import org.apache.avro.generic.GenericFixed;
import org.apache.avro.generic.GenericRecord;
import org.apache.avro.io.DecoderFactory;

/** For each line [writer, reader, values in hex], prints a line with the values that Avro reads. */
public class Main {
    public static void main(String[] arguments) throws Exception {
        // Generated classes convert logical types in the same way.
        GenericData data = new GenericData();
        data.addLogicalTypeConversion(new Conversions.DecimalConversion());
        data.addLogicalTypeConversion(new Conversions.UUIDConversion());
        data.addLogicalTypeConversion(new TimeConversions.DateConversion());
        data.addLogicalTypeConversion(new TimeConversions.TimeMillisConversion());
        data.addLogicalTypeConversion(new TimeConversions.TimestampMillisConversion());
        data.addLogicalTypeConversion(new TimeConversions.TimestampMicrosConversion());
        ObjectMapper json = new ObjectMapper();
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line; (line = input.readLine()) != null; ) {
            JsonNode request = json.readTree(line);
            List<Object> values = new ArrayList<>();
            GenericDatumReader<Object> reader = null;
            for (JsonNode hex : request.get(2)) {
                try {
                    if (reader == null) {
                        reader = new GenericDatumReader<>(parse(request.get(0)), parse(request.get(1)), data);
                    }
                    byte[] bytes = HexFormat.of().parseHex(hex.asText());
                    // If Avro 1.12.2 knows the input's length, it checks an array or a map against the size of
                    // the reader's elements, and so refuses a promotion from int to float. This stream hides it.
                    var stream = new BufferedInputStream(new ByteArrayInputStream(bytes));
                    values.add(plain(reader.read(null, DecoderFactory.get().binaryDecoder(stream, null))));
                } catch (Exception error) {
                    values.add(Map.of("$error", error.toString()));
                }
            }
            System.out.println(json.writeValueAsString(values));
        }
    }

    static Schema parse(JsonNode schema) {
        return new Schema.Parser().parse(schema.toString());
    }

    /** The form that `plain` in avro_pairs.py describes. */
    static Object plain(Object value) {
        Map<String, Object> members = new HashMap<>();
        if (value instanceof GenericRecord record) {
            record.getSchema().getFields().forEach(it -> members.put(it.name(), plain(record.get(it.pos()))));
        } else if (value instanceof Map<?, ?> map) {
            map.forEach((key, it) -> members.put(key.toString(), plain(it)));
        } else if (value instanceof Collection<?> items) {
            return items.stream().map(Main::plain).toList();
        } else if (value instanceof ByteBuffer buffer) {
            byte[] bytes = new byte[buffer.remaining()];
            buffer.duplicate().get(bytes);
            members.put("$bytes", HexFormat.of().formatHex(bytes));
        } else if (value instanceof GenericFixed fixed) {
            members.put("$bytes", HexFormat.of().formatHex(fixed.bytes()));
        } else if (value instanceof Temporal || value instanceof BigDecimal || value instanceof UUID) {
            members.put("$logical", value.toString());
        } else if (value instanceof Float number) {
            return number.doubleValue();
        } else {
            return value == null || value instanceof Number || value instanceof Boolean ? value : value.toString();
        }
        return members;
    }
}
