import com.rabbitmq.client.AMQP;
import com.rabbitmq.client.Channel;
import com.rabbitmq.client.Connection;
import com.rabbitmq.client.Delivery;
import com.rabbitmq.client.GetResponse;
import com.rabbitmq.client.Return;
import com.rabbitmq.client.ShutdownSignalException;
import java.io.IOException;
import java.math.BigDecimal;
import java.util.Date;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;

/** RabbitMQ's client for Java, which is also under Spring AMQP. */
final class Client {
    private static final int PATIENCE_MILLISECONDS = Checks.PATIENCE_SECONDS * 1000;

    private final Channel channel;

    private Client(Connection connection) throws IOException {
        channel = connection.createChannel();
    }

    public static void main(String[] arguments) {
        Checks.run("blocking sockets", () -> scenarios(false));
        Checks.run("non-blocking sockets", () -> scenarios(true));
    }

    private static void scenarios(boolean usesNio) throws Exception {
        var factory = Broker.factory();
        if (usesNio) {
            factory.useNio();
        }
        try (Connection connection = factory.newConnection("java client")) {
            Checks.run("messages arrive unchanged", new Client(connection)::messagesArriveUnchanged);
            Checks.run("returns and refusals", new Client(connection)::returnsAndRefusals);
            Checks.run("dead letters", new Client(connection)::rejectedMessagesAreDeadLettered);
            Checks.run("transactions", new Client(connection)::transactions);
            Checks.run("cancellation", new Client(connection)::deletingAQueueCancelsItsConsumer);
            Checks.run("channel errors", new Client(connection)::aMissingQueueClosesTheChannel);
        }
    }

    private String declare(Map<String, Object> arguments) throws IOException {
        return channel.queueDeclare(Checks.unique("queue"), true, false, false, arguments).getQueue();
    }

    private BlockingQueue<Delivery> consume(String queue) throws IOException {
        BlockingQueue<Delivery> deliveries = new LinkedBlockingQueue<>();
        channel.basicConsume(queue, false, (tag, delivery) -> deliveries.add(delivery), tag -> {});
        return deliveries;
    }

    private void messagesArriveUnchanged() throws Exception {
        Map<String, Object> headers = new HashMap<>(Map.of(
                "byte", (byte) -1, "short", (short) -2, "int", -3, "long", Long.MIN_VALUE, "float", 1.5f,
                "double", 2.5, "decimal", new BigDecimal("3.14"), "time", new Date(1_700_000_000_000L),
                "bytes", new byte[] {0, -1}, "nested", Map.of("list", List.of(1, true))));
        headers.put("void", null);
        String id = "Gr\u00fc\u00dfe";
        var sent = new AMQP.BasicProperties.Builder().headers(headers).deliveryMode(2).correlationId(id).build();
        byte[] body = new byte[300_000]; // Several frames.
        new Random(1).nextBytes(body);
        String queue = declare(null);
        channel.basicPublish("", queue, sent, body);
        Delivery got = Checks.next(consume(queue), "the message");
        Checks.equal(got.getBody(), body, "body");
        Checks.equal(got.getProperties().getCorrelationId(), id, "correlation id");
        Checks.equal(got.getProperties().getHeaders().keySet(), headers.keySet(), "names of the headers");
        headers.forEach((name, value) -> Checks.equal(got.getProperties().getHeaders().get(name), value, name));
        channel.queueDelete(queue);
    }

    private void returnsAndRefusals() throws Exception {
        BlockingQueue<Return> returns = new LinkedBlockingQueue<>();
        channel.addReturnListener(returns::add);
        channel.confirmSelect();
        channel.basicPublish("", Checks.unique("missing"), true, null, new byte[0]);
        Checks.equal(channel.waitForConfirms(PATIENCE_MILLISECONDS), true, "a returned message is confirmed");
        Checks.equal(Checks.next(returns, "the return").getReplyCode(), AMQP.NO_ROUTE, "reply code");
        String queue = declare(Map.of("x-max-length", 1, "x-overflow", "reject-publish"));
        for (boolean fits : new boolean[] {true, false}) {
            channel.basicPublish("", queue, null, new byte[0]);
            Checks.equal(channel.waitForConfirms(PATIENCE_MILLISECONDS), fits, "confirmed");
        }
        Checks.equal(channel.queueDelete(queue).getMessageCount(), 1, "messages in the queue");
    }

    private void rejectedMessagesAreDeadLettered() throws Exception {
        String dead = declare(null);
        String queue = declare(
                Map.of("x-queue-type", "quorum", "x-dead-letter-exchange", "", "x-dead-letter-routing-key", dead));
        channel.basicPublish("", queue, null, new byte[0]);
        BlockingQueue<Delivery> deliveries = consume(queue);
        for (boolean isFirst : new boolean[] {true, false}) {
            var envelope = Checks.next(deliveries, "a delivery").getEnvelope();
            Checks.equal(envelope.isRedeliver(), !isFirst, "redelivered");
            channel.basicReject(envelope.getDeliveryTag(), isFirst);
        }
        var headers = Checks.next(consume(dead), "the dead letter").getProperties().getHeaders();
        Map<?, ?> death = (Map<?, ?>) ((List<?>) headers.get("x-death")).get(0);
        Checks.equal(death.get("reason").toString(), "rejected", "reason");
        Checks.equal(death.get("count"), 1L, "count, which Spring casts to Long");
        channel.queueDelete(queue);
        channel.queueDelete(dead);
    }

    private void transactions() throws Exception {
        String queue = declare(null);
        channel.txSelect();
        channel.basicPublish("", queue, null, new byte[] {1});
        channel.txRollback();
        channel.basicPublish("", queue, null, new byte[] {2});
        channel.txCommit();
        GetResponse got = channel.basicGet(queue, true);
        Checks.equal(got.getBody(), new byte[] {2}, "the committed message");
        Checks.equal(got.getMessageCount(), 0, "messages behind it");
        channel.queueDelete(queue);
    }

    private void deletingAQueueCancelsItsConsumer() throws Exception {
        String queue = declare(null);
        BlockingQueue<String> cancelled = new LinkedBlockingQueue<>();
        String consumer = channel.basicConsume(queue, true, (tag, delivery) -> {}, (String tag) -> cancelled.add(tag));
        channel.queueDelete(queue);
        Checks.equal(Checks.next(cancelled, "the cancellation"), consumer, "consumer tag");
    }

    private void aMissingQueueClosesTheChannel() {
        try {
            channel.queueDeclarePassive(Checks.unique("missing"));
            throw new AssertionError("a missing queue was found");
        } catch (IOException refusal) {
            var close = (AMQP.Channel.Close) ((ShutdownSignalException) refusal.getCause()).getReason();
            Checks.equal(close.getReplyCode(), AMQP.NOT_FOUND, "reply code");
            Checks.equal(channel.getConnection().isOpen(), true, "the connection is open");
        }
    }
}
