package shop;

import jakarta.jms.JMSException;
import jakarta.jms.Message;
import jakarta.jms.Session;
import jakarta.jms.TextMessage;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.function.BooleanSupplier;
import java.util.function.Supplier;
import java.util.stream.IntStream;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.jms.config.JmsListenerEndpointRegistry;
import org.springframework.jms.core.JmsTemplate;
import org.springframework.jms.listener.DefaultMessageListenerContainer;
import org.springframework.stereotype.Component;

/** Sends messages in rounds, and prints `round` when the listeners have all of them, so a lost message stops it. */
@Component
class Rounds {
    static final long REMINDER_DELAY_MS = 2_000;
    static final int ORDERS_PER_COMMIT = 10;
    static final long POLL_MS = 100;
    static final long STALL_MS = 60_000;
    static final List<String> REGIONS = List.of("eu", "us", "uk");

    final JmsTemplate template;
    final Listeners listeners;
    final JmsListenerEndpointRegistry containers;
    final int size;
    final Set<String> selected = new HashSet<>();
    int nextOrder;

    Rounds(JmsTemplate template, Listeners listeners, JmsListenerEndpointRegistry containers, @Value("${size}") int size) {
        this.template = template;
        this.listeners = listeners;
        this.containers = containers;
        this.size = size;
    }

    void run() throws Exception {
        sendWhileSubscriberIsDisconnected();
        for (int round = 0; ; round++) {
            runRound(round);
            System.out.println("round");
        }
    }

    /** The first round expects the events of these orders. */
    void sendWhileSubscriberIsDisconnected() throws Exception {
        var audit = (DefaultMessageListenerContainer) containers.getListenerContainer(Listeners.AUDIT);
        await(audit::isRegisteredWithDestination, () -> "the durable subscription");
        audit.shutdown();
        sendOrders();
        awaitOrders();
        check(listeners.audited.isEmpty(), "the subscriber is still connected");
        audit.initialize();
        audit.start();
    }

    void runRound(int round) throws Exception {
        long due = System.currentTimeMillis() + REMINDER_DELAY_MS;
        retry(() -> template.convertAndSend("reminders", String.valueOf(round), message -> {
            message.setLongProperty("AMQ_SCHEDULED_DELAY", REMINDER_DELAY_MS);
            return message;
        }));
        sendOrders();
        retry(() -> requestQuote("product " + round));

        awaitOrders();
        await(() -> listeners.audited.containsAll(selected),
                () -> "the events " + selected.stream().filter(event -> !listeners.audited.contains(event)).toList());
        var unexpected = new HashSet<>(listeners.audited);
        unexpected.removeAll(selected);
        check(unexpected.isEmpty(), "the subscriber received " + unexpected);
        await(() -> listeners.reminded.containsKey(round), () -> "the reminder " + round);
        check(listeners.reminded.get(round) >= due, "the reminder arrived before its delay had passed");
    }

    void awaitOrders() throws InterruptedException {
        await(() -> listeners.accepted.size() == nextOrder, () -> "the orders "
                + IntStream.range(0, nextOrder).filter(order -> !listeners.accepted.contains(order)).boxed().toList());
    }

    void sendOrders() throws InterruptedException {
        for (int sent = 0; sent < size; sent += ORDERS_PER_COMMIT) {
            retry(() -> template.execute("orders", (session, producer) -> {
                for (int order = nextOrder; order < nextOrder + ORDERS_PER_COMMIT; order++) {
                    producer.send(createOrder(session, order));
                }
                session.commit();
                return null;
            }));
            nextOrder += ORDERS_PER_COMMIT;
        }
    }

    /** Also records whether the subscriber must receive the order's event. */
    Message createOrder(Session session, int order) throws JMSException {
        int amount = order % 4 == 1 ? 99 : 100 + order;
        String region = REGIONS.get(order % REGIONS.size());
        if (amount >= 100 && !region.equals("us")) {
            selected.add("accepted " + order);
        }
        var message = session.createTextMessage(String.valueOf(order));
        message.setIntProperty("amount", amount);
        message.setStringProperty("region", region);
        return message;
    }

    void requestQuote(String product) throws JMSException {
        var reply = (TextMessage) template.sendAndReceive("quotes", session -> session.createTextMessage(product));
        if (reply == null) {
            throw new JMSException("no reply for " + product);
        }
        check(reply.getText().equals("price of " + product), "wrong reply: " + reply.getText());
    }

    interface Attempt {
        void run() throws JMSException;
    }

    /** Retries only what the provider has reported as failed. A failed check is an Error, and ends the program. */
    static void retry(Attempt attempt) throws InterruptedException {
        while (true) {
            try {
                attempt.run();
                return;
            } catch (JMSException | RuntimeException error) {
                System.err.println("retrying after " + error);
                Thread.sleep(POLL_MS);
            }
        }
    }

    /** Names what is `missing` during a stall, because the test then sees only that no round ends. */
    static void await(BooleanSupplier condition, Supplier<String> missing) throws InterruptedException {
        for (long waited = 0; !condition.getAsBoolean(); waited += POLL_MS) {
            if (waited == STALL_MS) {
                System.err.println("still waiting for " + missing.get());
            }
            Thread.sleep(POLL_MS);
        }
    }

    static void check(boolean condition, String failure) {
        if (!condition) {
            throw new AssertionError(failure);
        }
    }
}
