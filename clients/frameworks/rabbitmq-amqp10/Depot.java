import com.rabbitmq.client.amqp.AmqpException;
import com.rabbitmq.client.amqp.Connection;
import com.rabbitmq.client.amqp.ConnectionSettings;
import com.rabbitmq.client.amqp.Consumer;
import com.rabbitmq.client.amqp.ConsumerBuilder;
import com.rabbitmq.client.amqp.Environment;
import com.rabbitmq.client.amqp.Management;
import com.rabbitmq.client.amqp.Message;
import com.rabbitmq.client.amqp.Publisher;
import com.rabbitmq.client.amqp.Resource;
import com.rabbitmq.client.amqp.impl.AmqpEnvironmentBuilder;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.function.Supplier;

/** An application with RabbitMQ's Java client for AMQP 1.0. */
final class Depot {
    private record Delivery(Consumer.Context context, Message message) {}

    private final Connection connection;
    private final Management management;

    private Depot(Connection connection) {
        this.connection = connection;
        management = connection.management();
    }

    public static void main(String[] arguments) throws Exception {
        URI broker = URI.create(System.getenv("AMQP_URI"));
        try (Environment environment = new AmqpEnvironmentBuilder().build()) {
            var depot = new Depot(environment.connectionBuilder().uri("amqp://" + broker.getAuthority()).build());
            if (Flow.isAskedFor(arguments)) {
                depot.flow();
            }
            Checks.run("topology", depot::topology);
            Checks.run("refusals", depot::refusals);
            Checks.run("refused virtual host", () -> refusedHost(environment, "amqp://" + broker.getAuthority()));
            Checks.run("properties", depot::properties);
            Checks.run("outcomes", depot::outcomes);
            Checks.run("pause and batch", depot::pauseAndBatch);
            Checks.run("stream", depot::stream);
            Checks.run("request and reply", depot::requestAndReply);
            Checks.run("deleted queue", depot::deletedQueue);
            Checks.run("affinity", () -> depot.affinity(environment, "amqp://" + broker.getAuthority()));
        }
    }

    /** The client reconnects by itself, and declares its topology again. */
    private void flow() throws Exception {
        management.exchange("flow").declare();
        management.queue("flow").type(Management.QueueType.QUORUM).declare();
        management.binding().sourceExchange("flow").destinationQueue("flow").key("k").bind();
        from("flow").messageHandler((context, message) -> {
            Flow.received(text(message));
            context.accept();
        }).build();
        Publisher publisher = connection.publisherBuilder().exchange("flow").key("k").build();
        Flow.send(id -> send(publisher, message(publisher, id)));
    }

    private void topology() throws Exception {
        management.exchange("goods in/out").type(Management.ExchangeType.TOPIC).declare();
        management.exchange("copies").type(Management.ExchangeType.FANOUT).declare();
        String queue = management.queue().exclusive(true).declare().name();
        management.binding().sourceExchange("goods in/out").destinationExchange("copies").key("tea.#").bind();
        management.binding().sourceExchange("copies").destinationQueue(queue).argument("note", 1).bind();
        Publisher anywhere = connection.publisherBuilder().build();
        Supplier<Message> tea =
            () -> anywhere.message().toAddress().exchange("goods in/out").key("tea.green").message();
        send(anywhere, tea.get());
        Checks.equal(management.queueInfo(queue).messageCount(), 1L, "messages");
        Checks.equal(management.queuePurge(queue).messageCount(), 1L, "purged messages");
        management.unbind().sourceExchange("copies").destinationQueue(queue).argument("note", 1).unbind();
        Checks.equal(publish(anywhere, tea.get()).status(), Publisher.Status.RELEASED, "without a binding");
        management.exchangeDelete("copies");
        management.queueDelete(queue);
        refused(AmqpException.AmqpEntityDoesNotExistException.class, () -> management.queueInfo(queue));
    }

    private static void refusedHost(Environment environment, String uri) {
        try {
            environment.connectionBuilder().uri(uri).virtualHost("elsewhere").build();
        } catch (AmqpException.AmqpConnectionException refusal) {
            // RabbitMQ gives no reason.
            boolean isOriginal = System.getenv("ORIGINAL_BROKER") != null;
            Checks.equal(isOriginal || refusal.getMessage().contains("elsewhere"), true, refusal.toString());
            return;
        }
        throw new AssertionError("expected a refusal, got a connection");
    }

