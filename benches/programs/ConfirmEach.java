import com.rabbitmq.client.Channel;
import com.rabbitmq.client.Connection;
import com.rabbitmq.client.ConnectionFactory;
import com.rabbitmq.client.DeliverCallback;
import com.rabbitmq.client.MessageProperties;
import java.util.Locale;
import java.util.concurrent.atomic.AtomicLong;

/**
 * What most programs do with the Java client: wait for the confirm of each message, and consume with a prefetch of 1.
 * Takes URI BYTES SECONDS, and prints its rates as JSON.
 */
final class ConfirmEach {
    private static final String QUEUE = "confirm-each";
    private static final double WARMUP_SECONDS = 1;

    public static void main(String[] arguments) throws Exception {
        ConnectionFactory factory = new ConnectionFactory();
        factory.setUri(arguments[0]);
        byte[] body = new byte[Integer.parseInt(arguments[1])];
        double seconds = Double.parseDouble(arguments[2]);
        AtomicLong consumed = new AtomicLong();
        try (Connection publishing = factory.newConnection(); Connection consuming = factory.newConnection()) {
            Channel publisher = publishing.createChannel();
            publisher.queueDeclare(QUEUE, true, false, false, null);
            publisher.confirmSelect();
            Channel consumer = consuming.createChannel();
            consumer.basicQos(1);
            DeliverCallback acknowledge = (tag, delivery) -> {
                consumer.basicAck(delivery.getEnvelope().getDeliveryTag(), false);
                consumed.incrementAndGet();
            };
            String consumerTag = consumer.basicConsume(QUEUE, false, "worker", acknowledge, tag -> {});

            publishFor(publisher, body, WARMUP_SECONDS);
            long began = System.nanoTime();
            long before = consumed.get();
            long confirmed = publishFor(publisher, body, seconds);
            long after = consumed.get();
            double elapsed = (System.nanoTime() - began) / 1e9;

            consumer.basicCancel(consumerTag);
            publisher.queueDelete(QUEUE);
            String summary = "{\"confirmed_per_s\": %f, \"consumed_per_s\": %f, \"consumed\": %d}%n";
            System.out.printf(Locale.ROOT, summary, confirmed / elapsed, (after - before) / elapsed, after);
        }
    }

    private static long publishFor(Channel channel, byte[] body, double seconds) throws Exception {
        long confirmed = 0;
        for (long began = System.nanoTime(); System.nanoTime() - began < seconds * 1e9; confirmed++) {
            channel.basicPublish("", QUEUE, MessageProperties.PERSISTENT_BASIC, body);
            channel.waitForConfirmsOrDie();
        }
        return confirmed;
    }
}
