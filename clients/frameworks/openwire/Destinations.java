import jakarta.jms.Destination;
import jakarta.jms.InvalidClientIDException;
import jakarta.jms.InvalidDestinationException;
import jakarta.jms.JMSException;
import jakarta.jms.Message;
import jakarta.jms.MessageConsumer;
import jakarta.jms.Queue;
import jakarta.jms.Session;
import jakarta.jms.TemporaryQueue;
import jakarta.jms.Topic;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import org.apache.activemq.ActiveMQConnection;
import org.apache.activemq.ScheduledMessage;
import org.apache.activemq.command.ActiveMQDestination;
import org.apache.activemq.command.ActiveMQTempQueue;

/** Which consumer gets a message, and when. */
final class Destinations extends Steps {
    private Destinations() {}

    static void runAll() {
        run("selectors and browsers", Destinations::selecting);
        run("topics with wildcards", Destinations::wildcards);
        run("no local messages", Destinations::noLocal);
        run("a durable subscription", Destinations::durable);
        run("a client id in use", factory -> factory.setClientID("taken"), (connection, session, queue) ->
            refused(InvalidClientIDException.class, () -> connect(factory -> factory.setClientID("taken"))));
        run("replies to temporary destinations", Destinations::replies);
        run("the end of a temporary queue", Destinations::endOfTemporary);
        run("message groups", Destinations::groups);
        run("an exclusive consumer", Destinations::exclusive);
        run("a composite destination", Destinations::composite);
        run("a virtual topic", Destinations::virtualTopic);
        run("scheduled messages", Destinations::scheduling);
    }

    private static void selecting(ActiveMQConnection connection, Session session, Queue queue) throws JMSException {
        for (int level = 1; level <= 4; level++) {
            send(session, queue, "level " + level, Map.of("level", level, "JMSCorrelationID", "job " + level));
        }
        Message last = session.createTextMessage("typed");
        last.setJMSType("note");
        send(session, queue, last);
        Checks.equal(browse(session, queue, "level BETWEEN 2 AND 3"), List.of("level 2", "level 3"), "what is browsed");
        String byHeaders = "JMSType = 'note' AND JMSPriority = 4 AND JMSDeliveryMode = 'PERSISTENT' AND JMSTimestamp = "
            + last.getJMSTimestamp() + " AND JMSMessageID = '" + last.getJMSMessageID() + "'";
        Checks.equal(browse(session, queue, byHeaders), List.of("typed"), "what is browsed by its headers");
        try (MessageConsumer consumer = session.createConsumer(queue, "level > 3 OR JMSCorrelationID LIKE '% 2'")) {
            expect(consumer, "level 2", "level 4");
        }
        expectOnly(session, queue, "level 1", "level 3", "typed");
    }

    private static void wildcards(ActiveMQConnection connection, Session session, Queue queue) throws JMSException {
        String root = queue.getQueueName();
        MessageConsumer all = session.createConsumer(session.createTopic(root + ".>"));
        MessageConsumer some = session.createConsumer(session.createTopic(root + ".*.east"), "size > 1");
        send(session, session.createTopic(root + ".tea.west"), "a", Map.of("size", 2));
        send(session, session.createTopic(root + ".tea.east"), "b", Map.of("size", 1));
        send(session, session.createTopic(root + ".rice.east"), "c", Map.of("size", 2));
        expect(all, "a", "b", "c");
        Checks.equal(expect(some, "c").getJMSDestination(), session.createTopic(root + ".rice.east"), "the topic");
    }

    private static void noLocal(ActiveMQConnection connection, Session session, Queue queue) throws JMSException {
        Topic topic = session.createTopic(queue.getQueueName());
        MessageConsumer subscriber = session.createConsumer(topic, null, true);
        send(session(connection), topic, "own");
        try (var other = connect()) {
            send(session(other), topic, "foreign");
        }
        expect(subscriber, "foreign");
    }

