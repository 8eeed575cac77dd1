import org.apache.activemq.artemis.api.core.QueueConfiguration;
import org.apache.activemq.artemis.api.core.RoutingType;
import org.apache.activemq.artemis.api.core.SimpleString;
import org.apache.activemq.artemis.core.config.impl.ConfigurationImpl;
import org.apache.activemq.artemis.core.server.embedded.EmbeddedActiveMQ;
import org.apache.activemq.artemis.core.settings.impl.AddressSettings;

/** ActiveMQ Artemis, in memory. The arguments are the addresses of AMQP and STOMP. */
final class Artemis {
    private Artemis() {}

    public static void main(String[] addresses) throws Exception {
        String prefixes = "anycastPrefix=/queue/;multicastPrefix=/topic/";
        var settings = new ConfigurationImpl()
            .setPersistenceEnabled(false)
            .setSecurityEnabled(false)
            .setJMXManagementEnabled(false)
            .setMaxDiskUsage(-1)
            .addQueueConfiguration(QueueConfiguration.of("DLQ").setRoutingType(RoutingType.ANYCAST))
            .addAddressSetting("#", new AddressSettings().setDeadLetterAddress(SimpleString.of("DLQ")))
            .addAcceptorConfiguration("amqp", "tcp://" + addresses[0] + "?protocols=AMQP")
            .addAcceptorConfiguration("stomp", "tcp://" + addresses[1] + "?protocols=STOMP;" + prefixes);
        new EmbeddedActiveMQ().setConfiguration(settings).start();
        System.out.println("ready");
        Thread.currentThread().join();
    }
}
