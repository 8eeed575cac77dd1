import jakarta.jms.Connection;
import jakarta.jms.JMSException;
import jakarta.jms.JMSSecurityException;
import jakarta.jms.Message;
import jakarta.jms.MessageConsumer;
import jakarta.jms.MessageProducer;
import jakarta.jms.Queue;
import jakarta.jms.Session;
import jakarta.jms.Topic;
import java.net.HttpURLConnection;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.util.Base64;
import java.util.Map;

/** Scenarios that need Posthouse's HTTP API, or check what only Posthouse promises. */
final class Administered extends Scenarios {
    private Administered() {}

    static void runAll() {
        Checks.run("short-lived consumers", Administered::eachConsumerTakesOne);
        Checks.run("short-lived sessions", Administered::eachSessionOrConnectionTakesOne);
        Checks.run("delivery counts", Administered::unacknowledgedMessagesCountAsFailed);
        Checks.run("selector of a shared subscription", Administered::sharedSubscriptionHasOneSelector);
        Checks.run("private temporary topic", Administered::temporaryTopicIsPrivate);
        Checks.run("topic permissions", Administered::durableSubscriptionNeedsItsTopic);
        Checks.run("permissions", Administered::permissionsHold);
        run("existing queue", Administered::existingQueueWinsOverTheSyntaxInItsName);
        Checks.run("absent subscriber", Administered::absentSubscriberStoresOnlyMatches);
    }

    static void eachConsumerTakesOne() throws Exception {
        Queue queue = quorumQueue(100);
        try (Connection connection = connect("guest", null)) {
            Session session = connection.createSession();
            for (int number = 0; number < 100; number++) {
                try (MessageConsumer consumer = session.createConsumer(queue)) {
                    expect(consumer, "m" + number);
                }
            }
        }
    }

    static void eachSessionOrConnectionTakesOne() throws Exception {
        Queue queue = quorumQueue(6);
        for (int number = 0; number < 6; number++) {
            try (Connection connection = connect("guest", null)) {
                Session session = connection.createSession(number % 3);
                Message message = expect(session.createConsumer(queue), "m" + number);
                Checks.equal(message.getIntProperty("JMSXDeliveryCount"), 1, "deliveries of a prefetched message");
                message.acknowledge();
                if (session.getTransacted()) {
                    session.commit();
                }
                if (number < 3) {
                    session.close();
                }
            }
        }
    }

    static void unacknowledgedMessagesCountAsFailed() throws Exception {
        for (int mode : new int[] {Session.CLIENT_ACKNOWLEDGE, Session.SESSION_TRANSACTED}) {
            Queue queue = quorumQueue(1);
            for (int count = 1; count <= 3; count++) {
                try (Connection connection = connect("guest", null)) {
                    MessageConsumer consumer = connection.createSession(mode).createConsumer(queue);
                    Checks.equal(expect(consumer, "m0").getIntProperty("JMSXDeliveryCount"), count, "deliveries");
                    if (count == 1) {
                        consumer.close();
                    }
                }
            }
        }
    }

    static void sharedSubscriptionHasOneSelector() throws Exception {
        try (Connection one = connect("guest", null); Connection other = connect("guest", null)) {
            Session first = one.createSession();
            Session second = other.createSession();
            Topic topic = first.createTopic("prices");
            MessageConsumer member = first.createSharedConsumer(topic, "s", "JMSPriority = 4");
            refused(JMSException.class, () -> second.createSharedConsumer(topic, "s", "JMSPriority > 0"));
            refused(JMSException.class, () -> second.createSharedConsumer(topic, "s"));
            Topic another = first.createTopic("another");
            refused(JMSException.class, () -> second.createSharedConsumer(another, "s", "JMSPriority = 4"));
            second.createSharedConsumer(topic, "s", "JMSPriority = 4").close();
            send(second, topic, "price");
            expect(member, "price");
        }
    }

    static void temporaryTopicIsPrivate() throws Exception {
        try (Connection one = connect("guest", null); Connection other = connect("guest", null)) {
            Session caller = one.createSession();
            Session server = other.createSession();
            MessageConsumer everything = server.createConsumer(server.createTopic(">"));
            Message request = caller.createTextMessage("request");
            request.setJMSReplyTo(caller.createTemporaryTopic());
            MessageConsumer replies = caller.createConsumer(request.getJMSReplyTo());
            caller.createProducer(caller.createTopic("requests")).send(request);
            Topic replyTo = (Topic) expect(everything, "request").getJMSReplyTo();
            send(server, replyTo, "reply");
            send(server, server.createTopic("public"), "public");
            expect(replies, "reply");
            expect(everything, "public");
            Topic byName = server.createTopic(replyTo.getTopicName());
            refused(JMSSecurityException.class, () -> server.createConsumer(byName));
        }
    }