    private static void durable(ActiveMQConnection connection, Session session, Queue queue) throws Exception {
        Topic topic = session.createTopic(queue.getQueueName());
        String client = Checks.unique("client");
        try (var first = connect(factory -> factory.setClientID(client))) {
            session(first).createDurableSubscriber(topic, "news", "size > 1", false);
        }
        send(session, topic, "small", Map.of("size", 1));
        send(session, topic, "large", Map.of("size", 2));
        try (var again = connect(factory -> factory.setClientID(client))) {
            Session own = session(again);
            try (MessageConsumer subscriber = own.createDurableSubscriber(topic, "news", "size > 1", false)) {
                Checks.equal(expect(subscriber, "large", 1).getJMSDestination(), topic, "the topic");
                refused(JMSException.class, () -> own.createDurableSubscriber(topic, "news", "size > 1", false));
                refused(JMSException.class, () -> own.unsubscribe("news"));
            }
            send(session, topic, "for the old selector", Map.of("size", 2));
            try (MessageConsumer subscriber = own.createDurableSubscriber(topic, "news")) {
                send(session, topic, "for the new one");
                expect(subscriber, "for the new one");
            }
            own.unsubscribe("news");
            refused(InvalidDestinationException.class, () -> own.unsubscribe("news"));
        }
    }

    private static void replies(ActiveMQConnection connection, Session session, Queue queue) throws Exception {
        try (var other = connect()) {
            Session responder = session(other);
            MessageConsumer requests = responder.createConsumer(queue);
            for (Destination back : List.of(session.createTemporaryQueue(), session.createTemporaryTopic())) {
                MessageConsumer replies = session.createConsumer(back);
                Message request = session.createTextMessage("request");
                request.setJMSReplyTo(back);
                send(session, queue, request);
                Message got = expect(requests, "request");
                send(responder, got.getJMSReplyTo(), "reply", Map.of("JMSCorrelationID", got.getJMSMessageID()));
                Message reply = expect(replies, "reply");
                Checks.equal(reply.getJMSCorrelationID(), request.getJMSMessageID(), "the correlation id");
                Checks.equal(reply.getJMSDestination(), back, "the reply's destination");
                refused(InvalidDestinationException.class, () -> responder.createConsumer(got.getJMSReplyTo()));
            }
        }
    }

    private static void endOfTemporary(ActiveMQConnection connection, Session session, Queue unused) throws Exception {
        for (boolean isDeleted : new boolean[] {true, false}) {
            ActiveMQConnection owner = connect();
            TemporaryQueue own = session(owner).createTemporaryQueue();
            var queue = new ActiveMQTempQueue(own.getQueueName());
            awaitAdvisory(connection, queue, false);
            send(session, queue, "in time");
            if (isDeleted) {
                own.delete();
            } else {
                owner.close();
            }
            awaitAdvisory(connection, queue, true);
            Message late = session.createTextMessage("too late");
            refused(InvalidDestinationException.class, () -> session.createProducer(null).send(queue, late));
            owner.close();
        }
    }

    private static void awaitAdvisory(ActiveMQConnection connection, ActiveMQDestination of, boolean isDeleted)
        throws InterruptedException {
        long deadline = System.currentTimeMillis() + Checks.PATIENCE_SECONDS * 1000L;
        while (connection.isDeleted(of) != isDeleted && System.currentTimeMillis() < deadline) {
            Thread.sleep(10);
        }
        Checks.equal(connection.isDeleted(of), isDeleted, "whether the client takes the queue for deleted");
    }

