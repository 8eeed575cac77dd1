import jakarta.jms.Connection;
import jakarta.jms.JMSException;
import jakarta.jms.MessageConsumer;
import jakarta.jms.MessageProducer;
import jakarta.jms.Queue;
import jakarta.jms.Session;
import java.util.Collections;
import java.util.HashSet;
import java.util.List;
import org.apache.activemq.command.ActiveMQQueue;

/** An application with ActiveMQ's own client and no framework. ONLY selects scenarios by a part of their names. */
final class OpenWire extends Steps {
    private static final Queue JOBS = new ActiveMQQueue("flow.jobs");
    private static final Queue RESULTS = new ActiveMQQueue("flow.results");

    /** Nobody consumes these, because the client would hide a second copy from its consumer. */
    private static final Queue SENT = new ActiveMQQueue("flow.sent");
    private static final Queue DEBITS = new ActiveMQQueue("flow.debits");
    private static final Queue CREDITS = new ActiveMQQueue("flow.credits");

    private OpenWire() {}

    public static void main(String[] arguments) throws Exception {
        if (Flow.isAskedFor(arguments)) {
            flow();
        } else if (arguments[0].equals("audit")) {
            run("audit", (connection, session, unused) -> audit(session));
        } else {
            Contents.runAll();
            Acknowledging.runAll();
            Destinations.runAll();
            if (IS_POSTHOUSE) {
                Refusals.runAll();
            }
        }
    }

    /** A transaction turns each job into a result and two entries. The client reconnects and resends by itself. */
    private static void flow() throws Exception {
        Session worker = transacted(connect());
        MessageProducer entries = worker.createProducer(null);
        worker.createConsumer(JOBS).setMessageListener(job -> {
            try {
                for (Queue queue : List.of(DEBITS, RESULTS, CREDITS)) {
                    entries.send(queue, worker.createTextMessage(text(job)));
                }
                worker.commit();
            } catch (JMSException failure) {
                System.out.println("no commit: " + failure);
            }
        });
        Connection connection = connect();
        MessageConsumer results = session(connection).createConsumer(RESULTS);
        new Thread(() -> Checks.run("results", () -> {
            while (true) {
                Flow.received(text(results.receive()));
            }
        })).start();
        Session session = session(connection);
        MessageProducer producer = session.createProducer(null);
        Flow.sendInStep(id -> {
            producer.send(SENT, session.createTextMessage(id));
            producer.send(JOBS, session.createTextMessage(id));
        });
    }

    private static void audit(Session session) throws JMSException {
        List<String> sent = browse(session, SENT, null);
        List<String> debits = browse(session, DEBITS, null);
        List<String> credits = browse(session, CREDITS, null);
        Checks.equal(sent.isEmpty() || debits.isEmpty(), false, "whether nothing has flowed");
        for (List<String> all : List.of(sent, debits, credits)) {
            var repeated = all.stream().filter(id -> Collections.frequency(all, id) > 1).toList();
            Checks.equal(repeated, List.of(), "the messages that are stored twice");
        }
        Checks.equal(new HashSet<>(debits), new HashSet<>(credits), "the two entries of all transactions");
    }
}
