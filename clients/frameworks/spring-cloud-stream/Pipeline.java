import java.util.HashSet;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.stream.IntStream;
import org.springframework.amqp.core.Message;
import org.springframework.amqp.rabbit.connection.CorrelationData;
import org.springframework.amqp.rabbit.core.RabbitTemplate;
import org.springframework.amqp.support.AmqpHeaders;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.cloud.stream.binding.BindingsLifecycleController;
import org.springframework.cloud.stream.function.StreamBridge;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.messaging.support.MessageBuilder;

/** Functions that Spring Cloud Stream binds to queues, as application.yaml says. */
public final class Pipeline {
    record Reading(int sensor, int value) {}

    private static final BlockingQueue<Map.Entry<String, String>> BILLED = new LinkedBlockingQueue<>();
    private static final BlockingQueue<String> SHIPPED = new LinkedBlockingQueue<>();
    private static final BlockingQueue<String> WATCHED = new LinkedBlockingQueue<>();
    private static final BlockingQueue<Reading> EVEN = new LinkedBlockingQueue<>();
    private static final BlockingQueue<Reading> ODD = new LinkedBlockingQueue<>();

    @EnableAutoConfiguration
    static class Functions {
        @Bean
        Function<String, String> shout() {
            return String::toUpperCase;
        }

        @Bean
        Consumer<String> billingA() {
            return order -> BILLED.add(Map.entry("A", order));
        }

        @Bean
        Consumer<String> billingB() {
            return order -> BILLED.add(Map.entry("B", order));
        }

        @Bean
        Consumer<String> shipping() {
            return SHIPPED::add;
        }

        @Bean
        Consumer<String> watcher() {
            return WATCHED::add;
        }

        @Bean
        Consumer<Reading> even() {
            return EVEN::add;
        }

        @Bean
        Consumer<Reading> odd() {
            return ODD::add;
        }

        @Bean
        Consumer<String> republishing() {
            return Pipeline::fail;
        }

        @Bean
        Consumer<String> rejecting() {
            return Pipeline::fail;
        }

        @Bean
        Consumer<String> flow() {
            return Flow::received;
        }

        @Bean
        Consumer<String> overhear() {
            return id -> Flow.overheard();
        }
    }

    private final StreamBridge bridge;
    private final RabbitTemplate template;
    private final BindingsLifecycleController bindings;

    private Pipeline(ApplicationContext context) {
        bridge = context.getBean(StreamBridge.class);
        template = context.getBean(RabbitTemplate.class);
        bindings = context.getBean(BindingsLifecycleController.class);
    }

    public static void main(String[] arguments) throws Exception {
        try (var context = SpringApplication.run(Functions.class)) {
            var pipeline = new Pipeline(context);
            if (Flow.isAskedFor(arguments)) {
                Flow.send(id -> pipeline.send("numbers-out-0", MessageBuilder.withPayload(id)));
            }
            Checks.run("groups", pipeline::groups);
            Checks.run("absence", pipeline::absence);
            Checks.run("partitions", pipeline::partitions);
            Checks.run("dead letters", pipeline::deadLetters);
        }
    }

    private void groups() throws Exception {
        var drafts = IntStream.range(0, 20).mapToObj(it -> "order " + it).toList();
        drafts.forEach(draft -> bridge.send("drafts", draft));
        Set<String> members = new HashSet<>(), billed = new HashSet<>(), shipped = new HashSet<>();
        Set<String> watched = new HashSet<>(), archived = new HashSet<>(), orders = new HashSet<>();
        for (String draft : drafts) {
            orders.add(draft.toUpperCase());
            var bill = Checks.next(BILLED, "a bill");
            members.add(bill.getKey());
            billed.add(bill.getValue());
            shipped.add(Checks.next(SHIPPED, "a shipment"));
            watched.add(Checks.next(WATCHED, "a watched order"));
            archived.add(new String(receive("orders.archive").getBody()));
        }
        Checks.equal(members, Set.of("A", "B"), "the members that had work");
        Checks.equal(billed, orders, "the group of two");
        Checks.equal(shipped, orders, "the group of one");
        Checks.equal(watched, orders, "the consumer without a group");
        Checks.equal(archived, orders, "the group that only the producer names");
    }

    private void absence() throws Exception {
        bindings.stop("shipping-in-0");
        bridge.send("drafts", "late");
        Checks.equal(Checks.next(WATCHED, "the order"), "LATE", "what the others get");
        Checks.equal(SHIPPED.peek(), null, "what a stopped group gets");
        bindings.start("shipping-in-0");
        Checks.equal(Checks.next(SHIPPED, "the kept order"), "LATE", "what the group has missed");
    }

    private void partitions() throws Exception {
        var readings = IntStream.range(0, 40).mapToObj(it -> new Reading(it % 5, it)).toList();
        for (var reading : readings) {
            send("readings-out-0", MessageBuilder.withPayload(reading).setHeader("sensor", reading.sensor()));
        }
        for (var reading : readings) {
            var partition = reading.sensor() % 2 == 0 ? EVEN : ODD;
            Checks.equal(Checks.next(partition, "a reading"), reading, "the next reading of a partition");
        }
    }

    private void deadLetters() {
        bridge.send("claims", "broken");
        var republished = receive("claims.republishing.dlq").getMessageProperties();
        Checks.equal(republished.getHeader("x-original-exchange"), "claims", "the original exchange");
        Object trace = republished.getHeader("x-exception-stacktrace");
        Checks.equal(trace.toString().contains("fails on purpose: broken"), true, "the trace names the cause");
        Message rejected = receive("claims.rejecting.dlq");
        var death = rejected.getMessageProperties().getXDeathHeader().get(0);
        Checks.equal(new String(rejected.getBody()), "broken", "the dead letter");
        Checks.equal(death.get("reason") + " in " + death.get("queue"), "rejected in claims.rejecting", "x-death");
    }

    private static void fail(String claim) {
        throw new IllegalStateException("fails on purpose: " + claim);
    }

    private Message receive(String queue) {
        Message message = template.receive(queue, 1000L * Checks.PATIENCE_SECONDS);
        Checks.equal(message != null, true, "a message comes from " + queue);
        return message;
    }

    private void send(String binding, MessageBuilder<?> message) throws Exception {
        var outcome = new CorrelationData();
        bridge.send(binding, message.setHeader(AmqpHeaders.PUBLISH_CONFIRM_CORRELATION, outcome).build());
        var confirm = outcome.getFuture().get(Checks.PATIENCE_SECONDS, TimeUnit.SECONDS);
        if (!confirm.ack()) {
            throw new IllegalStateException(confirm.toString());
        }
    }
}
