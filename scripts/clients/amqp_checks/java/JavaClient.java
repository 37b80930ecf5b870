import com.rabbitmq.client.AMQP;
import com.rabbitmq.client.Channel;
import com.rabbitmq.client.Connection;
import com.rabbitmq.client.Delivery;
import com.rabbitmq.client.MessageProperties;
import com.rabbitmq.client.RpcClient;
import com.rabbitmq.client.RpcClientParams;
import com.rabbitmq.client.ShutdownSignalException;
import java.io.IOException;
import java.math.BigDecimal;
import java.util.Date;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeoutException;

/** RabbitMQ's Java client with its default settings; see BasicsCheck and RoundChecks in fixture.py. */
public class JavaClient {
    static final int CONFIRM_TIMEOUT_MS = 30_000;

    public static void main(String[] arguments) {
        Checks.runAndExit(() -> {
            try (var connection = Checks.factory(arguments[1]).newConnection()) {
                if (arguments[0].equals("rounds")) {
                    rounds(connection, arguments[2], Integer.parseInt(arguments[3]));
                }
                checkProperties(connection.createChannel());
                checkSingleActiveConsumer(connection);
                checkRpc(connection);
            }
        });
    }

    static BlockingQueue<Delivery> subscribe(Channel channel, String queue) throws IOException {
        var deliveries = new LinkedBlockingQueue<Delivery>();
        channel.basicConsume(queue, false, (tag, delivery) -> deliveries.add(delivery), tag -> {});
        return deliveries;
    }

    static void checkProperties(Channel channel) throws Exception {
        var queue = channel.queueDeclare().getQueue();
        channel.queueBind(queue, "amq.direct", "key");
        Map<String, Object> headers = Map.of(
                "price", new BigDecimal("3.14"), "date", new Date(1_000_000), "short", (short) 7, "long", 7L);
        var properties = new AMQP.BasicProperties.Builder()
                .contentType("application/json").contentEncoding("identity").headers(headers).deliveryMode(2)
                .priority(3).correlationId("c").replyTo("r").expiration("600000").messageId("m")
                .timestamp(new Date(2_000_000)).type("t").appId("a").build();
        channel.confirmSelect();
        channel.basicPublish("amq.direct", "key", properties, "not JSON".getBytes());
        channel.waitForConfirmsOrDie();
        var response = channel.basicGet(queue, true);
        Checks.equal(response.getProps(), properties);
        Checks.equal(new String(response.getBody()), "not JSON");
        Checks.equal(channel.basicGet(queue, true), null);
    }

    static void checkSingleActiveConsumer(Connection connection) throws Exception {
        var active = connection.createChannel();
        active.queueDeclare("ordered", true, false, false, Map.of("x-single-active-consumer", true));
        var first = subscribe(active, "ordered");
        var standby = connection.createChannel();
        var second = subscribe(standby, "ordered");
        Checks.equal(standby.consumerCount("ordered"), 2L);
        for (int number = 0; number < 10; number++) {
            standby.basicPublish("", "ordered", MessageProperties.PERSISTENT_BASIC, new byte[] {(byte) number});
        }
        for (int number = 0; number < 10; number++) {
            Checks.equal(first.take().getBody()[0], (byte) number);
        }
        active.basicAck(5, true);
        active.close();
        for (int number = 5; number < 10; number++) {
            var delivery = second.take();
            Checks.equal(delivery.getBody()[0], (byte) number);
            Checks.equal(delivery.getEnvelope().isRedeliver(), true);
        }
    }

    static void checkRpc(Connection connection) throws Exception {
        var server = connection.createChannel();
        server.queueDeclare("upper", true, false, false, null);
        server.basicConsume("upper", true, (tag, request) -> {
            var id = request.getProperties().getCorrelationId();
            var properties = new AMQP.BasicProperties.Builder().correlationId(id).build();
            var body = new String(request.getBody()).toUpperCase().getBytes();
            server.basicPublish("", request.getProperties().getReplyTo(), properties, body);
        }, tag -> {});
        var client = new RpcClient(new RpcClientParams().channel(connection.createChannel()).exchange("").routingKey("upper"));
        Checks.equal(client.stringCall("hello"), "HELLO");
        client.close();
    }

    static void rounds(Connection connection, String queue, int size) throws Exception {
        Set<String> missing = ConcurrentHashMap.newKeySet();
        var consumer = connection.createChannel();
        // The automatic recovery declares this queue again under the same name.
        consumer.queueDeclare(queue + ".exclusive", false, true, false, null);
        consumer.basicConsume(queue, false, (tag, delivery) -> {
            missing.remove(new String(delivery.getBody()));
            try {
                consumer.basicAck(delivery.getEnvelope().getDeliveryTag(), false);
            } catch (IOException | ShutdownSignalException error) {
                System.err.println("the ack failed: " + error);
            }
        }, tag -> System.exit(1));
        var publisher = connection.createChannel();
        publisher.confirmSelect();
        for (int first = 0; ; first += size) {
            for (int number = first; number < first + size; number++) {
                missing.add(Integer.toString(number));
            }
            while (!publishBatch(publisher, queue, first, size)) {
                Thread.sleep(100);
            }
            while (!missing.isEmpty()) {
                Thread.sleep(5);
            }
            System.out.println("round");
        }
    }

    /** Returns true if the server has confirmed every message. */
    static boolean publishBatch(Channel channel, String queue, int first, int size) throws InterruptedException {
        try {
            long sequence = channel.getNextPublishSeqNo();
            for (int number = first; number < first + size; number++) {
                channel.basicPublish("", queue, MessageProperties.PERSISTENT_BASIC, Integer.toString(number).getBytes());
            }
            // A recovered channel starts its sequence again, and has forgotten the earlier messages.
            return channel.waitForConfirms(CONFIRM_TIMEOUT_MS) && channel.getNextPublishSeqNo() == sequence + size;
        } catch (IOException | ShutdownSignalException | TimeoutException | IllegalStateException error) {
            return false;
        }
    }
}
