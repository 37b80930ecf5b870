import org.apache.activemq.broker.BrokerService;

/** Runs ActiveMQ with its persistent store and its scheduler. The arguments are a data directory and a URL. */
public class ActiveMqServer {
    public static void main(String[] arguments) throws Exception {
        var broker = new BrokerService();
        broker.setDataDirectory(arguments[0]);
        broker.setSchedulerSupport(true);
        broker.setUseJmx(false);
        broker.addConnector(arguments[1]);
        broker.start();
        broker.waitUntilStopped();
    }
}
