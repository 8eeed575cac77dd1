import jakarta.jms.Connection;
import jakarta.jms.Message;
import jakarta.jms.MessageConsumer;
import jakarta.jms.Queue;
import jakarta.jms.Session;
import jakarta.jms.Topic;
import java.util.Map;
import org.apache.qpid.jms.JmsConnectionFactory;

/** What programs for ActiveMQ Classic rely on beyond the specification. */
final class ClassicHabits extends Scenarios {
    private ClassicHabits() {}

    static void runAll() {
        run("scheduled delay", ClassicHabits::scheduledDelay);
        run("scheduled period", ClassicHabits::scheduledPeriod);
        run("virtual topic", ClassicHabits::virtualTopic);
        run("composite", ClassicHabits::compositeDestinations);
        run("exclusive", ClassicHabits::exclusiveConsumer);
        run("dead letters", ClassicHabits::deadLetters);
        // It waits for the next full minute.
        if (System.getenv("POSTHOUSE_LONG") != null) {
            run("cron", ClassicHabits::cron);
        }
    }

    static void scheduledDelay(Session session) throws Exception {
        Queue queue = session.createQueue("delayed");
        send(session, queue, "next hour", Map.of("AMQ_SCHEDULED_DELAY", 3_600_000));
        long sent = System.currentTimeMillis();
        send(session, queue, "soon", Map.of("AMQ_SCHEDULED_DELAY", 1000L));
        expectOnly(session, queue, "soon");
        // ActiveMQ rounds the start down to half a second.
        notBefore(sent + 500);
    }

    static void scheduledPeriod(Session session) throws Exception {
        Queue queue = session.createQueue("ticks");
        long sent = System.currentTimeMillis();
        send(session, queue, "tick", Map.of("AMQ_SCHEDULED_PERIOD", 500L, "AMQ_SCHEDULED_REPEAT", 2));
        MessageConsumer consumer = session.createConsumer(queue);
        expect(consumer, "tick", "tick", "tick");
        notBefore(sent + 500);
        send(session, queue, "no fourth", Map.of("AMQ_SCHEDULED_DELAY", 1000L));
        expect(consumer, "no fourth");
    }

    static void cron(Session session) throws Exception {
        Queue queue = session.createQueue("minutes");
        long due = (System.currentTimeMillis() / 60_000 + 1) * 60_000;
        send(session, queue, "minute", Map.of("AMQ_SCHEDULED_CRON", "* * * * *"));
        Message message = session.createConsumer(queue).receive((60L + Checks.PATIENCE_SECONDS) * 1000);
        Checks.equal(message != null, true, "a message has come");
        notBefore(due);
    }

    static void virtualTopic(Session session) throws Exception {
        Queue shipping = session.createQueue("Consumer.shipping.VirtualTopic.Orders");
        session.createConsumer(shipping).close();
        MessageConsumer billing = session.createConsumer(session.createQueue("Consumer.billing.VirtualTopic.Orders"));
        Topic topic = session.createTopic("VirtualTopic.Orders");
        MessageConsumer subscriber = session.createConsumer(topic);
        send(session, topic, "order");
        expect(billing, "order");
        expect(subscriber, "order");
        expectOnly(session, shipping, "order");
    }

    static void compositeDestinations(Session session) throws Exception {
        MessageConsumer subscriber = session.createConsumer(session.createTopic("c"));
        send(session, session.createQueue("a,b,topic://c"), "copy");
        expect(subscriber, "copy");
        expectOnly(session, session.createQueue("a"), "copy");
        MessageConsumer both = session.createConsumer(session.createQueue("a,b"));
        expect(both, "copy");
        send(session, session.createQueue("a"), "only a");
        expect(both, "only a");
    }

    static void exclusiveConsumer(Session session) throws Exception {
        Queue queue = session.createQueue("ledger");
        Queue exclusive = session.createQueue("ledger?consumer.exclusive=true");
        MessageConsumer first = session.createConsumer(exclusive);
        try (Connection other = connect("guest", null)) {
            MessageConsumer second = other.createSession().createConsumer(exclusive);
            for (int entry = 0; entry < 6; entry++) {
                send(session, queue, "entry " + entry);
                expect(first, "entry " + entry);
            }
            first.close();
            send(session, queue, "taken over");
            expect(second, "taken over");
        }
    }

    /** ActiveMQ leaves the counting to the client, whose limit is six by default only with OpenWire. */
    static void deadLetters(Session observer) throws Exception {
        Queue queue = observer.createQueue("poisoned");
        send(observer, queue, "poison");
        String limit = KIND.equals("activemq") ? "?jms.redeliveryPolicy.maxRedeliveries=6" : "";
        try (Connection connection = new JmsConnectionFactory("guest", "guest", ADDRESS + limit).createConnection()) {
            connection.start();
            Session session = connection.createSession(Session.SESSION_TRANSACTED);
            MessageConsumer consumer = session.createConsumer(queue);
            for (int count = 1; count <= 7; count++) {
                Checks.equal(expect(consumer, "poison").getIntProperty("JMSXDeliveryCount"), count, "deliveries");
                session.rollback();
            }
            send(observer, queue, "wholesome");
            expect(consumer, "wholesome");
            expectOnly(observer, observer.createQueue("ActiveMQ.DLQ"), "poison");
        }
    }
}
