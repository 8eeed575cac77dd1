import jakarta.jms.BytesMessage;
import jakarta.jms.Connection;
import jakarta.jms.DeliveryMode;
import jakarta.jms.Destination;
import jakarta.jms.InvalidClientIDException;
import jakarta.jms.InvalidDestinationException;
import jakarta.jms.JMSException;
import jakarta.jms.MapMessage;
import jakarta.jms.Message;
import jakarta.jms.MessageConsumer;
import jakarta.jms.MessageProducer;
import jakarta.jms.Queue;
import jakarta.jms.Session;
import jakarta.jms.StreamMessage;
import jakarta.jms.TemporaryQueue;
import jakarta.jms.Topic;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.UUID;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;

/** What the specification of JMS promises. */
final class Specification extends Scenarios {
    private Specification() {}

    static void runAll() {
        run("bodies", Specification::bodies);
        run("headers", Specification::headersAndProperties);
        run("selectors", Specification::selectorsAndBrowsers);
        run("topics", Specification::topics);
        run("durable", Specification::durableSubscription);
        run("replies", Specification::temporaryDestinations);
        run("transactions", Specification::transactions);
        run("recovery", Specification::recovery);
        run("delay", Specification::deliveryDelay);
        run("groups", Specification::groups);
        run("unique", session -> refused(InvalidClientIDException.class, () -> connect("guest", "unique")));
    }

    static void runThoseThatClassicLacks() {
        run("shared", Specification::sharedSubscriptions);
    }

    static void bodies(Session session) throws Exception {
        Queue queue = session.createQueue("bodies");
        byte[] large = new byte[1 << 20];
        new Random(1).nextBytes(large);
        BytesMessage bytes = session.createBytesMessage();
        bytes.writeBytes(large);
        MapMessage map = session.createMapMessage();
        map.setChar("size", 'L');
        StreamMessage stream = session.createStreamMessage();
        stream.writeDouble(1.5);
        UUID object = UUID.randomUUID();
        MessageProducer anywhere = session.createProducer(null);
        for (Message message : List.of(bytes, map, stream, session.createObjectMessage(object))) {
            anywhere.send(queue, message);
        }
        anywhere.send(queue, session.createMessage());
        anywhere.send(queue, session.createTextMessage("caf\u00e9"));
        MessageConsumer consumer = session.createConsumer(queue);
        Checks.equal(next(consumer).getBody(byte[].class), large, "the bytes");
        Checks.equal(((MapMessage) next(consumer)).getObject("size"), 'L', "the map");
        Checks.equal(((StreamMessage) next(consumer)).readObject(), 1.5, "the stream");
        Checks.equal(next(consumer).getBody(UUID.class), object, "the object");
        expect(consumer, null, "caf\u00e9");
    }

    static void headersAndProperties(Session session) throws Exception {
        Queue queue = session.createQueue("headers");
        Map<String, Object> properties = Map.of(
            "yes", true, "tiny", (byte) -1, "small", (short) 2, "whole", 3, "large", 1L << 40,
            "rough", 0.5f, "fine", 0.1, "word", "tea", "JMSXGroupID", "g", "JMSXGroupSeq", 7);
        Message sent = session.createTextMessage("full");
        for (var property : properties.entrySet()) {
            sent.setObjectProperty(property.getKey(), property.getValue());
        }
        sent.setJMSType("order");
        sent.setJMSCorrelationID("c");
        sent.setJMSReplyTo(session.createTopic("answers"));
        MessageProducer producer = session.createProducer(queue);
        producer.send(sent, DeliveryMode.PERSISTENT, 7, 3_600_000);
        List<String> selectors = new ArrayList<>(List.of(
            "yes", "tiny = -1", "small = 2", "whole BETWEEN 3 AND 4", "large = 1099511627776", "rough = 0.5",
            "fine < 0.2", "word LIKE 't_a'", "JMSXGroupID = 'g'", "JMSXGroupSeq = 7", "JMSType = 'order'",
            "JMSCorrelationID = 'c'", "JMSPriority = 7", "JMSDeliveryMode = 'PERSISTENT'",
            "JMSTimestamp = " + sent.getJMSTimestamp(), "JMSExpiration = " + sent.getJMSExpiration(),
            "JMSMessageID = '" + sent.getJMSMessageID() + "'"));
        if (!KIND.equals("artemis")) {
            selectors.addAll(List.of("JMSXDeliveryCount = 1", "JMSRedelivered = FALSE"));
        }
        List<String> wrong = new ArrayList<>();
        for (String selector : selectors) {
            String opposite = "NOT (" + selector + ")";
            if (browse(session, queue, selector).isEmpty() || !browse(session, queue, opposite).isEmpty()) {
                wrong.add(selector);
            }
        }
        Checks.equal(wrong, List.of(), "selectors with a wrong result");
        Message got = expect(session.createConsumer(queue), "full");
        Checks.equal(headersOf(got), headersOf(sent), "the headers");
        for (var property : properties.entrySet()) {
            Checks.equal(got.getObjectProperty(property.getKey()), property.getValue(), property.getKey());
        }
    }

