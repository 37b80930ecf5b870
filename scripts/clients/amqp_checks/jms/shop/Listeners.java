package shop;

import jakarta.jms.JMSException;
import jakarta.jms.Message;
import jakarta.jms.Session;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.springframework.jms.annotation.JmsListener;
import org.springframework.stereotype.Component;

/** The listeners, and a record of what they have received. Spring Boot runs each call in a transaction. */
@Component
class Listeners {
    static final String AUDIT = "audit";
    static final int FAILING_ORDER_INTERVAL = 50;

    final Set<Integer> failed = ConcurrentHashMap.newKeySet();
    final Set<Integer> accepted = ConcurrentHashMap.newKeySet();
    final Set<String> audited = ConcurrentHashMap.newKeySet();
    /** The time of the first delivery of each reminder. */
    final Map<Integer, Long> reminded = new ConcurrentHashMap<>();

    /** Publishes an event for each order. Some orders fail once after that, which must discard their event. */
    @JmsListener(destination = "orders", concurrency = "2-2")
    void accept(int order, Message message, Session session) throws JMSException {
        if (!session.getTransacted()) {
            throw new IllegalStateException("the listener is not transacted");
        }
        boolean fails = order % FAILING_ORDER_INTERVAL == 0 && failed.add(order);
        var event = session.createTextMessage((fails ? "rolled back " : "accepted ") + order);
        event.setIntProperty("amount", message.getIntProperty("amount"));
        event.setStringProperty("region", message.getStringProperty("region"));
        try (var producer = session.createProducer(session.createTopic("events"))) {
            producer.send(event);
        }
        if (fails) {
            throw new IllegalStateException("order " + order + " fails on purpose");
        }
        accepted.add(order);
    }

    @JmsListener(id = AUDIT, destination = "events", subscription = AUDIT, containerFactory = "durableSubscriptions",
            selector = "amount >= 100 AND region IN ('eu', 'uk')")
    void audit(String event) {
        audited.add(event);
    }

    @JmsListener(destination = "quotes")
    String quote(String product) {
        return "price of " + product;
    }

    @JmsListener(destination = "reminders")
    void remind(int round) {
        reminded.putIfAbsent(round, System.currentTimeMillis());
    }
}
