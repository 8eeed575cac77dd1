import jakarta.jms.BytesMessage;
import jakarta.jms.Connection;
import jakarta.jms.JMSException;
import jakarta.jms.MessageProducer;
import jakarta.jms.Session;
import java.util.ArrayList;
import java.util.List;
import java.util.Random;
import java.util.concurrent.atomic.AtomicIntegerArray;
import java.util.concurrent.atomic.LongAdder;
import org.apache.activemq.ActiveMQConnectionFactory;

/**
 * Sends persistent messages to one queue with ActiveMQ's client and its defaults, so each producer waits for every
 * confirm. Producers and consumers have a connection each.
 *
 * <p>Arguments: ADDRESS PRODUCERS CONSUMERS BYTES WARM_SECONDS SECONDS. After the warm-up and after the load it prints
 * "counts NANOSECONDS CONFIRMED DELIVERED". Then it reads the rest, and fails if a confirmed message is missing.
 */
final class Producers {
    private static final String QUEUE = "load";
    private static final long PATIENCE_MS = 30_000;

    private final ActiveMQConnectionFactory factory;
    private final LongAdder confirmed = new LongAdder();
    private final LongAdder delivered = new LongAdder();
    /** For each producer, its confirmed messages less its delivered ones. */
    private final AtomicIntegerArray missing;
    private volatile boolean sends = true;

    private Producers(String address, int producers) {
        factory = new ActiveMQConnectionFactory("guest", "guest", "tcp://" + address);
        factory.setExceptionListener(Producers::fail);
        missing = new AtomicIntegerArray(producers);
    }

    public static void main(String[] arguments) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, failure) -> fail(failure));
        int producers = Integer.parseInt(arguments[1]);
        int consumers = Integer.parseInt(arguments[2]);
        byte[] body = new byte[Integer.parseInt(arguments[3])];
        new Random(1).nextBytes(body);
        Producers load = new Producers(arguments[0], producers);
        for (int number = 0; number < consumers; number++) {
            load.startConsumer();
        }
        List<Thread> threads = new ArrayList<>();
        for (int number = 0; number < producers; number++) {
            threads.add(load.producer(number, body));
        }
        threads.forEach(Thread::start);
        load.reportAfter(arguments[4]);
        load.reportAfter(arguments[5]);
        load.sends = false;
        for (Thread thread : threads) {
            thread.join();
        }
        if (consumers == 0) {
            load.startConsumer();
        }
        load.verify();
        System.exit(0);
    }

    private Session connect() throws JMSException {
        Connection connection = factory.createConnection();
        connection.start();
        return connection.createSession(false, Session.AUTO_ACKNOWLEDGE);
    }

    private Thread producer(int number, byte[] body) throws JMSException {
        Session session = connect();
        MessageProducer producer = session.createProducer(session.createQueue(QUEUE));
        return new Thread(() -> {
            try {
                while (sends) {
                    BytesMessage message = session.createBytesMessage();
                    message.setIntProperty("producer", number);
                    message.writeBytes(body);
                    producer.send(message);
                    missing.incrementAndGet(number);
                    confirmed.increment();
                }
            } catch (JMSException failure) {
                fail(failure);
            }
        });
    }

    private void startConsumer() throws JMSException {
        Session session = connect();
        session.createConsumer(session.createQueue(QUEUE)).setMessageListener(message -> {
            try {
                missing.decrementAndGet(message.getIntProperty("producer"));
                delivered.increment();
            } catch (JMSException | RuntimeException failure) {
                fail(failure);
            }
        });
    }

    private void reportAfter(String seconds) throws InterruptedException {
        Thread.sleep(Math.round(1000 * Double.parseDouble(seconds)));
        System.out.println("counts " + System.nanoTime() + " " + confirmed.sum() + " " + delivered.sum());
    }

    private void verify() throws InterruptedException {
        long deadline = System.currentTimeMillis() + PATIENCE_MS;
        while (delivered.sum() < confirmed.sum() && System.currentTimeMillis() < deadline) {
            long before = delivered.sum();
            Thread.sleep(100);
            if (delivered.sum() > before) {
                deadline = System.currentTimeMillis() + PATIENCE_MS;
            }
        }
        for (int number = 0; number < missing.length(); number++) {
            if (missing.get(number) != 0) {
                throw new IllegalStateException("expected no missing or surplus messages, got " + missing);
            }
        }
    }

    private static void fail(Throwable failure) {
        failure.printStackTrace();
        Runtime.getRuntime().halt(1);
    }
}
