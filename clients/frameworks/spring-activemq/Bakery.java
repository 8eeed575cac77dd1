import jakarta.jms.ConnectionFactory;
import jakarta.jms.JMSException;
import jakarta.jms.Message;
import jakarta.jms.Session;
import java.util.Collections;
import java.util.Enumeration;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import org.apache.activemq.ActiveMQConnectionFactory;
import org.apache.activemq.ScheduledMessage;
import org.apache.activemq.command.ActiveMQTopic;
import org.messaginghub.pooled.jms.JmsPoolConnectionFactory;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.jms.autoconfigure.DefaultJmsListenerContainerFactoryConfigurer;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Import;
import org.springframework.jms.annotation.JmsListener;
import org.springframework.jms.config.DefaultJmsListenerContainerFactory;
import org.springframework.jms.config.JmsListenerEndpointRegistry;
import org.springframework.jms.connection.JmsTransactionManager;
import org.springframework.jms.core.JmsMessagingTemplate;
import org.springframework.jms.core.JmsTemplate;
import org.springframework.jms.listener.DefaultMessageListenerContainer;
import org.springframework.jms.listener.adapter.JmsResponse;
import org.springframework.messaging.handler.annotation.Header;
import org.springframework.messaging.handler.annotation.SendTo;
import org.springframework.transaction.support.TransactionTemplate;

/** A Spring Boot application with the starter for ActiveMQ, and its pool of connections. */
public final class Bakery {
    @EnableAutoConfiguration
    @Import(Listeners.class)
    static class Beans {
        /** A durable subscriber has a client id, and so a connection of its own. */
        @Bean
        DefaultJmsListenerContainerFactory durable(DefaultJmsListenerContainerFactoryConfigurer defaults) {
            var factory = new DefaultJmsListenerContainerFactory();
            defaults.configure(factory, new ActiveMQConnectionFactory("guest", "guest", System.getenv("OPENWIRE_URI")));
            factory.setPubSubDomain(true);
            factory.setSubscriptionDurable(true);
            factory.setClientId("bakery");
            return factory;
        }
    }

    /** Spring Boot gives each listener a transacted session. */
    static class Listeners {
        final BlockingQueue<Integer> baked = new LinkedBlockingQueue<>();
        final BlockingQueue<Long> burnt = new LinkedBlockingQueue<>();
        final BlockingQueue<Message> dead = new LinkedBlockingQueue<>();
        final BlockingQueue<String> billed = new LinkedBlockingQueue<>();
        final BlockingQueue<String> shelf = new LinkedBlockingQueue<>();

        @JmsListener(destination = "loaves", concurrency = "3-3")
        void bake(Map<String, Integer> order) {
            baked.add(order.get("number"));
        }

        @JmsListener(destination = "prices")
        String price(String item) {
            return item + " costs " + item.length();
        }

        @JmsListener(destination = "cakes")
        @SendTo("boxes")
        String box(String cake, @Header("JMSXDeliveryCount") int attempt, Session session) throws JMSException {
            session.createProducer(session.createQueue("fees")).send(session.createTextMessage("fee " + attempt));
            if (attempt < 3) {
                throw new IllegalStateException("two attempts fail on purpose");
            }
            return "a box of " + cake;
        }

        @JmsListener(destination = "toast")
        void burn(String toast) {
            burnt.add(System.nanoTime());
            throw new IllegalStateException("every attempt fails on purpose");
        }

        @JmsListener(destination = "ActiveMQ.DLQ")
        void bury(Message letter) {
            dead.add(letter);
        }

        @JmsListener(id = "billing", destination = "Consumer.billing.VirtualTopic.Sales")
        void bill(String sale) {
            billed.add(sale);
        }

        @JmsListener(destination = "oven")
        JmsResponse<String> cool(String item) {
            return JmsResponse.forTopic(item, "shelf");
        }

        @JmsListener(id = "shelf", destination = "shelf", containerFactory = "durable")
        void shelve(String item) {
            shelf.add(item);
            Flow.received(item);
        }
    }

    private final JmsTemplate template;
    private final Listeners listeners;
    private final JmsListenerEndpointRegistry containers;

    private Bakery(ApplicationContext context) {
        template = context.getBean(JmsTemplate.class);
        listeners = context.getBean(Listeners.class);
        containers = context.getBean(JmsListenerEndpointRegistry.class);
        Checks.equal(context.getBean(ConnectionFactory.class).getClass(), JmsPoolConnectionFactory.class, "the pool");
    }

