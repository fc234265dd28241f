import java.io.PrintStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Arrays;
import org.apache.kafka.common.utils.Exit;

/**
 * Runs Kafka's tools in one JVM, because a new JVM would spend most of a round compiling them.
 *
 * The file `request` has the name of a tool and its arguments. It is deleted when the tool's output is
 * in the file `response`. If a tool fails, this program exits.
 */
public class KafkaTools {
    public static void main(String[] unused) {
        Exit.setExitProcedure((status, message) -> {
            if (status != 0) System.exit(status);
        });
        try {
            while (true) serve(Path.of("request"));
        } catch (Throwable error) {
            error.printStackTrace();
            System.exit(1);
        }
    }

    static void serve(Path request) throws Exception {
        while (!Files.exists(request)) Thread.sleep(50);

        var command = Files.readString(request).split(" ");
        var tool = Class.forName("org.apache.kafka.tools." + command[0]);
        Object arguments = Arrays.copyOfRange(command, 1, command.length);
        try (var response = new PrintStream("response")) {
            System.setOut(response);
            tool.getMethod("main", String[].class).invoke(null, arguments);
        }
        Files.delete(request);
    }
}
