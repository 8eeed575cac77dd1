import com.rabbitmq.jms.admin.RMQConnectionFactory;
import jakarta.jms.Connection;
import jakarta.jms.DeliveryMode;
import jakarta.jms.Destination;
import jakarta.jms.JMSException;
import jakarta.jms.MapMessage;
import jakarta.jms.Message;
import jakarta.jms.MessageConsumer;
import jakarta.jms.ObjectMessage;
import jakarta.jms.QueueBrowser;
import jakarta.jms.Session;
import jakarta.jms.TextMessage;
import java.net.URI;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.LinkedBlockingQueue;

/** An application of RabbitMQ's JMS client, which speaks AMQP 0-9-1. */
public final class Office {
    private static final List<Map<String, Object>> OFFERS = List.of(
            Map.of("name", "a", "region", "eu", "count", 3, "price", 2.5, "urgent", true, "note", "it's 5%"),
            Map.of("name", "b", "region", "us", "count", 5_000_000_000L, "price", 10f, "urgent", false),
            Map.of("name", "c", "region", "eu_west", "count", (short) -4, "note", "say \"hi\""),
            Map.of("name", "d", "count", (byte) 7, "note", "a.b"));
    // With the names of the offers that they select. The client compiles them into terms of Erlang.
    private static final Map<String, String> SELECTORS = Map.ofEntries(
            Map.entry("region = 'eu'", "a"),
            Map.entry("region <> 'eu'", "bc"),
            Map.entry("region IN ('eu', 'us')", "ab"),
            Map.entry("region IS NOT NULL AND region NOT IN ('eu', 'us')", "c"),
            Map.entry("region IS NULL", "d"),
            Map.entry("region LIKE 'e_%'", "ac"),
            Map.entry("region LIKE 'eu!_%' ESCAPE '!'", "c"),
            Map.entry("region NOT LIKE 'eu%'", "b"),
            Map.entry("note = 'it''s 5%'", "a"),
            Map.entry("note = 'say \"hi\"'", "c"),
            Map.entry("note LIKE '%.%'", "d"),
            Map.entry("count BETWEEN 3 AND 7", "ad"),
            Map.entry("count NOT BETWEEN 3 AND 7", "bc"),
            Map.entry("count > 4000000000", "b"),
            Map.entry("count <= -4", "c"),
            Map.entry("-count = 4", "c"),
            Map.entry("count * price + 1 = 8.5", "a"),
            Map.entry("price / 2 - 1 >= 4", "b"),
            Map.entry("price < 1.5E10", "ab"),
            Map.entry("urgent", "a"),
            Map.entry("NOT urgent", "b"),
            Map.entry("urgent = FALSE OR count = 7", "bd"),
            Map.entry("JMSType = 'offer-c'", "c"),
            Map.entry("JMSCorrelationID = 'about-d'", "d"),
            Map.entry("JMSPriority = 4 AND JMSDeliveryMode = 'PERSISTENT'", "abcd"),
            Map.entry("JMSTimestamp > 1000000000000 AND JMSMessageID LIKE 'ID:%'", "abcd"));

    private final RMQConnectionFactory factory = new RMQConnectionFactory();
    private final Connection connection;
    private final Session session;
    // Transacted, because JMS has no other way to wait until the broker has a message.
    private final Session sending;

    private Office() throws JMSException {
        URI broker = URI.create(System.getenv("AMQP_URI"));
        factory.setHost(broker.getHost());
        factory.setPort(broker.getPort());
        // Otherwise it declares the temporary queue of another connection, which RabbitMQ refuses too.
        factory.setDeclareReplyToDestination(false);
        connection = connect();
        session = connection.createSession(false, Session.AUTO_ACKNOWLEDGE);
        sending = connect().createSession(true, Session.SESSION_TRANSACTED);
    }

