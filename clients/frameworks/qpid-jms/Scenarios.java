import jakarta.jms.Connection;
import jakarta.jms.Destination;
import jakarta.jms.JMSException;
import jakarta.jms.Message;
import jakarta.jms.MessageConsumer;
import jakarta.jms.MessageProducer;
import jakarta.jms.Queue;
import jakarta.jms.QueueBrowser;
import jakarta.jms.Session;
import java.net.URI;
import java.util.ArrayList;
import java.util.Enumeration;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import org.apache.qpid.jms.JmsConnectionFactory;

/** The steps that scenarios share. */
abstract class Scenarios {
    static final String KIND = System.getenv().getOrDefault("ORIGINAL_BROKER", "posthouse");
    static final URI BROKER = URI.create(System.getenv("AMQP_URI"));
    static final String ADDRESS = "amqp://" + BROKER.getHost() + ":" + BROKER.getPort();

    interface InSession {
        void run(Session session) throws Exception;
    }

    /** Runs a scenario with a connection of its own, whose client id is the scenario's name. */
    static void run(String name, InSession scenario) {
        Checks.run(name, () -> {
            try (Connection connection = connect("guest", name)) {
                scenario.run(connection.createSession());
            }
        });
    }

    static Connection connect(String user, String clientId) throws JMSException {
        Connection connection = new JmsConnectionFactory(user, user, ADDRESS).createConnection();
        if (clientId != null) {
            connection.setClientID(clientId);
        }
        connection.start();
        return connection;
    }

    static void send(Session session, Destination to, String text) throws JMSException {
        send(session, to, text, Map.of());
    }

    static void send(Session session, Destination to, String text, Map<String, ?> properties) throws JMSException {
        Message message = session.createTextMessage(text);
        for (var property : properties.entrySet()) {
            message.setObjectProperty(property.getKey(), property.getValue());
        }
        try (MessageProducer producer = session.createProducer(to)) {
            producer.send(message);
        }
    }

    static Message next(MessageConsumer consumer) throws JMSException {
        return Objects.requireNonNull(consumer.receive(Checks.PATIENCE_SECONDS * 1000L), "no message has come");
    }

    /** Takes messages with these texts, and returns the last. */
    static Message expect(MessageConsumer consumer, String... texts) throws JMSException {
        Message message = null;
        for (String text : texts) {
            message = next(consumer);
            Checks.equal(message.getBody(String.class), text, "the next message");
        }
        return message;
    }

    /** Empties a queue. A further message shows that it had no more than these. */
    static void expectOnly(Session session, Queue queue, String... texts) throws JMSException {
        try (MessageConsumer consumer = session.createConsumer(queue)) {
            expect(consumer, texts);
            send(session, queue, "the end");
            expect(consumer, "the end");
        }
    }

    static List<String> browse(Session session, Queue queue, String selector) throws JMSException {
        List<String> texts = new ArrayList<>();
        try (QueueBrowser browser = session.createBrowser(queue, selector)) {
            for (Enumeration<?> all = browser.getEnumeration(); all.hasMoreElements(); ) {
                texts.add(((Message) all.nextElement()).getBody(String.class));
            }
        }
        return texts;
    }

    static void notBefore(long time) {
        Checks.equal(Math.max(0, time - System.currentTimeMillis()), 0L, "milliseconds by which it is early");
    }

    static void refused(Class<? extends JMSException> kind, Checks.Scenario action) throws Exception {
        try {
            action.run();
        } catch (JMSException refusal) {
            if (kind.isInstance(refusal)) {
                return;
            }
            throw refusal;
        }
        throw new AssertionError("expected a " + kind.getSimpleName() + ", got none");
    }
}
