import com.rabbitmq.client.Channel;
import com.rabbitmq.client.Connection;
import com.rabbitmq.client.Delivery;
import com.rabbitmq.client.MessageProperties;
import com.rabbitmq.client.Recoverable;
import com.rabbitmq.client.RecoveryListener;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;

/** The client's automatic recovery while the broker is killed and started again (run by lib/restarting.py). */
final class Recovery implements RecoveryListener {
    private static final int MESSAGES = 20;

    private final BlockingQueue<Recoverable> recoveries = new LinkedBlockingQueue<>();

    public static void main(String[] arguments) {
        Checks.run("topology, consumers and messages come back", new Recovery()::everythingComesBack);
    }

    @Override
    public void handleRecovery(Recoverable connection) {
        recoveries.add(connection);
    }

    @Override
    public void handleRecoveryStarted(Recoverable connection) {}

    private void everythingComesBack() throws Exception {
        var factory = Broker.factory();
        factory.setNetworkRecoveryInterval(200);
        try (Connection connection = factory.newConnection()) {
            ((Recoverable) connection).addRecoveryListener(this);
            Channel channel = connection.createChannel();
            String exchange = Checks.unique("transient");
            channel.exchangeDeclare(exchange, "fanout", false);
            String kept = channel.queueDeclare(Checks.unique("kept"), true, false, false, null).getQueue();
            channel.queueBind(kept, exchange, "");
            channel.confirmSelect();
            for (byte number = 0; number < MESSAGES; number++) {
                channel.basicPublish(exchange, "", MessageProperties.PERSISTENT_BASIC, new byte[] {number});
            }
            channel.waitForConfirmsOrDie(Checks.PATIENCE_SECONDS * 1000);
            // The broker names this queue, and names it anew when the client recovers.
            String named = channel.queueDeclare().getQueue();
            channel.queueBind(named, exchange, "");
            BlockingQueue<Delivery> deliveries = new LinkedBlockingQueue<>();
            channel.basicConsume(named, true, (tag, delivery) -> deliveries.add(delivery), tag -> {});

            System.out.println("kill the broker");
            Checks.equal(new BufferedReader(new InputStreamReader(System.in)).readLine(), "started again", "answer");
            Checks.next(recoveries, "the recovery");

            channel.basicPublish(exchange, "", null, new byte[] {MESSAGES});
            channel.waitForConfirmsOrDie(Checks.PATIENCE_SECONDS * 1000);
            Checks.equal(Checks.next(deliveries, "a delivery").getBody(), new byte[] {MESSAGES}, "the new message");
            for (byte number = 0; number <= MESSAGES; number++) {
                Checks.equal(channel.basicGet(kept, true).getBody()[0], number, "the next message");
            }
            Checks.equal(channel.queueDelete(kept).getMessageCount(), 0, "further messages");
        }
    }
}
