import com.fasterxml.jackson.databind.ObjectMapper;
import java.util.ArrayList;
import java.util.List;
import org.apache.avro.Schema;

/** Reads a JSON array of schemas, and prints the text that a serializer sends for each, or null if it is invalid. */
public class Parse {
    public static void main(String[] arguments) throws Exception {
        ObjectMapper json = new ObjectMapper();
        List<String> printed = new ArrayList<>();
        for (String text : json.readValue(System.in, String[].class)) {
            try {
                printed.add(new Schema.Parser().parse(text).toString());
            } catch (RuntimeException error) {
                printed.add(null);
            }
        }
        json.writeValue(System.out, printed);
    }
}
