import jakarta.jms.Connection;
import jakarta.jms.Destination;
import jakarta.jms.JMSException;
import jakarta.jms.Message;
import jakarta.jms.MessageConsumer;
import jakarta.jms.MessageProducer;
import jakarta.jms.Queue;
import jakarta.jms.QueueBrowser;
import jakarta.jms.Session;
import jakarta.jms.TextMessage;
import java.util.ArrayList;
import java.util.Enumeration;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.function.Consumer;
import org.apache.activemq.ActiveMQConnection;
import org.apache.activemq.ActiveMQConnectionFactory;
import org.apache.activemq.command.ActiveMQQueue;

/** The steps that scenarios share. Unless a scenario says otherwise, the client has its default settings. */
abstract class Steps {
    static final boolean IS_POSTHOUSE = System.getenv("ORIGINAL_BROKER") == null;
    static final String URI = System.getenv("OPENWIRE_URI");
    /** One node, without `failover:`. */
    static final String FIRST_NODE = URI.replaceAll("failover:\\(|,.*", "");

    interface WithQueue {
        void run(ActiveMQConnection connection, Session session, Queue queue) throws Exception;
    }

    static void run(String name, WithQueue scenario) {
        run(name, factory -> {}, scenario);
    }

    /** Runs a scenario with a new connection, a session that acknowledges by itself, and a queue that is unused. */
    static void run(String name, Consumer<ActiveMQConnectionFactory> settings, WithQueue scenario) {
        if (!name.contains(System.getenv().getOrDefault("ONLY", ""))) {
            return;
        }
        Checks.run(name, () -> {
            try (ActiveMQConnection connection = connect(settings)) {
                scenario.run(connection, session(connection), new ActiveMQQueue(Checks.unique("queue")));
            }
        });
    }

    static ActiveMQConnection connect() throws JMSException {
        return connect(factory -> {});
    }

    static ActiveMQConnection connect(Consumer<ActiveMQConnectionFactory> settings) throws JMSException {
        var factory = new ActiveMQConnectionFactory("guest", "guest", URI);
        settings.accept(factory);
        var connection = (ActiveMQConnection) factory.createConnection();
        try {
            connection.start();
        } catch (JMSException refusal) {
            connection.close();
            throw refusal;
        }
        return connection;
    }

    static Session session(Connection connection) throws JMSException {
        return connection.createSession(false, Session.AUTO_ACKNOWLEDGE);
    }

    static Session transacted(Connection connection) throws JMSException {
        return connection.createSession(true, Session.SESSION_TRANSACTED);
    }

    static void send(Session session, Destination to, String... texts) throws JMSException {
        for (String text : texts) {
            send(session, to, session.createTextMessage(text));
        }
    }

    static void send(Session session, Destination to, String text, Map<String, ?> properties) throws JMSException {
        Message message = session.createTextMessage(text);
        for (var property : properties.entrySet()) {
            message.setObjectProperty(property.getKey(), property.getValue());
        }
        send(session, to, message);
    }

    static void send(Session session, Destination to, Message message) throws JMSException {
        try (MessageProducer producer = session.createProducer(to)) {
            producer.send(message);
        }
    }

    static Message next(MessageConsumer consumer) throws JMSException {
        return Objects.requireNonNull(consumer.receive(Checks.PATIENCE_SECONDS * 1000L), "no message has come");
    }

    static String text(Message message) throws JMSException {
        return ((TextMessage) message).getText();
    }

    /** Takes messages with these texts, and returns the last. */
    static Message expect(MessageConsumer consumer, String... texts) throws JMSException {
        Message message = null;
        for (String text : texts) {
            message = next(consumer);
            Checks.equal(text(message), text, "the next message");
        }
        return message;
    }

    /** Takes a message, which has been delivered so often. */
    static Message expect(MessageConsumer consumer, String text, int deliveries) throws JMSException {
        Message message = expect(consumer, text);
        Checks.equal(message.getIntProperty("JMSXDeliveryCount"), deliveries, "the deliveries of " + text);
        Checks.equal(message.getJMSRedelivered(), deliveries > 1, "whether " + text + " is redelivered");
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
                texts.add(text((Message) all.nextElement()));
            }
        }
        return texts;
    }

    /** Takes the dead letter whose property `origin` names the queue. */
    static Message deadLetter(Session session, Queue origin) throws JMSException {
        String selector = "origin = '" + origin.getQueueName() + "'";
        try (MessageConsumer consumer = session.createConsumer(session.createQueue("ActiveMQ.DLQ"), selector)) {
            return next(consumer);
        }
    }

    static void contains(Object text, String part) {
        Checks.equal(String.valueOf(text).contains(part), true, "whether \"" + text + "\" has \"" + part + "\"");
    }

    /** Returns the exception, which must be of exactly that class. */
    static Exception refused(Class<? extends Exception> kind, Checks.Scenario action) throws Exception {
        try {
            action.run();
        } catch (Exception refusal) {
            if (refusal.getClass() == kind) {
                return refusal;
            }
            throw refusal;
        }
        throw new AssertionError("expected a " + kind.getSimpleName() + ", got none");
    }
}