    private void refusals() throws Exception {
        var missing = AmqpException.AmqpEntityDoesNotExistException.class;
        refused(missing, () -> to("missing"));
        refused(missing, () -> connection.publisherBuilder().exchange("missing").build());
        refused(missing, () -> consume(from("missing")));
        management.queue("full").maxLength(1).overflowStrategy(Management.OverflowStrategy.REJECT_PUBLISH).declare();
        refused(AmqpException.class, () -> management.queue("full").maxLength(2).declare());
        Publisher publisher = to("full");
        send(publisher, message(publisher, "fits"));
        Publisher.Context refusal = publish(publisher, message(publisher, "too many"));
        Checks.equal(refusal.status(), Publisher.Status.REJECTED, "the outcome");
        Checks.equal(refusal.failureCause().getClass(), AmqpException.AmqpMessageRejectedException.class, "why");
    }

    private void properties() throws Exception {
        Publisher publisher = to(management.queue("labels").declare().name());
        UUID id = UUID.randomUUID();
        send(publisher, message(publisher, "label").messageId(id).correlationId(7L).subject("tea").groupId("g")
            .creationTime(1_700_000_000_123L).property("weight", 1.5).property("lot", id).annotation("x-dock", 3));
        Message got = expect(consume(from("labels")), "label").message();
        Checks.equal(
            List.of(got.messageId(), got.correlationIdAsLong(), got.subject(), got.groupId(), got.creationTime()),
            List.of(id, 7L, "tea", "g", 1_700_000_000_123L), "the properties");
        Checks.equal(List.of(got.property("weight"), got.property("lot")), List.of(1.5, id), "the application's own");
        Checks.equal(List.of(got.annotation("x-dock"), got.annotation("x-routing-key")), List.of(3, "labels"), "notes");
    }

    private void outcomes() throws Exception {
        management.queue("damaged").declare();
        management.queue("crates").deadLetterExchange("").deadLetterRoutingKey("damaged").quorum().queue().declare();
        Publisher publisher = to("crates");
        send(publisher, message(publisher, "crate"));
        var crates = consume(from("crates"));
        expect(crates, "crate").context().requeue();
        expect(crates, "crate").context().requeue(Map.of("x-opt-note", "wet"));
        Delivery third = expect(crates, "crate");
        Checks.equal(third.message().annotation("x-opt-note"), "wet", "the note");
        third.context().discard(Map.of("x-opt-note", "broken"));
        Message dead = expect(consume(from("damaged")), "crate").message();
        Checks.equal(dead.annotation("x-opt-note"), "broken", "the note of the dead letter");
        Checks.equal(dead.annotation("x-first-death-queue"), "crates", "its queue");
    }

    private void pauseAndBatch() throws Exception {
        Publisher publisher = to(management.queue("pallets").quorum().queue().declare().name());
        BlockingQueue<Delivery> pallets = new LinkedBlockingQueue<>();
        try (Consumer consumer = from("pallets").messageHandler(into(pallets)).build()) {
            consumer.pause();
            for (int number = 0; number < 11; number++) {
                send(publisher, message(publisher, "pallet " + number));
            }
            Checks.equal(pallets.size(), 0, "deliveries during the pause");
            consumer.unpause();
            Consumer.Context first = expect(pallets, "pallet 0").context();
            Consumer.BatchContext batch = first.batch(10);
            batch.add(first);
            for (int number = 1; number < 10; number++) {
                batch.add(expect(pallets, "pallet " + number).context());
            }
            batch.accept();
        }
        expect(consume(from("pallets")), "pallet 10");
    }

