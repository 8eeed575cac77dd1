import static java.nio.charset.StandardCharsets.UTF_8;

import com.rabbitmq.stream.ByteCapacity;
import com.rabbitmq.stream.ConfirmationStatus;
import com.rabbitmq.stream.Consumer;
import com.rabbitmq.stream.ConsumerBuilder;
import com.rabbitmq.stream.Environment;
import com.rabbitmq.stream.Message;
import com.rabbitmq.stream.MessageBuilder;
import com.rabbitmq.stream.MessageHandler;
import com.rabbitmq.stream.OffsetSpecification;
import com.rabbitmq.stream.Producer;
import com.rabbitmq.stream.compression.Compression;
import java.io.IOException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.function.BiConsumer;
import java.util.stream.IntStream;

/** An application of RabbitMQ's stream client for Java, with its default settings. */
public final class StreamClient {
    private static final List<String> REGIONS = List.of("amer", "emea", "apac");

    private final Environment environment;

    private StreamClient(Environment environment) {
        this.environment = environment;
    }

    public static void main(String[] arguments) throws Exception {
        String uri = "rabbitmq-stream://" + System.getenv("STREAM_ADDRESS");
        try (Environment environment = Environment.builder().uri(uri).build()) {
            StreamClient application = new StreamClient(environment);
            if (Flow.isAskedFor(arguments)) {
                application.flow();
                return;
            }
            Checks.run("deduplication", application::deduplication);
            Checks.run("offset tracking", application::offsetTracking);
            Checks.run("sub-entries", application::subEntries);
            Checks.run("a large property", application::largeProperty);
            Checks.run("a filter", application::filter);
            Checks.run("a super stream", application::superStream);
            Checks.run("a single active consumer", application::singleActiveConsumer);
        }
    }

    private void deduplication() throws Exception {
        String stream = newStream();
        try (Producer producer = environment.producerBuilder().stream(stream).name("till").build()) {
            send(producer, range(0, 100), (message, number) -> message.publishingId(number));
        }
        try (Producer producer = environment.producerBuilder().stream(stream).name("till").build()) {
            Checks.equal(producer.getLastPublishingId(), 99L, "the last publishing id");
            send(producer, range(50, 150), (message, number) -> message.publishingId(number));
        }
        try (Inbox inbox = new Inbox(consumer().stream(stream))) {
            inbox.expect(range(0, 150));
        }
    }

    private void offsetTracking() throws Exception {
        String stream = newStream();
        try (Producer producer = environment.producerBuilder().stream(stream).build()) {
            send(producer, range(0, 100));
        }
        try (Inbox inbox = new Inbox(consumer().stream(stream).name("audit").manualTrackingStrategy().builder())) {
            inbox.expect(range(0, 100));
            inbox.consumer.store(41);
        }
        try (Inbox inbox = new Inbox(consumer().stream(stream).name("audit"))) {
            Checks.equal(inbox.consumer.storedOffset(), 41L, "the stored offset");
            inbox.expect(range(42, 100));
        }
        Checks.equal(environment.queryStreamStats(stream).firstOffset(), 0L, "the first offset");
    }

    private void subEntries() throws Exception {
        for (Compression codec : Compression.values()) {
            String stream = newStream();
            var builder = environment.producerBuilder().stream(stream).subEntrySize(50).compression(codec);
            try (Producer producer = builder.build()) {
                send(producer, range(0, 500));
            }
            try (Inbox inbox = new Inbox(consumer().stream(stream).offset(OffsetSpecification.offset(77)))) {
                inbox.expect(range(77, 500));
            }
        }
    }

    private void largeProperty() throws Exception {
        String stream = newStream();
        String note = "n".repeat(70_000);
        try (Producer producer = environment.producerBuilder().stream(stream).build();
                Inbox inbox = new Inbox(consumer().stream(stream))) {
            send(producer, range(0, 1), (message, number) -> message.applicationProperties().entry("note", note));
            Message message = Checks.next(inbox.messages, "the message");
            Checks.equal(note.equals(message.getApplicationProperties().get("note")), true, "the property is whole");
        }
    }

    private void filter() throws Exception {
        String stream = newStream();
        var builder = environment.producerBuilder().stream(stream).filterValue(StreamClient::region);
        try (Producer producer = builder.build()) {
            send(producer, range(0, 10_000));
        }
        boolean isExact = System.getenv("ORIGINAL_BROKER") == null;
        var filter = consumer().stream(stream).filter().values("emea");
        filter.postFilter(it -> isExact || region(it).equals("emea"));
        try (Inbox inbox = new Inbox(filter.builder())) {
            inbox.expect(ofRegion("emea", 10_000));
        }
    }

