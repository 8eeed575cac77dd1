import io.netty.handler.ssl.JdkSslContext;
import io.netty.handler.ssl.SslContextBuilder;
import jakarta.jms.Connection;
import jakarta.jms.JMSConsumer;
import jakarta.jms.JMSContext;
import jakarta.jms.JMSRuntimeException;
import jakarta.jms.JMSSecurityException;
import jakarta.jms.Queue;
import java.io.File;
import java.util.stream.Stream;
import org.apache.qpid.jms.JmsConnectionFactory;

/** An application with Qpid JMS and no framework. */
final class QpidJms extends Scenarios {
    private QpidJms() {}

    public static void main(String[] arguments) throws Exception {
        if (Flow.isAskedFor(arguments)) {
            flow();
        }
        Specification.runAll();
        Selecting.runAll();
        if (!KIND.equals("activemq")) {
            Specification.runThoseThatClassicLacks();
        }
        if (!KIND.equals("artemis")) {
            ClassicHabits.runAll();
        }
        if (KIND.equals("posthouse")) {
            Administered.runAll();
        }
        if (System.getenv("AMQPS_ADDRESS") != null) {
            Checks.run("certificate and password", QpidJms::certificateAndPassword);
        }
        System.exit(0);
    }

    /** Each message passes from one queue to another in a transaction. The client reconnects by itself. */
    private static void flow() throws Exception {
        JMSContext sender = new JmsConnectionFactory("guest", "guest", "failover:(" + ADDRESS + ")").createContext();
        sender.setClientID("flow");
        JMSContext mover = sender.createContext(JMSContext.SESSION_TRANSACTED);
        Queue in = sender.createQueue("flow.in");
        Queue out = sender.createQueue("flow.out");
        mover.createConsumer(in).setMessageListener(message -> {
            try {
                mover.createProducer().send(out, message);
                mover.commit();
            } catch (JMSRuntimeException failure) {
                System.out.println("no commit: " + failure);
                mover.rollback();
            }
        });
        JMSConsumer results = sender.createContext(JMSContext.AUTO_ACKNOWLEDGE).createConsumer(out);
        new Thread(() -> Stream.generate(() -> results.receiveBody(String.class)).forEach(Flow::received)).start();
        Flow.sendInStep(id -> sender.createProducer().send(in, id));
    }

    private static void certificateAndPassword() throws Exception {
        String files = System.getenv("CERTIFICATES");
        String address = "amqps://" + System.getenv("AMQPS_ADDRESS");
        var tls = (JdkSslContext) SslContextBuilder.forClient()
            .trustManager(new File(files, "ca_certificate.pem"))
            .keyManager(new File(files, "client_certificate.pem"), new File(files, "client_key.pem"))
            .build();
        var factory = new JmsConnectionFactory(address);
        factory.setSslContext(tls.context());
        try (Connection connection = factory.createConnection("guest", "guest")) {
            connection.start();
        }
        refused(JMSSecurityException.class, () -> factory.createConnection("guest", "wrong").start());
    }
}