    private void stream() throws Exception {
        Publisher publisher = to(management.queue("journal").stream().queue().declare().name());
        for (String item : List.of("tea", "rice", "flour")) {
            Message message = message(publisher, item).subject(item).property("letters", item.length());
            send(publisher, message.annotation("x-stream-filter-value", item));
        }
        Supplier<ConsumerBuilder.StreamOptions> all =
            () -> from("journal").stream().offset(ConsumerBuilder.StreamOffsetSpecification.FIRST);
        Message second = expect(consume(from("journal").stream().offset(1).builder()), "rice").message();
        Checks.equal(second.annotation("x-stream-offset"), 1L, "the offset");
        expect(consume(all.get().builder()), "tea");
        expect(consume(all.get().filterValues("flour").builder()), "flour");
        expect(consume(all.get().filter().subject("&p:ri").stream().builder()), "rice");
        expect(consume(all.get().filter().property("letters", 5).stream().builder()), "flour");
        expect(consume(all.get().filter().sql("letters > 3 AND p.subject LIKE 'f%'").stream().builder()), "flour");
    }

    private void requestAndReply() throws Exception {
        management.queue("questions").declare();
        connection.responderBuilder().requestQueue("questions")
            .handler((context, request) -> context.message(bytes("about " + text(request)))).build();
        try (var requester = connection.requesterBuilder().requestAddress().queue("questions").requester().build()) {
            for (String item : List.of("tea", "rice")) {
                Checks.equal(text(requester.publish(requester.message(bytes(item))).get()), "about " + item, "a reply");
            }
        }
    }

    private void deletedQueue() throws Exception {
        BlockingQueue<Resource.Context> changes = new LinkedBlockingQueue<>();
        consume(from(management.queue("brief").declare().name()).listeners(changes::add));
        management.queueDelete("brief");
        Resource.Context change;
        do {
            change = Checks.next(changes, "the end of the consumer");
        } while (change.currentState() != Resource.State.CLOSED);
        Checks.equal(change.failureCause().getClass(), AmqpException.AmqpEntityDoesNotExistException.class, "why");
    }

    private void affinity(Environment environment, String uri) throws Exception {
        Management.QueueInfo queue = management.queue("near").quorum().queue().declare();
        Checks.equal(queue.members().contains(queue.leader()), true, "the leader is a member");
        var wish = environment.connectionBuilder().uri(uri).affinity().queue("near");
        try (Connection near = wish.operation(ConnectionSettings.Affinity.Operation.PUBLISH).connection().build()) {
            Checks.equal(near.connectionInfo().brokerNode(), queue.leader(), "the node of the connection");
        }
    }

    private Publisher to(String queue) {
        return connection.publisherBuilder().queue(queue).build();
    }

    private ConsumerBuilder from(String queue) {
        return connection.consumerBuilder().queue(queue);
    }

    private static Consumer.MessageHandler into(BlockingQueue<Delivery> deliveries) {
        return (context, message) -> deliveries.add(new Delivery(context, message));
    }

    private static BlockingQueue<Delivery> consume(ConsumerBuilder consumer) {
        BlockingQueue<Delivery> deliveries = new LinkedBlockingQueue<>();
        consumer.messageHandler(into(deliveries)).build();
        return deliveries;
    }

    private static Delivery expect(BlockingQueue<Delivery> deliveries, String text) throws InterruptedException {
        Delivery delivery = Checks.next(deliveries, text);
        Checks.equal(text(delivery.message()), text, "the next message");
        return delivery;
    }

    private static Publisher.Context publish(Publisher publisher, Message message) throws Exception {
        var outcome = new CompletableFuture<Publisher.Context>();
        publisher.publish(message, outcome::complete);
        return outcome.get(Checks.PATIENCE_SECONDS, TimeUnit.SECONDS);
    }

    private static void send(Publisher publisher, Message message) throws Exception {
        Publisher.Context outcome = publish(publisher, message);
        if (outcome.status() != Publisher.Status.ACCEPTED) {
            throw new IllegalStateException("the message is " + outcome.status(), outcome.failureCause());
        }
    }

    private static void refused(Class<? extends AmqpException> kind, Runnable action) {
        try {
            action.run();
        } catch (AmqpException refusal) {
            Checks.equal(refusal.getClass(), kind, refusal.toString());
            return;
        }
        throw new AssertionError("expected a " + kind.getSimpleName() + ", got none");
    }

    private static Message message(Publisher publisher, String text) {
        return publisher.message(bytes(text));
    }

    private static byte[] bytes(String text) {
        return text.getBytes(StandardCharsets.UTF_8);
    }

    private static String text(Message message) {
        return new String(message.body(), StandardCharsets.UTF_8);
    }
}