    private void superStream() throws Exception {
        String name = Checks.unique("sales");
        String[] keys = REGIONS.toArray(String[]::new);
        environment.streamCreator().name(name).superStream().bindingKeys(keys).creator().create();
        var routing = environment.producerBuilder().superStream(name).routing(StreamClient::region).key();
        try (Producer producer = routing.producerBuilder().build();
                Inbox all = new Inbox(consumer().superStream(name));
                Inbox one = new Inbox(consumer().stream(name + "-apac"))) {
            send(producer, range(0, 300));
            Checks.equal(all.take(300).stream().sorted().toList(), range(0, 300), "the messages of all partitions");
            one.expect(ofRegion("apac", 300));
        }
        environment.deleteSuperStream(name);
        Checks.equal(environment.streamExists(name + "-apac"), false, "whether a partition is left");
    }

    private void singleActiveConsumer() throws Exception {
        String stream = newStream();
        try (Producer producer = environment.producerBuilder().stream(stream).build();
                Inbox first = new Inbox(consumer().stream(stream).name("billing").singleActiveConsumer());
                Inbox second = new Inbox(consumer().stream(stream).name("billing").singleActiveConsumer())) {
            send(producer, range(0, 100));
            first.expect(range(0, 100));
            Checks.equal(second.messages.size(), 0, "the messages of the waiting consumer");
            first.consumer.close();
            send(producer, range(100, 200));
            // The library notes an offset after the handler has returned, so the last message may come again.
            int resumed = second.take(1).get(0);
            Checks.equal(resumed == 99 || resumed == 100, true, "the successor may resume at " + resumed);
            second.expect(range(resumed + 1, 200));
        }
    }

    /** A named producer hashes its messages to the partitions of a super stream, which two consumers share. */
    private void flow() throws InterruptedException {
        String name = Checks.unique("flow");
        environment.streamCreator().name(name).superStream().partitions(3).creator().create();
        MessageHandler report = (context, message) -> Flow.received(body(message));
        for (int worker = 0; worker < 2; worker++) {
            consumer().superStream(name).name("workers").singleActiveConsumer().messageHandler(report).build();
        }
        var routing = environment.producerBuilder().superStream(name).name("till").routing(StreamClient::body);
        Producer producer = routing.producerBuilder().build();
        Flow.send(id -> send(producer, List.of(Integer.valueOf(id))));
    }

    private String newStream() {
        String name = Checks.unique("stream");
        environment.streamCreator().stream(name).maxAge(Duration.ofDays(7)).maxLengthBytes(ByteCapacity.GB(1)).create();
        return name;
    }

    private ConsumerBuilder consumer() {
        return environment.consumerBuilder().offset(OffsetSpecification.first());
    }

    private static void send(Producer producer, List<Integer> numbers) throws Exception {
        send(producer, numbers, (message, number) -> {});
    }

    /** Returns once all are confirmed. */
    private static void send(Producer producer, List<Integer> numbers, BiConsumer<MessageBuilder, Integer> complete)
            throws Exception {
        BlockingQueue<ConfirmationStatus> outcomes = new LinkedBlockingQueue<>();
        for (Integer number : numbers) {
            MessageBuilder message = producer.messageBuilder().addData(number.toString().getBytes(UTF_8));
            complete.accept(message, number);
            producer.send(message.build(), outcomes::add);
        }
        for (int left = numbers.size(); left > 0; left--) {
            // The library reports a message whose confirm is overdue.
            ConfirmationStatus outcome = outcomes.take();
            if (!outcome.isConfirmed()) {
                throw new IOException("expected a confirm, got the code " + outcome.getCode());
            }
        }
    }

    private static String body(Message message) {
        return new String(message.getBodyAsBinary(), UTF_8);
    }

    private static String region(Message message) {
        return REGIONS.get(Integer.parseInt(body(message)) % REGIONS.size());
    }

    private static List<Integer> range(int first, int end) {
        return IntStream.range(first, end).boxed().toList();
    }

    private static List<Integer> ofRegion(String region, int end) {
        return range(0, end).stream().filter(it -> it % REGIONS.size() == REGIONS.indexOf(region)).toList();
    }

    /** A consumer, and what it has received. */
    private static final class Inbox implements AutoCloseable {
        final BlockingQueue<Message> messages = new LinkedBlockingQueue<>();
        final Consumer consumer;

        Inbox(ConsumerBuilder builder) {
            consumer = builder.messageHandler((context, message) -> messages.add(message)).build();
        }

        List<Integer> take(int count) throws InterruptedException {
            List<Integer> numbers = new ArrayList<>();
            while (numbers.size() < count) {
                numbers.add(Integer.valueOf(body(Checks.next(messages, "message " + numbers.size()))));
            }
            return numbers;
        }

        void expect(List<Integer> numbers) throws InterruptedException {
            Checks.equal(take(numbers.size()), numbers, "the messages");
        }

        @Override
        public void close() {
            consumer.close();
        }
    }
}
