import jakarta.jms.ConnectionFactory;
import jakarta.jms.JMSException;
import jakarta.jms.Session;
import java.net.URI;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import org.apache.qpid.jms.JmsConnectionFactory;
import org.apache.qpid.jms.JmsTopic;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.jms.autoconfigure.DefaultJmsListenerContainerFactoryConfigurer;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Import;
import org.springframework.jms.annotation.JmsListener;
import org.springframework.jms.config.DefaultJmsListenerContainerFactory;
import org.springframework.jms.config.JmsListenerEndpointRegistry;
import org.springframework.jms.connection.CachingConnectionFactory;
import org.springframework.jms.connection.JmsTransactionManager;
import org.springframework.jms.core.JmsMessagingTemplate;
import org.springframework.jms.core.JmsTemplate;
import org.springframework.jms.listener.DefaultMessageListenerContainer;
import org.springframework.jms.listener.adapter.JmsResponse;
import org.springframework.messaging.handler.annotation.Header;
import org.springframework.messaging.handler.annotation.SendTo;
import org.springframework.transaction.support.TransactionTemplate;

/** A Spring Boot application with Spring JMS over Qpid JMS. */
public final class Warehouse {
    @EnableAutoConfiguration
    @Import(Listeners.class)
    static class Beans {
        @Bean
        ConnectionFactory connections() {
            return new CachingConnectionFactory(qpid());
        }

        /** A durable subscriber has a client id, and so a connection of its own. */
        @Bean
        DefaultJmsListenerContainerFactory durable(DefaultJmsListenerContainerFactoryConfigurer defaults) {
            var factory = new DefaultJmsListenerContainerFactory();
            defaults.configure(factory, qpid());
            factory.setPubSubDomain(true);
            factory.setSubscriptionDurable(true);
            factory.setClientId("warehouse");
            return factory;
        }

        private static ConnectionFactory qpid() {
            URI broker = URI.create(System.getenv("AMQP_URI"));
            return new JmsConnectionFactory("guest", "guest", "amqp://" + broker.getHost() + ":" + broker.getPort());
        }
    }

    /** Spring Boot gives each listener a transacted session. */
    static class Listeners {
        final BlockingQueue<Integer> picked = new LinkedBlockingQueue<>();
        final BlockingQueue<String> urgent = new LinkedBlockingQueue<>();
        final BlockingQueue<String> stock = new LinkedBlockingQueue<>();

        @JmsListener(destination = "picks", concurrency = "3-3")
        void pick(Map<String, Integer> order) {
            picked.add(order.get("number"));
        }

        @JmsListener(destination = "tickets", selector = "level > 5")
        void ticket(String text) {
            urgent.add(text);
        }

        @JmsListener(destination = "shelves")
        String shelf(String item) {
            return item + " is on shelf " + item.length();
        }

        @JmsListener(destination = "parcels")
        @SendTo("labels")
        String label(String parcel, @Header("JMSXDeliveryCount") int attempt, Session session) throws JMSException {
            session.createProducer(session.createQueue("fees")).send(session.createTextMessage("fee " + attempt));
            if (attempt < 3) {
                throw new IllegalStateException("two attempts fail on purpose");
            }
            return "label for " + parcel;
        }

        @JmsListener(destination = "arrivals")
        JmsResponse<String> arrival(String item) {
            return JmsResponse.forTopic(item, "stock");
        }

        @JmsListener(id = "stock", destination = "stock", containerFactory = "durable")
        void stock(String item) {
            stock.add(item);
            Flow.received(item);
        }
    }

    private final JmsTemplate template;
    private final Listeners listeners;
    private final DefaultMessageListenerContainer subscriber;

    private Warehouse(ApplicationContext context) throws InterruptedException {
        template = context.getBean(JmsTemplate.class);
        listeners = context.getBean(Listeners.class);
        var containers = context.getBean(JmsListenerEndpointRegistry.class);
        subscriber = (DefaultMessageListenerContainer) containers.getListenerContainer("stock");
        while (!subscriber.isRegisteredWithDestination()) {
            Thread.sleep(10);
        }
    }

    public static void main(String[] arguments) throws Exception {
        try (var context = SpringApplication.run(Beans.class)) {
            var warehouse = new Warehouse(context);
            if (Flow.isAskedFor(arguments)) {
                Flow.sendInStep(id -> warehouse.template.convertAndSend("arrivals", id));
            }
            Checks.run("concurrent listeners", warehouse::concurrentListeners);
            Checks.run("selectors", warehouse::selectors);
            Checks.run("request and reply", warehouse::requestAndReply);
            Checks.run("failing listener", warehouse::failingListener);
            Checks.run("transaction manager", warehouse::transactionManager);
            Checks.run("durable topic", warehouse::durableTopic);
        }
    }

    private void concurrentListeners() throws Exception {
        for (int number = 0; number < 50; number++) {
            template.convertAndSend("picks", Map.of("number", number));
        }
        var numbers = new HashSet<Integer>();
        while (numbers.size() < 50) {
            Checks.equal(numbers.add(Checks.next(listeners.picked, "an order")), true, "the order is new");
        }
    }

    private void selectors() throws Exception {
        for (int level : new int[] {1, 2, 9}) {
            new JmsMessagingTemplate(template).convertAndSend("tickets", "level " + level, Map.of("level", level));
        }
        Checks.equal(Checks.next(listeners.urgent, "a ticket"), "level 9", "the listener's ticket");
        Checks.equal(template.receiveSelectedAndConvert("tickets", "level = 2"), "level 2", "the selected ticket");
        Checks.equal(template.receiveAndConvert("tickets"), "level 1", "the remaining ticket");
    }

    private void requestAndReply() {
        for (String item : List.of("tea", "rice", "flour")) {
            String reply = new JmsMessagingTemplate(template).convertSendAndReceive("shelves", item, String.class);
            Checks.equal(reply, item + " is on shelf " + item.length(), "the reply");
        }
    }

    private void failingListener() {
        template.convertAndSend("parcels", "books");
        Checks.equal(template.receiveAndConvert("labels"), "label for books", "the result");
        Checks.equal(template.receiveAndConvert("fees"), "fee 3", "the first fee that was committed");
    }

    private void transactionManager() {
        var transactions = new TransactionTemplate(new JmsTransactionManager(template.getConnectionFactory()));
        template.convertAndSend("returns", "lamp");
        for (String ending : List.of("rolled back", "committed")) {
            transactions.executeWithoutResult(status -> {
                template.convertAndSend("refunds", template.receiveAndConvert("returns") + " " + ending);
                if (ending.equals("rolled back")) {
                    status.setRollbackOnly();
                }
            });
        }
        Checks.equal(template.receiveAndConvert("refunds"), "lamp committed", "the first refund");
    }

    private void durableTopic() throws Exception {
        template.convertAndSend("arrivals", "nails");
        Checks.equal(Checks.next(listeners.stock, "an item"), "nails", "the item");
        subscriber.shutdown();
        template.convertAndSend(new JmsTopic("stock"), "screws");
        subscriber.initialize();
        subscriber.start();
        Checks.equal(Checks.next(listeners.stock, "an item"), "screws", "what was sent meanwhile");
    }
}