    static void durableSubscriptionNeedsItsTopic() throws Exception {
        put("users/ann", "{'password': 'ann', 'tags': ''}");
        put("permissions/%2f/ann", "{'configure': '.*', 'write': '.*', 'read': '.*'}");
        put("topic-permissions/%2f/ann", "{'exchange': 'amq.topic', 'write': '^public', 'read': '^public'}");
        try (Connection connection = connect("guest", "app")) {
            Session session = connection.createSession();
            session.createDurableConsumer(session.createTopic("secret"), "news").close();
            send(session, session.createTopic("secret"), "kept");
        }
        try (Connection connection = connect("ann", "app")) {
            Session session = connection.createSession();
            refused(JMSException.class, () -> session.unsubscribe("news"));
            Topic allowed = session.createTopic("public");
            refused(JMSSecurityException.class, () -> session.createDurableConsumer(allowed, "news"));
        }
        try (Connection connection = connect("guest", "app")) {
            Session session = connection.createSession();
            try (MessageConsumer consumer = session.createDurableConsumer(session.createTopic("secret"), "news")) {
                expect(consumer, "kept");
            }
            session.unsubscribe("news");
        }
    }

    static void permissionsHold() throws Exception {
        put("users/bob", "{'password': 'bob', 'tags': ''}");
        put("permissions/%2f/bob", "{'configure': '^$', 'write': '^$', 'read': '^$'}");
        Queue queue = quorumQueue(1);
        try (Connection connection = connect("bob", "bob")) {
            Session session = connection.createSession();
            refused(JMSSecurityException.class, () -> session.createConsumer(queue));
            refused(JMSSecurityException.class, () -> session.createBrowser(queue).getEnumeration());
            refused(JMSSecurityException.class, () -> session.createDurableConsumer(session.createTopic("t"), "s"));
        }
    }

    static void existingQueueWinsOverTheSyntaxInItsName(Session session) throws Exception {
        put("queues/%2f/salt,pepper", "{'durable': true}");
        send(session, session.createQueue("salt,pepper"), "both");
        expectOnly(session, session.createQueue("salt"));
        expectOnly(session, session.createQueue("/queues/salt%2Cpepper"), "both");
    }

    static void absentSubscriberStoresOnlyMatches() throws Exception {
        // What the selector excludes would push the match out, if it were stored.
        put("policies/%2f/short", "{'pattern': 'absent', 'definition': {'max-length': 2}}");
        try (Connection connection = connect("guest", "absent")) {
            Session session = connection.createSession();
            Topic topic = session.createTopic("alarms");
            session.createDurableConsumer(topic, "urgent", "level = 0", false).close();
            for (int level = 0; level < 5; level++) {
                send(session, topic, "level " + level, Map.of("level", level));
            }
            expect(session.createDurableConsumer(topic, "urgent", "level = 0", false), "level 0");
        }
    }

    /** A new quorum queue with the messages m0, m1 and so on. */
    private static Queue quorumQueue(int messages) throws Exception {
        String name = Checks.unique("jms");
        put("queues/%2f/" + name, "{'durable': true, 'arguments': {'x-queue-type': 'quorum'}}");
        try (Connection connection = connect("guest", null)) {
            Session session = connection.createSession();
            Queue queue = session.createQueue("/queues/" + name);
            MessageProducer producer = session.createProducer(queue);
            for (int number = 0; number < messages; number++) {
                producer.send(session.createTextMessage("m" + number));
            }
            return queue;
        }
    }

    /** Makes an object by the HTTP API. The JSON has single quotes for double ones. */
    private static void put(String path, String json) throws Exception {
        URI uri = URI.create("http://" + System.getenv("HTTP_ADDRESS") + "/api/" + path);
        HttpURLConnection call = (HttpURLConnection) uri.toURL().openConnection();
        String login = Base64.getEncoder().encodeToString("guest:guest".getBytes(StandardCharsets.UTF_8));
        call.setRequestMethod("PUT");
        call.setRequestProperty("Authorization", "Basic " + login);
        call.setRequestProperty("Content-Type", "application/json");
        call.setDoOutput(true);
        call.getOutputStream().write(json.replace('\'', '"').getBytes(StandardCharsets.UTF_8));
        Checks.equal(call.getResponseCode(), 201, "the status of PUT " + path);
    }
}