    private static List<Object> headersOf(Message it) throws JMSException {
        return List.of(
            it.getJMSMessageID(), it.getJMSCorrelationID(), it.getJMSType(), it.getJMSPriority(), it.getJMSReplyTo(),
            it.getJMSDestination(), it.getJMSDeliveryMode(), it.getJMSTimestamp(), it.getJMSExpiration());
    }

    static void selectorsAndBrowsers(Session session) throws Exception {
        Queue queue = session.createQueue("sizes");
        send(session, queue, "small", Map.of("size", 3));
        send(session, queue, "large", Map.of("size", 12));
        Checks.equal(browse(session, queue, null), List.of("small", "large"), "the queue");
        try (MessageConsumer consumer = session.createConsumer(queue, "size > 5")) {
            expect(consumer, "large");
            Checks.equal(consumer.receiveNoWait(), null, "a further match");
        }
        expectOnly(session, queue, "small");
    }

    static void topics(Session session) throws Exception {
        Topic topic = session.createTopic("weather.north");
        send(session, topic, "early");
        MessageConsumer all = session.createConsumer(session.createTopic("weather.*"));
        MessageConsumer notLocal = session.createConsumer(topic, null, true);
        MessageConsumer selective = session.createConsumer(topic, "far");
        send(session, topic, "near");
        try (Connection other = connect("guest", null)) {
            send(other.createSession(), topic, "far", Map.of("far", true));
        }
        expect(all, "near", "far");
        expect(notLocal, "far");
        expect(selective, "far");
    }

    static void durableSubscription(Session publisher) throws Exception {
        Topic topic = publisher.createTopic("news");
        try (Connection connection = connect("guest", "reader")) {
            connection.createSession().createDurableConsumer(topic, "daily", "page = 1", false);
        }
        send(publisher, topic, "excluded", Map.of("page", 2));
        send(publisher, topic, "kept", Map.of("page", 1));
        try (Connection connection = connect("guest", "reader")) {
            Session session = connection.createSession();
            try (MessageConsumer consumer = session.createDurableConsumer(topic, "daily", "page = 1", false)) {
                expect(consumer, "kept");
            }
            send(publisher, topic, "dropped", Map.of("page", 1));
            session.unsubscribe("daily");
            refused(InvalidDestinationException.class, () -> session.unsubscribe("daily"));
            MessageConsumer anew = session.createDurableConsumer(topic, "daily", "page = 1", false);
            send(publisher, topic, "new", Map.of("page", 1));
            expect(anew, "new");
        }
    }

    static void sharedSubscriptions(Session publisher) throws Exception {
        for (boolean isDurable : new boolean[] {false, true}) {
            Topic topic = publisher.createTopic("jobs." + isDurable);
            BlockingQueue<Message> taken = new LinkedBlockingQueue<>();
            try (Connection one = connect("guest", null); Connection other = connect("guest", null)) {
                for (Session it : List.of(one.createSession(), other.createSession())) {
                    (isDurable ? it.createSharedDurableConsumer(topic, "crew") : it.createSharedConsumer(topic, "crew"))
                        .setMessageListener(taken::add);
                }
                for (int job = 0; job < 6; job++) {
                    send(publisher, topic, "job " + job);
                    Checks.equal(Checks.next(taken, "a job").getBody(String.class), "job " + job, "the next job");
                }
            }
        }
    }

