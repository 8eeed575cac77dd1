import jakarta.jms.*;
import java.util.*;
import org.apache.activemq.ActiveMQConnectionFactory;
import org.apache.qpid.jms.JmsConnectionFactory;

/**
 * The JMS side of check.py. Each line of input is `TASK URI NAME COUNT`; tcp:// is OpenWire. The answer is one line
 * that describes the messages which were sent or received, with tabs between them.
 */
final class Messages {
    private static final String SELECTOR = "region = 'east'";
    private static final Map<String, Object> TYPED = new TreeMap<>(Map.of(
        "flag", true, "tiny", (byte) -1, "small", (short) 2, "number", 3, "large", 1L << 40,
        "single", 1.5f, "precise", 2.5, "region", "east", "JMSXGroupID", "group", "JMSXGroupSeq", 4));

    private final Session session;
    private final List<String> seen = new ArrayList<>();

    private Messages(Session session) {
        this.session = session;
    }

    public static void main(String[] arguments) throws Exception {
        for (Scanner input = new Scanner(System.in); input.hasNext(); ) {
            String task = input.next();
            String uri = input.next();
            ConnectionFactory factory =
                uri.startsWith("tcp:") ? new ActiveMQConnectionFactory(uri) : new JmsConnectionFactory(uri);
            try (Connection connection = factory.createConnection("guest", "guest")) {
                if (task.contains("subscri")) {
                    connection.setClientID("billing");
                }
                connection.start();
                int mode = task.equals("many") ? Session.SESSION_TRANSACTED : Session.CLIENT_ACKNOWLEDGE;
                Messages messages = new Messages(connection.createSession(mode == Session.SESSION_TRANSACTED, mode));
                messages.run(task, input.next(), input.nextInt());
                connection.close();
                System.out.println(String.join("\t", messages.seen));
            }
        }
    }

    private void run(String task, String name, int count) throws JMSException {
        switch (task) {
            case "kinds" -> sendKinds(session.createQueue(name));
            case "publish" -> sendKinds(session.createTopic(name));
            case "many" -> sendMany(session.createProducer(session.createQueue(name)), count);
            case "schedule" -> schedule(session.createProducer(session.createQueue(name)), count);
            case "receive", "reject" ->
                receive(session.createConsumer(session.createQueue(name)), count, task.equals("reject"));
            case "subscribe" -> receive(
                session.createDurableSubscriber(session.createTopic(name), "invoices", SELECTOR, false), count, false);
            default -> throw new IllegalArgumentException(task);
        }
    }

    private void sendKinds(Destination destination) throws JMSException {
        byte[] large = new byte[3_000_000];
        new Random(1).nextBytes(large);
        BytesMessage bytes = session.createBytesMessage();
        bytes.writeBytes(large);
        MapMessage map = session.createMapMessage();
        for (var entry : TYPED.entrySet()) {
            map.setObject(entry.getKey(), entry.getValue());
        }
        StreamMessage stream = session.createStreamMessage();
        stream.writeLong(5);
        MessageProducer producer = session.createProducer(destination);
        for (Message message : List.of(session.createTextMessage("caf\u00e9"), bytes, map, stream,
                session.createObjectMessage(new UUID(1, 2)), session.createMessage())) {
            for (var entry : TYPED.entrySet()) {
                message.setObjectProperty(entry.getKey(), entry.getValue());
            }
            message.setJMSCorrelationID("request 7");
            message.setJMSType("order");
            message.setJMSReplyTo(session.createQueue("replies"));
            producer.send(message, DeliveryMode.PERSISTENT, 7, 3_600_000);
            describe(message);
        }
    }

    private void sendMany(MessageProducer producer, int count) throws JMSException {
        for (int number = 0; number < count; number++) {
            producer.send(session.createTextMessage(String.valueOf(number)));
        }
        session.commit();
    }

    private void schedule(MessageProducer producer, int delayMs) throws JMSException {
        Message message = session.createTextMessage("due");
        producer.setDeliveryDelay(delayMs);
        producer.send(message);
        describe(message);
    }

    private void receive(MessageConsumer consumer, int count, boolean rejects) throws JMSException {
        while (seen.size() < count) {
            Message message = consumer.receive(30_000);
            if (message == null) {
                return;
            }
            describe(message);
            if (rejects) {
                message.setIntProperty("JMS_AMQP_ACK_TYPE", 2);
            }
            message.acknowledge();
        }
    }

    private void describe(Message message) throws JMSException {
        List<Object> parts = new ArrayList<>(Arrays.asList(body(message), message.getJMSMessageID(),
            message.getJMSCorrelationID(), message.getJMSType(), message.getJMSPriority(), message.getJMSTimestamp(),
            message.getJMSDeliveryMode(), "expires=" + message.getJMSExpiration()));
        if (message.getJMSReplyTo() instanceof jakarta.jms.Queue queue) {
            // ActiveMQ gives names this prefix, which Posthouse takes too.
            parts.add(queue.getQueueName().replace("queue://", ""));
            for (String name : TYPED.keySet()) {
                parts.add(typed(message.getObjectProperty(name)));
            }
        }
        seen.add(parts.toString());
    }

    private static String body(Message message) throws JMSException {
        if (message instanceof TextMessage text) {
            return "text " + text.getText().hashCode();
        } else if (message instanceof BytesMessage bytes) {
            bytes.reset();
            byte[] all = new byte[(int) bytes.getBodyLength()];
            bytes.readBytes(all);
            return "bytes " + Arrays.hashCode(all);
        } else if (message instanceof MapMessage map) {
            StringBuilder all = new StringBuilder("map");
            for (String name : TYPED.keySet()) {
                all.append(' ').append(typed(map.getObject(name)));
            }
            return all.toString();
        } else if (message instanceof StreamMessage stream) {
            stream.reset();
            return "stream " + typed(stream.readObject());
        }
        return message instanceof ObjectMessage object ? "object " + typed(object.getObject()) : "no body";
    }

    private static String typed(Object value) {
        return value == null ? "null" : value.getClass().getSimpleName() + ":" + value;
    }
}
