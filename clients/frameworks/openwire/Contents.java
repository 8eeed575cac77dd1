import jakarta.jms.BytesMessage;
import jakarta.jms.DeliveryMode;
import jakarta.jms.JMSException;
import jakarta.jms.MapMessage;
import jakarta.jms.Message;
import jakarta.jms.MessageConsumer;
import jakarta.jms.MessageEOFException;
import jakarta.jms.MessageProducer;
import jakarta.jms.ObjectMessage;
import jakarta.jms.Queue;
import jakarta.jms.Session;
import jakarta.jms.StreamMessage;
import jakarta.jms.TextMessage;
import jakarta.jms.Topic;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Enumeration;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.TreeMap;
import org.apache.activemq.command.ActiveMQMessage;

/** Messages arrive as they were sent. */
final class Contents extends Steps {
    private static final List<Object> SIMPLE =
        List.of(true, (byte) -1, (short) 2, 3, 4L, 5.5f, 6.5, "", "gr\u00fc\u00df", "long".repeat(3000));

    private Contents() {}

    static void runAll() {
        run("every kind of message", (connection, session, queue) -> passAll(session, session, queue.getQueueName()));
        run("compressed messages", factory -> factory.setUseCompression(true), (connection, session, queue) -> {
            passAll(session, session, queue.getQueueName());
            send(session, queue, "abc".repeat(10_000));
            var message = (ActiveMQMessage) next(session.createConsumer(queue));
            Checks.equal(message.isCompressed() && message.getContent().length < 1000, true, "it is still compressed");
        });
        for (int version = 9; version <= 11; version++) {
            String uri = FIRST_NODE + "?wireFormat.version=" + version;
            run("version " + version, factory -> factory.setBrokerURL(uri), (connection, session, queue) -> {
                try (var newest = connect()) {
                    passAll(session, session(newest), queue.getQueueName());
                    passAll(session(newest), session, queue.getQueueName());
                }
            });
        }
        run("what only ActiveMQ's messages hold", (connection, session, queue) -> {
            MapMessage map = session.createMapMessage();
            Map<String, Object> nested = Map.of("list", List.of(1, 2L), "map", Map.of("a", true));
            map.setObject("nested", nested);
            map.setObjectProperty("nested", nested);
            send(session, queue, map);
            send(session, queue, "half a pair: \ud83d");
            MessageConsumer consumer = session.createConsumer(queue);
            var got = (MapMessage) next(consumer);
            Checks.equal(got.getObject("nested"), nested, "the map in the body");
            Checks.equal(got.getObjectProperty("nested"), nested, "the map in a property");
            Checks.equal(got, map, "the message, which is compared by its id");
            expect(consumer, "half a pair: \ud83d");
        });
        run("a large message", (connection, session, queue) -> {
            byte[] bytes = new byte[5 << 20];
            new Random(1).nextBytes(bytes);
            BytesMessage message = session.createBytesMessage();
            message.writeBytes(bytes);
            send(session, queue, message);
            Checks.equal(bytesOf((BytesMessage) next(session.createConsumer(queue))), bytes, "the body");
        });
    }

    /** Sends a message of every kind, and compares what the other session gets. */
    static void passAll(Session sender, Session receiver, String queue) throws JMSException {
        try (MessageProducer producer = sender.createProducer(sender.createQueue(queue));
            MessageConsumer consumer = receiver.createConsumer(receiver.createQueue(queue))) {
            int number = 0;
            for (Message message : everyKind(sender)) {
                if (++number % 2 == 0) {
                    addHeaders(sender, message, number);
                    producer.send(message, DeliveryMode.NON_PERSISTENT, 7, 3_600_000);
                } else {
                    producer.send(message);
                }
                Message got = next(consumer);
                Checks.equal(headersOf(got), headersOf(message), "the headers of message " + number);
                Checks.equal(bodyOf(got), bodyOf(message), "the body of message " + number);
            }
        }
    }

