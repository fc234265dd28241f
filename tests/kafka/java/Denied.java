import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.errors.GroupAuthorizationException;
import org.apache.kafka.common.errors.SaslAuthenticationException;
import org.apache.kafka.common.errors.TopicAuthorizationException;

/** Checks that a wrong token and missing rights raise the exceptions that the Javadoc names. */
final class Denied {
    static void check() throws Exception {
        try (var producer = Main.producer(Main.login("wrong"))) {
            BadInput.expect(SaslAuthenticationException.class, () -> producer.partitionsFor("writable"));
        }

        var topic = TopicAuthorizationException.class;
        try (var admin = Main.admin()) {
            BadInput.expect(topic, () -> admin.createTopics(List.of(new NewTopic("new", 1, (short) 3))).all().get());
            BadInput.expect(topic, () -> admin.deleteTopics(List.of("readable")).all().get());
            Main.assertEqual(admin.listTopics().names().get().contains("hidden"), false);
        }
        for (String name : List.of("hidden", "readable")) {
            try (var producer = Main.producer(Map.of())) {
                BadInput.expect(topic, () -> producer.send(new ProducerRecord<>(name, "paid")).get());
            }
        }
        for (String name : List.of("hidden", "writable")) {
            BadInput.expect(topic, () -> BadInput.subscribe(name, Map.of("group.id", "errors", "enable.auto.commit", false)));
        }
        BadInput.expect(GroupAuthorizationException.class, () -> BadInput.subscribe("readable", Map.of("group.id", "other")));
    }
}