    public static void main(String[] arguments) throws Exception {
        var office = new Office();
        if (Flow.isAskedFor(arguments)) {
            office.flow();
        }
        Checks.run("bodies", office::bodies);
        Checks.run("selectors", office::selectors);
        Checks.run("durable subscribers", office::durableSubscribers);
        Checks.run("browsers", office::browsers);
        Checks.run("recovering", office::recovering);
        Checks.run("transactions", office::transactions);
        Checks.run("replies", office::replies);
        // RabbitMQ needs a plugin that does not come with it.
        if (System.getenv("ORIGINAL_BROKER") == null) {
            Checks.run("delays", office::delays);
        }
        Checks.run("closing", office.connection::close);
        System.exit(0);
    }

    private void bodies() throws JMSException {
        var queue = session.createQueue("letters");
        var producer = session.createProducer(queue);
        var map = session.createMapMessage();
        map.setDouble("price", 2.5);
        UUID object = UUID.randomUUID();
        String large = "caf\u00e9".repeat(100_000);
        producer.send(map, DeliveryMode.NON_PERSISTENT, 7, 3_600_000);
        producer.send(session.createObjectMessage(object));
        producer.send(session.createTextMessage(large));
        var consumer = session.createConsumer(queue);
        Checks.equal(((MapMessage) receive(consumer)).getDouble("price"), 2.5, "the map");
        Checks.equal(((ObjectMessage) receive(consumer)).getObject(), object, "the object");
        Checks.equal(textOf(receive(consumer)).equals(large), true, "the large text is whole");
    }

    private void selectors() throws JMSException {
        var topic = session.createTopic("offers");
        var consumers = new HashMap<String, MessageConsumer>();
        for (String selector : SELECTORS.keySet()) {
            consumers.put(selector, session.createConsumer(topic, selector));
        }
        sendOffers(topic);
        for (var consumer : consumers.entrySet()) {
            Checks.equal(drain(consumer.getValue()), SELECTORS.get(consumer.getKey()), consumer.getKey());
            consumer.getValue().close();
        }
    }

    private void durableSubscribers() throws JMSException {
        var topic = session.createTopic("bulletins");
        for (boolean isBack : List.of(false, true)) {
            try (var visit = connect()) {
                var reading = visit.createSession(false, Session.AUTO_ACKNOWLEDGE);
                var all = reading.createDurableSubscriber(topic, "all");
                var european = reading.createDurableSubscriber(topic, "european", "region LIKE 'eu%'", false);
                Checks.equal(drain(all), isBack ? "abcd" : "", "what was kept");
                Checks.equal(drain(european), isBack ? "ac" : "", "what was kept with a selector");
                if (isBack) {
                    all.close();
                    reading.unsubscribe("all");
                }
            }
            sendOffers(topic);
        }
        Checks.equal(drain(session.createDurableSubscriber(topic, "all")), "", "what is kept after unsubscribing");
        var european = session.createDurableSubscriber(topic, "european", "region LIKE 'eu%'", false);
        Checks.equal(drain(european), "ac", "what is kept after a second visit");
    }

    private void browsers() throws JMSException {
        for (var selected : Map.of("", "abcd", "region = 'us'", "b").entrySet()) {
            var queue = session.createQueue(Checks.unique("tray"));
            sendOffers(queue);
            Checks.equal(browse(session.createBrowser(queue, selected.getKey())), selected.getValue(), "the browsed");
            var consumer = session.createConsumer(queue);
            Checks.equal(textOf(receive(consumer)) + drain(consumer), "abcd", "what the browser leaves");
        }
    }

    private void recovering() throws Exception {
        var queue = session.createQueue("forms");
        try (var manual = connection.createSession(false, Session.CLIENT_ACKNOWLEDGE)) {
            var forms = new LinkedBlockingQueue<Message>();
            manual.createConsumer(queue).setMessageListener(forms::add);
            send(queue, sending.createTextMessage("form"));
            Checks.equal(Checks.next(forms, "the form").getJMSRedelivered(), false, "redelivered at first");
            manual.recover();
            Message again = Checks.next(forms, "the form again");
            Checks.equal(again.getIntProperty("JMSXDeliveryCount"), 2, "the count of deliveries");
            again.acknowledge();
        }
        Checks.equal(drain(session.createConsumer(queue)), "", "what is left");
    }