    static void temporaryDestinations(Session caller) throws Exception {
        Queue requests = caller.createQueue("requests");
        TemporaryQueue temporary = caller.createTemporaryQueue();
        try (Connection other = connect("guest", null)) {
            Session server = other.createSession();
            MessageConsumer incoming = server.createConsumer(requests);
            Destination heard = null;
            for (Destination replyTo : List.of(caller.createTemporaryTopic(), temporary)) {
                try (MessageConsumer replies = caller.createConsumer(replyTo)) {
                    Message request = caller.createTextMessage("request");
                    request.setJMSReplyTo(replyTo);
                    caller.createProducer(requests).send(request);
                    heard = expect(incoming, "request").getJMSReplyTo();
                    send(server, heard, "reply");
                    expect(replies, "reply");
                }
            }
            temporary.delete();
            Destination deleted = heard;
            // Artemis accepts such a message.
            if (!KIND.equals("artemis")) {
                refused(JMSException.class, () -> send(server, deleted, "late"));
            }
        }
    }

    static void transactions(Session observer) throws Exception {
        Queue orders = observer.createQueue("orders");
        Queue bills = observer.createQueue("bills");
        send(observer, orders, "order");
        try (Connection connection = connect("guest", null)) {
            Session session = connection.createSession(Session.SESSION_TRANSACTED);
            MessageConsumer consumer = session.createConsumer(orders);
            expect(consumer, "order");
            send(session, bills, "draft");
            session.rollback();
            Checks.equal(expect(consumer, "order").getIntProperty("JMSXDeliveryCount"), 2, "deliveries");
            send(session, bills, "bill");
            send(session, session.createTopic("unheard"), "notice");
            expectOnly(observer, bills);
            consumer.close();
            session.commit();
        }
        expectOnly(observer, bills, "bill");
        expectOnly(observer, orders);
    }

    static void recovery(Session observer) throws Exception {
        Queue queue = observer.createQueue("letters");
        send(observer, queue, "one");
        send(observer, queue, "two");
        try (Connection connection = connect("guest", null)) {
            Session session = connection.createSession(Session.CLIENT_ACKNOWLEDGE);
            MessageConsumer consumer = session.createConsumer(queue);
            expect(consumer, "one").acknowledge();
            expect(consumer, "two");
            session.recover();
            Checks.equal(expect(consumer, "two").getJMSRedelivered(), true, "redelivered");
        }
        expectOnly(observer, queue, "two");
    }

    static void deliveryDelay(Session session) throws Exception {
        Queue queue = session.createQueue("reminders");
        MessageProducer producer = session.createProducer(queue);
        producer.setDeliveryDelay(3_600_000);
        producer.send(session.createTextMessage("next hour"));
        producer.setDeliveryDelay(500);
        Message soon = session.createTextMessage("soon");
        producer.send(soon);
        expectOnly(session, queue, "soon");
        notBefore(soon.getJMSDeliveryTime());
    }

    /** Neither worker acknowledges, so each keeps the groups that it has begun. */
    static void groups(Session publisher) throws Exception {
        record Taken(Connection worker, Message message) {}
        for (String selector : new String[] {null, "step >= 0"}) {
            Queue queue = publisher.createQueue(Checks.unique("groups"));
            BlockingQueue<Taken> taken = new LinkedBlockingQueue<>();
            try (Connection one = connect("guest", null); Connection other = connect("guest", null)) {
                for (Connection worker : List.of(one, other)) {
                    worker.createSession(Session.CLIENT_ACKNOWLEDGE).createConsumer(queue, selector)
                        .setMessageListener(message -> taken.add(new Taken(worker, message)));
                }
                Map<String, Connection> owners = new HashMap<>();
                for (int step = 0; step < 15; step++) {
                    String group = "group " + step % 3;
                    send(publisher, queue, group, Map.of("JMSXGroupID", group, "step", step));
                    Taken next = Checks.next(taken, "step " + step);
                    Checks.equal(next.message().getIntProperty("step"), step, "the step");
                    owners.putIfAbsent(group, next.worker());
                    Checks.equal(next.worker(), owners.get(group), "the worker of " + group);
                }
            }
        }
    }
}
