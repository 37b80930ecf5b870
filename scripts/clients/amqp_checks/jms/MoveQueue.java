import com.rabbitmq.jms.admin.RMQConnectionFactory;
import jakarta.jms.*;
import org.apache.activemq.ActiveMQConnectionFactory;

public class MoveQueue {
    public static void main(String[] arguments) throws Exception {
        var activemq = new ActiveMQConnectionFactory(arguments[0]);
        var quartet = new RMQConnectionFactory();
        quartet.setUri(arguments[1]);
        quartet.useDefaultSslContext(true);
        try (var source = activemq.createConnection(); var target = quartet.createConnection()) {
            var from = source.createSession(true, Session.SESSION_TRANSACTED);
            var to = target.createSession(true, Session.SESSION_TRANSACTED);
            var consumer = from.createConsumer(from.createQueue(arguments[2]));
            var producer = to.createProducer(to.createQueue(arguments[2]));
            source.start();
            int moved = 0;
            for (Message message; (message = consumer.receive(5000)) != null; moved++) {
                long expires = message.getJMSExpiration();
                long ttl = expires == 0 ? 0 : Math.max(1, expires - System.currentTimeMillis());
                producer.send(message, message.getJMSDeliveryMode(), message.getJMSPriority(), ttl);
                to.commit();
                from.commit();
            }
            System.out.println("moved " + moved + " messages");
        }
    }
}
