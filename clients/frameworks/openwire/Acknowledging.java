import jakarta.jms.DeliveryMode;
import jakarta.jms.JMSException;
import jakarta.jms.Message;
import jakarta.jms.MessageConsumer;
import jakarta.jms.MessageProducer;
import jakarta.jms.Queue;
import jakarta.jms.Session;
import java.util.List;
import java.util.Map;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.stream.IntStream;
import org.apache.activemq.ActiveMQConnection;
import org.apache.activemq.ActiveMQConnectionFactory;
import org.apache.activemq.ActiveMQMessageProducer;
import org.apache.activemq.ActiveMQSession;
import org.apache.activemq.AsyncCallback;
import org.apache.activemq.command.ActiveMQMessage;

/** Acknowledgements, transactions, redelivery and flow control. */
final class Acknowledging extends Steps {
    private static final String[] MANY = IntStream.range(0, 50).mapToObj(Integer::toString).toArray(String[]::new);

    private Acknowledging() {}

    static void runAll() {
        run("client acknowledgement", Acknowledging::byClient);
        run("individual acknowledgement", Acknowledging::individually);
        run("lazy acknowledgement", factory -> factory.getPrefetchPolicy().setAll(4), (connection, session, queue) -> {
            send(session, queue, MANY);
            try (Session lazy = connection.createSession(false, Session.DUPS_OK_ACKNOWLEDGE)) {
                expect(lazy.createConsumer(queue), MANY);
            }
            expectOnly(session, queue);
        });
        run("optimized acknowledgement", it -> it.setOptimizeAcknowledge(true), (connection, session, queue) -> {
            send(session, queue, MANY);
            expectOnly(session, queue, MANY);
            expectOnly(session, queue);
        });
        run("prefetched messages are not redeliveries", (connection, session, queue) -> {
            send(session, queue, "a", "b", "c");
            for (String text : List.of("a", "b", "c")) {
                try (var other = connect()) {
                    expect(session(other).createConsumer(queue), text, 1);
                }
            }
        });
        run("commit and rollback", Acknowledging::transactions);
        run("a large transaction", factory -> factory.getPrefetchPolicy().setAll(4), (connection, session, queue) -> {
            send(session, queue, MANY);
            try (Session work = transacted(connection); MessageConsumer consumer = work.createConsumer(queue)) {
                expect(consumer, MANY);
                work.commit();
            }
            expectOnly(session, queue);
        });
        run("a consumer that closes before the commit", (connection, session, queue) -> {
            send(session, queue, "a", "b");
            Session work = transacted(connection);
            try (MessageConsumer consumer = work.createConsumer(queue)) {
                expect(consumer, "a");
            }
            work.commit();
            expectOnly(session, queue, "b");
        });
        run("a connection that closes in a transaction", (connection, session, queue) -> {
            send(session, queue, "job");
            try (var other = connect()) {
                Session work = transacted(other);
                expect(work.createConsumer(queue), "job", 1);
                send(work, queue, "result");
            }
            expectOnly(session, queue, "job");
        });
        run("a poison message", Acknowledging::withoutDelay, Acknowledging::poison);
        run("an expired message", Acknowledging::expiry);
        run("no prefetch", factory -> factory.getPrefetchPolicy().setAll(0), Acknowledging::pulling);
        run("a producer's window", factory -> factory.setProducerWindowSize(5000), (connection, session, queue) -> {
            MessageProducer producer = session.createProducer(queue);
            producer.setDeliveryMode(DeliveryMode.NON_PERSISTENT);
            for (String text : MANY) {
                producer.send(session.createTextMessage(text));
            }
            expectOnly(session, queue, MANY);
        });
        run("a send with a callback", Acknowledging::callback);
    }

    private static void withoutDelay(ActiveMQConnectionFactory factory) {
        factory.getRedeliveryPolicy().setInitialRedeliveryDelay(0);
        factory.getRedeliveryPolicy().setRedeliveryDelay(0);
    }

    private static void byClient(ActiveMQConnection connection, Session session, Queue queue) throws JMSException {
        send(session, queue, "a", "b", "c", "d");
        try (Session manual = connection.createSession(false, Session.CLIENT_ACKNOWLEDGE)) {
            MessageConsumer consumer = manual.createConsumer(queue);
            expect(consumer, "a", 1);
            manual.recover();
            expect(consumer, "a", 2);
            expect(consumer, "b", 1).acknowledge();
            expect(consumer, "c", 1);
        }
        MessageConsumer consumer = session.createConsumer(queue);
        expect(consumer, "c", 2);
        expect(consumer, "d", 1);
    }

