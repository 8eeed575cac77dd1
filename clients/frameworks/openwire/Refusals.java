import jakarta.jms.JMSException;
import jakarta.jms.JMSSecurityException;
import jakarta.jms.XAConnection;
import java.io.File;
import javax.transaction.xa.XAException;
import javax.transaction.xa.XAResource;
import org.apache.activemq.ActiveMQSession;
import org.apache.activemq.ActiveMQXAConnectionFactory;
import org.apache.activemq.command.XATransactionId;

/** What Posthouse refuses and the embedded ActiveMQ accepts. The connection goes on. */
final class Refusals extends Steps {
    private Refusals() {}

    static void runAll() {
        run("a wrong password", (connection, session, queue) ->
            refused(JMSSecurityException.class, () -> connect(factory -> factory.setPassword("wrong"))));
        run("a blob", (connection, session, queue) -> {
            var blob = ((ActiveMQSession) session).createBlobMessage(new File("absent").toURI().toURL());
            contains(refused(JMSException.class, () -> send(session, queue, blob)), "BlobMessage");
            expectOnly(session, queue);
        });
        run("an advisory topic", (connection, session, queue) -> {
            var topic = session.createTopic("ActiveMQ.Advisory.Connection");
            try {
                session.createConsumer(topic);
                throw new AssertionError("the consumer was accepted");
            } catch (JMSException refusal) {
                contains(refusal, "ActiveMQ.Advisory");
            }
            expectOnly(session, queue);
        });
        run("XA", (connection, session, queue) -> {
            var id = new XATransactionId();
            id.setGlobalTransactionId(new byte[] {1});
            id.setBranchQualifier(new byte[] {2});
            XAConnection xa = new ActiveMQXAConnectionFactory("guest", "guest", URI).createXAConnection();
            try (xa) {
                XAResource resource = xa.createXASession().getXAResource();
                contains(refused(XAException.class, () -> {
                    resource.start(id, XAResource.TMNOFLAGS);
                    resource.end(id, XAResource.TMSUCCESS);
                }).getMessage(), "XA");
            }
        });
    }
}
