import com.rabbitmq.client.ConnectionFactory;

/** The broker that AMQP_URI names. */
final class Broker {
    private Broker() {}

    static ConnectionFactory factory() throws Exception {
        ConnectionFactory factory = new ConnectionFactory();
        factory.setUri(System.getenv("AMQP_URI"));
        return factory;
    }
}