    private static void individually(ActiveMQConnection connection, Session session, Queue queue) throws JMSException {
        send(session, queue, "a", "b", "c");
        try (Session manual = connection.createSession(false, ActiveMQSession.INDIVIDUAL_ACKNOWLEDGE)) {
            MessageConsumer consumer = manual.createConsumer(queue);
            Message second = expect(consumer, "a", "b");
            expect(consumer, "c");
            second.acknowledge();
        }
        expectOnly(session, queue, "a", "c");
    }

    private static void transactions(ActiveMQConnection connection, Session session, Queue jobs) throws JMSException {
        Queue results = session.createQueue(Checks.unique("results"));
        send(session, jobs, "a", "b");
        try (Session work = transacted(connection)) {
            MessageConsumer consumer = work.createConsumer(jobs);
            expect(consumer, "a", 1);
            send(work, results, "undone");
            Checks.equal(browse(session, results, null), List.of(), "the results before a commit");
            work.rollback();
            expect(consumer, "a", 2);
            expect(consumer, "b", 1);
            send(work, results, "of a", "of b");
            work.commit();
            work.commit();
        }
        expectOnly(session, results, "of a", "of b");
        expectOnly(session, jobs);
    }

    private static void poison(ActiveMQConnection connection, Session session, Queue queue) throws Exception {
        send(session, queue, "poison", Map.of("origin", queue.getQueueName()));
        send(session, queue, "good");
        BlockingQueue<Message> seen = new LinkedBlockingQueue<>();
        session(connection).createConsumer(queue).setMessageListener(message -> {
            seen.add(message);
            if (message.toString().contains("poison")) {
                throw new IllegalArgumentException("it fails on purpose");
            }
        });
        for (int attempt = 1; attempt <= 7; attempt++) {
            Checks.equal(text(Checks.next(seen, "an attempt")), "poison", "attempt " + attempt);
        }
        Checks.equal(text(Checks.next(seen, "the next message")), "good", "the next message");
        // In a transaction, the client would give up a message that has its old count of redeliveries.
        Session work = transacted(connection);
        var dead = (ActiveMQMessage) deadLetter(work, queue);
        work.commit();
        Checks.equal(List.of(text(dead), dead.getOriginalDestination()), List.of("poison", queue), "the dead letter");
        contains(dead.getStringProperty("dlqDeliveryFailureCause"), "it fails on purpose");
    }

    private static void expiry(ActiveMQConnection connection, Session session, Queue queue) throws Exception {
        Message message = session.createTextMessage("late");
        message.setStringProperty("origin", queue.getQueueName());
        session.createProducer(queue).send(message, DeliveryMode.PERSISTENT, Message.DEFAULT_PRIORITY, 200);
        Thread.sleep(Math.max(0, message.getJMSExpiration() + 1 - System.currentTimeMillis()));
        expectOnly(session, queue);
        Message dead = deadLetter(session, queue);
        Checks.equal(dead.getJMSMessageID(), message.getJMSMessageID(), "the id");
        Checks.equal(dead.getJMSExpiration(), 0L, "the expiry");
        Checks.equal(dead.getLongProperty("originalExpiration"), message.getJMSExpiration(), "the former expiry");
    }

    private static void pulling(ActiveMQConnection connection, Session session, Queue queue) throws JMSException {
        MessageConsumer first = session.createConsumer(queue);
        MessageConsumer second = session(connection).createConsumer(queue);
        Checks.equal(first.receiveNoWait(), null, "a message of the empty queue");
        Checks.equal(first.receive(50), null, "a message of the empty queue, after a wait");
        send(session, queue, "a", "b", "c", "d");
        expect(second, "a", "b");
        Checks.equal(text(first.receive()), "c", "what the other consumer has left");
        expect(second, "d");
    }

    private static void callback(ActiveMQConnection connection, Session session, Queue queue) throws Exception {
        BlockingQueue<Object> outcomes = new LinkedBlockingQueue<>();
        var producer = (ActiveMQMessageProducer) session.createProducer(queue);
        for (String text : MANY) {
            producer.send(session.createTextMessage(text), new AsyncCallback() {
                @Override
                public void onSuccess() {
                    outcomes.add("stored");
                }

                @Override
                public void onException(JMSException failure) {
                    outcomes.add(failure);
                }
            });
        }
        for (String text : MANY) {
            Checks.equal(Checks.next(outcomes, "an outcome"), "stored", "the outcome of " + text);
        }
        expectOnly(session, queue, MANY);
    }
}