    private static List<Message> everyKind(Session session) throws JMSException {
        BytesMessage bytes = session.createBytesMessage();
        bytes.writeUTF("text");
        bytes.writeBytes(new byte[3000]);
        MapMessage map = session.createMapMessage();
        StreamMessage stream = session.createStreamMessage();
        List<Object> values = new ArrayList<>(SIMPLE);
        values.addAll(Arrays.asList('c', new byte[] {0, -1}, null));
        for (Object value : values) {
            map.setObject("key " + values.indexOf(value), value);
            stream.writeObject(value);
        }
        stream.writeString("\0 \ud83d\udce8");
        return List.of(
            session.createMessage(),
            session.createTextMessage("\0 \u00e4 \u20ac \ud83d\udce8"),
            session.createTextMessage("long".repeat(30_000)),
            session.createTextMessage(""),
            session.createTextMessage(),
            bytes,
            session.createBytesMessage(),
            map,
            session.createMapMessage(),
            stream,
            session.createStreamMessage(),
            session.createObjectMessage("an object"),
            session.createObjectMessage());
    }

    private static void addHeaders(Session session, Message message, int number) throws JMSException {
        message.setJMSCorrelationID("request " + number);
        message.setJMSType("type");
        message.setJMSReplyTo(number % 4 == 0 ? session.createQueue("replies") : session.createTopic("replies.all"));
        message.setStringProperty("JMSXGroupID", "group");
        message.setIntProperty("JMSXGroupSeq", number);
        for (Object value : SIMPLE) {
            message.setObjectProperty("property" + SIMPLE.indexOf(value), value);
        }
    }

    private static Map<String, Object> headersOf(Message message) throws JMSException {
        Map<String, Object> all = new TreeMap<>();
        all.put("id", message.getJMSMessageID());
        all.put("correlation", message.getJMSCorrelationID());
        all.put("type", message.getJMSType());
        all.put("mode", message.getJMSDeliveryMode());
        all.put("priority", message.getJMSPriority());
        all.put("timestamp", message.getJMSTimestamp());
        all.put("expiration", message.getJMSExpiration());
        all.put("redelivered", message.getJMSRedelivered());
        all.put("destination", ((Queue) message.getJMSDestination()).getQueueName().replace("queue://", ""));
        if (message.getJMSReplyTo() instanceof Queue queue) {
            all.put("reply queue", queue.getQueueName().replace("queue://", ""));
        } else if (message.getJMSReplyTo() instanceof Topic topic) {
            all.put("reply topic", topic.getTopicName().replace("topic://", ""));
        }
        if (message.propertyExists("JMSXGroupID")) {
            all.put("group", message.getStringProperty("JMSXGroupID") + message.getIntProperty("JMSXGroupSeq"));
        }
        for (Enumeration<?> names = message.getPropertyNames(); names.hasMoreElements(); ) {
            // Clients and brokers differ in which of their own properties they list.
            if (names.nextElement() instanceof String name && !name.startsWith("JMS")) {
                all.put(name, shown(message.getObjectProperty(name)));
            }
        }
        return all;
    }

    private static Object bodyOf(Message message) throws JMSException {
        if (message instanceof TextMessage text) {
            return "text " + shown(text.getText());
        } else if (message instanceof ObjectMessage object) {
            return "object " + shown(object.getObject());
        } else if (message instanceof BytesMessage bytes) {
            return "bytes " + shown(bytesOf(bytes));
        } else if (message instanceof MapMessage map) {
            Map<String, String> entries = new TreeMap<>();
            for (Enumeration<?> names = map.getMapNames(); names.hasMoreElements(); ) {
                String name = (String) names.nextElement();
                entries.put(name, shown(map.getObject(name)));
            }
            return entries;
        } else if (message instanceof StreamMessage stream) {
            stream.reset();
            List<String> values = new ArrayList<>();
            try {
                while (true) {
                    values.add(shown(stream.readObject()));
                }
            } catch (MessageEOFException end) {
                return values;
            }
        }
        return "none";
    }

    private static byte[] bytesOf(BytesMessage message) throws JMSException {
        message.reset();
        byte[] bytes = new byte[(int) message.getBodyLength()];
        message.readBytes(bytes);
        return bytes;
    }

    private static String shown(Object value) {
        if (value instanceof byte[] bytes) {
            return HexFormat.of().formatHex(bytes);
        }
        return value == null ? "null" : value.getClass().getSimpleName() + " " + value;
    }
}
