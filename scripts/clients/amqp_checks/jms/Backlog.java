import com.rabbitmq.jms.admin.RMQConnectionFactory;
import jakarta.jms.BytesMessage;
import jakarta.jms.DeliveryMode;
import jakarta.jms.JMSException;
import jakarta.jms.MapMessage;
import jakarta.jms.Message;
import jakarta.jms.Session;
import org.apache.activemq.ActiveMQConnectionFactory;

/** Fills a queue of ActiveMQ, runs MoveQueue with the same arguments, and checks both queues. */
public class Backlog {
    static final int SIZE = 200;
    static final long TTL_MS = 3_600_000;
    static final long WAIT_MS = 200_000;

    public static void main(String[] arguments) throws Exception {
        var quartet = new RMQConnectionFactory();
        quartet.setUri(arguments[1]);
        quartet.useDefaultSslContext(true);
        String queue = arguments[2];
        try (var source = new ActiveMQConnectionFactory(arguments[0]).createConnection();
                var target = quartet.createConnection()) {
            source.start();
            target.start();
            var from = source.createSession(true, Session.SESSION_TRANSACTED);
            var producer = from.createProducer(from.createQueue(queue));
            for (int number = 0; number < SIZE; number++) {
                producer.send(create(from, number), DeliveryMode.PERSISTENT, number % 10, number % 2 * TTL_MS);
            }
            from.commit();

            MoveQueue.main(arguments);

            equal(from.createBrowser(from.createQueue(queue)).getEnumeration().hasMoreElements(), false);
            var to = target.createSession(false, Session.AUTO_ACKNOWLEDGE);
            var consumer = to.createConsumer(to.createQueue(queue));
            for (int number = 0; number < SIZE; number++) {
                check(consumer.receive(WAIT_MS), number);
            }
        }
        System.out.println("done");
    }

    static Message create(Session session, int number) throws JMSException {
        Message message = switch (number % 3) {
            case 0 -> session.createTextMessage("order " + number);
            case 1 -> {
                var bytes = session.createBytesMessage();
                bytes.writeInt(number);
                yield bytes;
            }
            default -> {
                var map = session.createMapMessage();
                map.setInt("order", number);
                yield map;
            }
        };
        message.setIntProperty("number", number);
        message.setJMSCorrelationID("correlation " + number);
        return message;
    }

    static void check(Message message, int number) throws JMSException {
        equal(message.getObjectProperty("number"), number);
        equal(message.getJMSCorrelationID(), "correlation " + number);
        equal(message.getJMSPriority(), number % 10);
        equal(message.getJMSExpiration() != 0, number % 2 == 1);
        switch (number % 3) {
            case 0 -> equal(message.getBody(String.class), "order " + number);
            case 1 -> equal(((BytesMessage) message).readInt(), number);
            default -> equal(((MapMessage) message).getInt("order"), number);
        }
    }

    static void equal(Object actual, Object expected) {
        if (!expected.equals(actual)) {
            throw new AssertionError("got " + actual + ", expected " + expected);
        }
    }
}
