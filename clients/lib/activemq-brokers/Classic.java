import org.apache.activemq.broker.BrokerService;

/** ActiveMQ Classic with its scheduler, in the working directory. Arguments: the addresses AMQP STOMP [OPENWIRE]. */
final class Classic {
    private Classic() {}

    public static void main(String[] addresses) throws Exception {
        BrokerService broker = new BrokerService();
        broker.setUseJmx(false);
        broker.setSchedulerSupport(true);
        broker.addConnector("amqp://" + addresses[0]);
        broker.addConnector("stomp://" + addresses[1]);
        if (addresses.length > 2) {
            broker.addConnector("tcp://" + addresses[2]);
        }
        broker.start();
        System.out.println("ready");
        broker.waitUntilStopped();
    }
}