    private static void groups(ActiveMQConnection connection, Session session, Queue queue) throws Exception {
        record Delivery(int consumer, Message message) {}
        BlockingQueue<Delivery> deliveries = new LinkedBlockingQueue<>();
        for (int consumer : new int[] {1, 2}) {
            session(connection).createConsumer(queue)
                .setMessageListener(it -> deliveries.add(new Delivery(consumer, it)));
        }
        for (int number = 0; number < 30; number++) {
            send(session, queue, "" + number / 5, Map.of("JMSXGroupID", "group " + number % 5));
        }
        Map<String, Integer> owners = new HashMap<>();
        Map<String, Integer> counts = new HashMap<>();
        for (int number = 0; number < 30; number++) {
            Delivery delivery = Checks.next(deliveries, "a message");
            String group = delivery.message.getStringProperty("JMSXGroupID");
            Checks.equal(delivery.consumer, owners.computeIfAbsent(group, it -> delivery.consumer), "the consumer");
            Checks.equal(text(delivery.message), "" + (counts.merge(group, 1, Integer::sum) - 1), group);
        }
    }

    private static void exclusive(ActiveMQConnection connection, Session session, Queue queue) throws JMSException {
        Queue exclusive = session.createQueue(queue.getQueueName() + "?consumer.exclusive=true");
        MessageConsumer first = session.createConsumer(exclusive);
        MessageConsumer second = session(connection).createConsumer(exclusive);
        send(session, queue, "a", "b", "c", "d");
        expect(first, "a", "b", "c");
        first.close();
        expect(second, "d");
    }

    private static void composite(ActiveMQConnection connection, Session session, Queue queue) throws JMSException {
        String name = queue.getQueueName();
        MessageConsumer subscriber = session.createConsumer(session.createTopic(name));
        send(session, session.createQueue(name + ".a," + name + ".b,topic://" + name), "for all");
        expect(subscriber, "for all");
        MessageConsumer both = session.createConsumer(session.createQueue(name + ".a," + name + ".b"));
        Set<Destination> sources = new HashSet<>();
        sources.add(expect(both, "for all").getJMSDestination());
        sources.add(expect(both, "for all").getJMSDestination());
        Checks.equal(sources, Set.of(session.createQueue(name + ".a"), session.createQueue(name + ".b")), "the queues");
    }

    private static void virtualTopic(ActiveMQConnection connection, Session session, Queue queue) throws JMSException {
        String topic = "VirtualTopic." + queue.getQueueName();
        Queue billing = session.createQueue("Consumer.billing." + topic);
        Queue shipping = session.createQueue("Consumer.shipping." + topic);
        MessageConsumer present = session.createConsumer(billing);
        session.createConsumer(shipping).close();
        send(session, session.createTopic(topic), "order");
        Checks.equal(expect(present, "order").getJMSDestination(), billing, "the destination");
        expectOnly(session, shipping, "order");
    }

    private static void scheduling(ActiveMQConnection connection, Session session, Queue queue) throws JMSException {
        MessageConsumer consumer = session.createConsumer(queue);
        long start = System.currentTimeMillis();
        send(session, queue, "later", Map.of(ScheduledMessage.AMQ_SCHEDULED_DELAY, 1000L));
        expect(consumer, "later");
        Checks.equal(Math.max(0, start + 1000 - System.currentTimeMillis()), 0L, "milliseconds by which it is early");
        send(session, queue, "again", Map.of(
            ScheduledMessage.AMQ_SCHEDULED_DELAY, 100L,
            ScheduledMessage.AMQ_SCHEDULED_PERIOD, 100L,
            ScheduledMessage.AMQ_SCHEDULED_REPEAT, 2));
        Set<String> ids = new HashSet<>();
        for (int copy = 0; copy < 3; copy++) {
            Message message = expect(consumer, "again", 1);
            Checks.equal(ids.add(message.getJMSMessageID()), true, "whether the copy has a new id");
            Checks.equal(message.propertyExists(ScheduledMessage.AMQ_SCHEDULED_ID), true, "whether it names its job");
            Checks.equal(message.propertyExists(ScheduledMessage.AMQ_SCHEDULED_REPEAT), false, "whether it repeats");
        }
    }
}