    public static void main(String[] arguments) throws Exception {
        try (var context = SpringApplication.run(Beans.class)) {
            var bakery = new Bakery(context);
            bakery.subscribed("shelf");
            if (Flow.isAskedFor(arguments)) {
                Flow.sendInStep(id -> bakery.template.convertAndSend("oven", id));
            }
            Checks.run("concurrent listeners", bakery::concurrentListeners);
            Checks.run("selecting and browsing", bakery::selectingAndBrowsing);
            Checks.run("request and reply", bakery::requestAndReply);
            Checks.run("failing listener", bakery::failingListener);
            Checks.run("dead letter", bakery::deadLetter);
            Checks.run("transaction manager", bakery::transactionManager);
            Checks.run("durable topic", bakery::durableTopic);
            Checks.run("virtual topic", bakery::virtualTopic);
            Checks.run("delay", bakery::delay);
        }
    }

    private DefaultMessageListenerContainer subscribed(String id) throws InterruptedException {
        var container = (DefaultMessageListenerContainer) containers.getListenerContainer(id);
        while (!container.isRegisteredWithDestination()) {
            Thread.sleep(10);
        }
        return container;
    }

    private void concurrentListeners() throws Exception {
        for (int number = 0; number < 50; number++) {
            template.convertAndSend("loaves", Map.of("number", number));
        }
        var numbers = new HashSet<Integer>();
        while (numbers.size() < 50) {
            Checks.equal(numbers.add(Checks.next(listeners.baked, "an order")), true, "the order is new");
        }
    }

    private void selectingAndBrowsing() {
        for (int size = 1; size <= 3; size++) {
            new JmsMessagingTemplate(template).convertAndSend("rolls", "size " + size, Map.of("size", size));
        }
        int count = template.browse("rolls", (session, browser) -> {
            Enumeration<?> all = browser.getEnumeration();
            return Collections.list(all).size();
        });
        Checks.equal(count, 3, "the number of browsed messages");
        Checks.equal(template.receiveSelectedAndConvert("rolls", "size = 2"), "size 2", "the selected message");
        Checks.equal(template.receiveAndConvert("rolls"), "size 1", "the first of the others");
        Checks.equal(template.receiveAndConvert("rolls"), "size 3", "the last");
    }

    /** Each request has a temporary queue, and may take another connection of the pool. */
    private void requestAndReply() {
        for (int length = 1; length <= 20; length++) {
            String item = "b".repeat(length);
            String reply = new JmsMessagingTemplate(template).convertSendAndReceive("prices", item, String.class);
            Checks.equal(reply, item + " costs " + length, "the reply");
        }
    }

    private void failingListener() {
        template.convertAndSend("cakes", "tarts");
        Checks.equal(template.receiveAndConvert("boxes"), "a box of tarts", "the result");
        Checks.equal(template.receiveAndConvert("fees"), "fee 3", "the first fee that was committed");
    }

    /** By default, the client tries six more times, a second apart. */
    private void deadLetter() throws Exception {
        template.convertAndSend("toast", "slice");
        Message letter = Checks.next(listeners.dead, "the dead letter");
        Checks.equal(template.getMessageConverter().fromMessage(letter), "slice", "its text");
        List<Long> times = List.copyOf(listeners.burnt);
        Checks.equal(times.size(), 7, "the number of attempts");
        Checks.equal(times.get(6) - times.get(0) > 5_900_000_000L, true, "whether they have taken six seconds");
    }

    private void transactionManager() {
        var transactions = new TransactionTemplate(new JmsTransactionManager(template.getConnectionFactory()));
        template.convertAndSend("returns", "bun");
        for (String ending : List.of("rolled back", "committed")) {
            transactions.executeWithoutResult(status -> {
                template.convertAndSend("refunds", template.receiveAndConvert("returns") + " " + ending);
                if (ending.equals("rolled back")) {
                    status.setRollbackOnly();
                }
            });
        }
        Checks.equal(template.receiveAndConvert("refunds"), "bun committed", "the first refund");
    }

    private void durableTopic() throws Exception {
        template.convertAndSend("oven", "rye");
        Checks.equal(Checks.next(listeners.shelf, "an item"), "rye", "the item");
        var subscriber = subscribed("shelf");
        subscriber.shutdown();
        template.convertAndSend(new ActiveMQTopic("shelf"), "spelt");
        subscriber.initialize();
        subscriber.start();
        Checks.equal(Checks.next(listeners.shelf, "an item"), "spelt", "what was sent meanwhile");
    }

    private void virtualTopic() throws Exception {
        subscribed("billing");
        template.convertAndSend(new ActiveMQTopic("VirtualTopic.Sales"), "scones");
        Checks.equal(Checks.next(listeners.billed, "a sale"), "scones", "the sale");
    }

    private void delay() {
        long due = System.currentTimeMillis() + 1000;
        Map<String, Object> headers = Map.of(ScheduledMessage.AMQ_SCHEDULED_DELAY, 1000L);
        new JmsMessagingTemplate(template).convertAndSend("dough", "risen", headers);
        Checks.equal(template.receiveAndConvert("dough"), "risen", "the message");
        Checks.equal(Math.max(0, due - System.currentTimeMillis()), 0L, "milliseconds by which it is early");
    }
}