    private void transactions() throws JMSException {
        Destination in = session.createQueue("in"), out = session.createQueue("out");
        send(in, sending.createTextMessage("task"));
        try (var transacted = connection.createSession(true, Session.SESSION_TRANSACTED)) {
            var consumer = transacted.createConsumer(in);
            var producer = transacted.createProducer(out);
            producer.send(transacted.createTextMessage(textOf(receive(consumer)) + " rolled back"));
            transacted.rollback();
            producer.send(transacted.createTextMessage(textOf(receive(consumer)) + " committed"));
            transacted.commit();
        }
        Checks.equal(drain(session.createConsumer(out)), "task committed", "the results");
        Checks.equal(drain(session.createConsumer(in)), "", "the tasks that are left");
    }

    private void replies() throws JMSException {
        var queue = session.createQueue("questions");
        var questions = sending.createConsumer(queue);
        for (Destination temporary : List.of(session.createTemporaryQueue(), session.createTemporaryTopic())) {
            var answers = session.createConsumer(temporary);
            var question = session.createTextMessage("question");
            question.setJMSReplyTo(temporary);
            session.createProducer(queue).send(question);
            send(receive(questions).getJMSReplyTo(), sending.createTextMessage("answer"));
            Checks.equal(textOf(receive(answers)), "answer", "the reply");
        }
    }

    private void delays() throws JMSException {
        var queue = session.createQueue("reminders");
        var producer = session.createProducer(queue);
        for (long delay : List.of(3_600_000L, 100L)) {
            producer.setDeliveryDelay(delay);
            producer.send(session.createTextMessage("after " + delay));
        }
        Checks.equal(textOf(receive(session.createConsumer(queue))), "after 100", "the first reminder");
    }

    /** The library connects again by itself. */
    private void flow() throws Exception {
        var queue = session.createQueue("flow");
        var topic = session.createTopic("flow");
        var subscriber = session.createDurableSubscriber(topic, "follower", "JMSPriority = 4", false);
        for (var consumer : List.of(session.createConsumer(queue), subscriber)) {
            consumer.setMessageListener(message -> Flow.received(textOf(message)));
        }
        session.createConsumer(topic, "JMSPriority = 4").setMessageListener(message -> Flow.overheard());
        Flow.send(id -> send(Long.parseLong(id) % 2 == 0 ? queue : topic, sending.createTextMessage(id)));
    }

    private Connection connect() throws JMSException {
        Connection opened = factory.createConnection();
        opened.start();
        return opened;
    }

    private void sendOffers(Destination destination) throws JMSException {
        for (var offer : OFFERS) {
            var message = sending.createTextMessage((String) offer.get("name"));
            message.setJMSType("offer-" + message.getText());
            message.setJMSCorrelationID("about-" + message.getText());
            for (var property : offer.entrySet()) {
                message.setObjectProperty(property.getKey(), property.getValue());
            }
            send(destination, message);
        }
    }

    private void send(Destination destination, Message message) throws JMSException {
        try (var producer = sending.createProducer(destination)) {
            producer.send(message);
            sending.commit();
        }
    }

    private static Message receive(MessageConsumer consumer) throws JMSException {
        Message message = consumer.receive(1000L * Checks.PATIENCE_SECONDS);
        Checks.equal(message != null, true, "a message comes");
        return message;
    }

    private static String drain(MessageConsumer consumer) throws JMSException {
        Message message = consumer.receiveNoWait();
        return message == null ? "" : textOf(message) + drain(consumer);
    }

    private static String browse(QueueBrowser browser) throws JMSException {
        var texts = new ArrayList<String>();
        for (var messages = browser.getEnumeration(); messages.hasMoreElements(); ) {
            texts.add(textOf((Message) messages.nextElement()));
        }
        browser.close();
        return String.join("", texts);
    }

    private static String textOf(Message message) {
        try {
            return ((TextMessage) message).getText();
        } catch (JMSException failure) {
            throw new IllegalStateException(failure);
        }
    }
}
