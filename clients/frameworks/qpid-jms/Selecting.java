import jakarta.jms.Connection;
import jakarta.jms.Message;
import jakarta.jms.MessageConsumer;
import jakarta.jms.Queue;
import jakarta.jms.Session;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import org.apache.qpid.jms.JmsConnectionFactory;
import org.apache.qpid.jms.policy.JmsDefaultMessageIDPolicy;

/** Selectors on typed ids and further fields, and groups whose messages are acknowledged one by one. */
final class Selecting extends Scenarios {
    private Selecting() {}

    static void runAll() {
        run("groups between messages", Selecting::groupsStayWithTheirWorkers);
        if (KIND.equals("posthouse")) {
            run("typed ids and further fields", Selecting::fields);
        }
    }

    static void groupsStayWithTheirWorkers(Session publisher) throws Exception {
        for (String selector : new String[] {null, "JMSPriority = 4"}) {
            Queue queue = publisher.createQueue(Checks.unique("pinned"));
            try (Connection one = connect("guest", null); Connection other = connect("guest", null)) {
                Session transacted = one.createSession(Session.SESSION_TRANSACTED);
                MessageConsumer first = transacted.createConsumer(queue, selector);
                send(publisher, queue, "begin", Map.of("JMSXGroupID", "g"));
                expect(first, "begin");
                MessageConsumer second = other.createSession().createConsumer(queue, selector);
                transacted.rollback();
                expect(first, "begin");
                for (int step = 0; step < 4; step++) {
                    transacted.commit();
                    send(publisher, queue, "step " + step, Map.of("JMSXGroupID", "g"));
                    expect(first, "step " + step);
                }
                send(publisher, queue, "end", Map.of("JMSXGroupID", "g"));
                transacted.close();
                expect(second, "step 3", "end");
            }
        }
    }

    /** ActiveMQ matches only some of these. */
    static void fields(Session session) throws Exception {
        List<String> wrong = new ArrayList<>();
        var ids = Map.of(
            "UUID", "ID:AMQP_ULONG:42", "UUID_STRING", "ID:AMQP_BINARY:00AB",
            "DEFAULT", "ID:AMQP_UUID:" + UUID.randomUUID());
        for (var id : ids.entrySet()) {
            Queue queue = session.createQueue("fields." + id.getKey());
            var factory = new JmsConnectionFactory("guest", "guest", ADDRESS);
            factory.setPopulateJMSXUserID(true);
            ((JmsDefaultMessageIDPolicy) factory.getMessageIDPolicy()).setMessageIDType(id.getKey());
            Message sent = session.createMapMessage();
            sent.setJMSCorrelationID(id.getValue());
            sent.setJMSReplyTo(session.createTopic("answers"));
            sent.setIntProperty("JMSXGroupSeq", -1);
            sent.setFloatProperty("rough", 1.1f);
            try (Connection connection = factory.createConnection()) {
                connection.createSession().createProducer(queue).send(sent);
            }
            for (String selector : List.of(
                "JMSMessageID = '" + sent.getJMSMessageID() + "'", "JMSMessageID LIKE 'ID:%'",
                "JMSCorrelationID IN ('" + id.getValue() + "')", "JMSCorrelationID <> 'ID:AMQP_ULONG:4'",
                "JMSXUserID = 'guest'", "JMSXGroupSeq = -1", "JMSType IS NULL", "JMSExpiration = 0", "rough = 1.1",
                "JMSDeliveryTime = " + sent.getJMSTimestamp(), "JMSReplyTo = 'topic://answers'",
                "JMSDestination = 'queue://" + queue.getQueueName() + "'")) {
                try (var browser = session.createBrowser(queue, selector)) {
                    if (!browser.getEnumeration().hasMoreElements()) {
                        wrong.add(selector);
                    }
                }
            }
        }
        Checks.equal(wrong, List.of(), "selectors that do not match");
    }
}
