import jakarta.jms.Connection;
import jakarta.jms.JMSException;
import jakarta.jms.Message;
import jakarta.jms.MessageConsumer;
import jakarta.jms.Session;
import java.util.List;
import org.apache.qpid.jms.JmsConnectionFactory;

/** The application in `openwire/`, and then messages between its client and Qpid JMS. */
final class WithQpid extends Steps {
    private WithQpid() {}

    public static void main(String[] arguments) throws Exception {
        OpenWire.main(arguments);
        // ActiveMQ changes ids and the classes of empty messages between its protocols.
        if (!arguments[0].equals("scenarios") || !IS_POSTHOUSE) {
            return;
        }
        String address = System.getenv("AMQP_URI").replaceAll("//.*@([^/]*).*", "//$1");
        try (Connection qpid = new JmsConnectionFactory("guest", "guest", address).createConnection()) {
            qpid.start();
            Session amqp = session(qpid);
            run("to and from Qpid JMS", (connection, session, queue) -> {
                Contents.passAll(session, amqp, queue.getQueueName());
                Contents.passAll(amqp, session, queue.getQueueName());
            });
            run("compressed to Qpid JMS", factory -> factory.setUseCompression(true), (connection, session, queue) ->
                Contents.passAll(session, amqp, queue.getQueueName()));
            run("requests to and from Qpid JMS", (connection, session, queue) -> {
                ask(session, amqp, queue.getQueueName());
                ask(amqp, session, queue.getQueueName());
            });
        }
    }

    private static void ask(Session asker, Session responder, String queue) throws JMSException {
        for (var back : List.of(asker.createTemporaryQueue(), asker.createTemporaryTopic())) {
            Message request = asker.createTextMessage("request");
            request.setJMSReplyTo(back);
            try (MessageConsumer replies = asker.createConsumer(back);
                MessageConsumer requests = responder.createConsumer(responder.createQueue(queue))) {
                send(asker, asker.createQueue(queue), request);
                Message got = expect(requests, "request");
                Message reply = responder.createTextMessage("reply");
                reply.setJMSCorrelationID(got.getJMSMessageID());
                send(responder, got.getJMSReplyTo(), reply);
                Checks.equal(expect(replies, "reply").getJMSCorrelationID(), request.getJMSMessageID(), "the id");
            }
        }
    }
}
